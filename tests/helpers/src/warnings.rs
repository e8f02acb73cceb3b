//! Collects the warnings that the whole test program logs through `tracing`.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

use tracing::span;

struct Warning {
    thread: ThreadId,
    text: String,
}

fn warnings() -> MutexGuard<'static, Vec<Warning>> {
    static WARNINGS: Mutex<Vec<Warning>> = Mutex::new(Vec::new());
    WARNINGS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts to collect warnings.
pub fn collect() {
    static INSTALL: std::sync::Once = std::sync::Once::new();
    INSTALL.call_once(|| assert!(tracing::subscriber::set_global_default(Collector).is_ok(), "a subscriber exists"));
    // Another thread may have found no subscriber for a warning during the installation, and cached that.
    tracing::callsite::rebuild_interest_cache();
}

/// Returns the warnings of all threads.
#[must_use]
pub fn all() -> Vec<String> {
    warnings().iter().map(|warning| warning.text.clone()).collect()
}

/// Removes the warnings of this thread, and returns how many of them contain all of these texts.
#[must_use]
pub fn take(texts: &[&str]) -> usize {
    warnings()
        .extract_if(.., |warning| warning.thread == thread::current().id())
        .filter(|warning| texts.iter().all(|text| warning.text.contains(text)))
        .count()
}

struct Collector;

impl tracing::Subscriber for Collector {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == tracing::Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            text += &format!("{field}={value:?} ");
        });
        warnings().push(Warning { thread: thread::current().id(), text });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
