//! Reads every log line of the process while a test needs it, to prove that none of them has a secret.

use std::fmt;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};

/// A text that no log line may contain. Tests use it for values and secrets.
pub(crate) const CANARY: &str = "canary-5d1c-do-not-show";

/// A text that a test logs itself, to check that log lines are read.
pub(crate) const PROBE: &str = "probe-77ab-shows";

static READERS: AtomicUsize = AtomicUsize::new(0);
static CANARIES: AtomicUsize = AtomicUsize::new(0);
static PROBES: AtomicUsize = AtomicUsize::new(0);
static SPANS: AtomicUsize = AtomicUsize::new(1);

/// Log lines of every level are read while a value of this type exists. Reading them all the time would be slow: the
/// HTTP/2 client alone logs several lines for each frame.
pub(crate) struct Reading(());

impl Reading {
    pub(crate) fn start() -> Self {
        static ONCE: Once = Once::new();
        // If the process already has a global subscriber, it stays in place, and the test won't find the probe.
        ONCE.call_once(|| drop(tracing::subscriber::set_global_default(Reader)));
        READERS.fetch_add(1, Ordering::SeqCst);
        Self(())
    }

    /// How many lines had the canary, and how many the probe, so far.
    pub(crate) fn seen(&self) -> (usize, usize) {
        (CANARIES.load(Ordering::SeqCst), PROBES.load(Ordering::SeqCst))
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        READERS.fetch_sub(1, Ordering::SeqCst);
    }
}

struct Reader;

struct Line;

impl Visit for Line {
    fn record_debug(&mut self, _field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        CANARIES.fetch_add(text.matches(CANARY).count(), Ordering::SeqCst);
        PROBES.fetch_add(text.matches(PROBE).count(), Ordering::SeqCst);
    }
}

impl Subscriber for Reader {
    fn register_callsite(&self, _metadata: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, _metadata: &Metadata<'_>) -> bool {
        READERS.load(Ordering::Relaxed) > 0
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        span.record(&mut Line);
        Id::from_u64(SPANS.fetch_add(1, Ordering::Relaxed) as u64)
    }

    fn record(&self, _span: &Id, values: &Record<'_>) {
        values.record(&mut Line);
    }

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        event.record(&mut Line);
    }

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}
