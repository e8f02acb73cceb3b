//! Prints a store's user-facing warnings, which are `tracing` events with the target `kvdb::notice`. Also reports,
//! once, that a lock or a worker is waiting for a recovery delay.

use std::fmt::Debug;
use std::sync::Once;

use serde_json::json;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::outage::print_without_blocking;
use crate::output::{Output, note_line};

const NOTICE: &str = "kvdb::notice";

/// Installs a subscriber that prints the notices to stderr.
pub(crate) fn report(out: Output) {
    // This fails if there is a subscriber already, which then gets the warnings.
    let _ = tracing::subscriber::set_global_default(Notices { json: out.is_json(), recovery: Once::new() });
}

struct Notices {
    json: bool,
    recovery: Once,
}

impl Notices {
    fn print(&self, label: &str, text: &str) {
        let line =
            if self.json { json!({ "warning": text }).to_string() } else { note_line(&format!("{label}: {text}")) };
        // A notice can come from a connection attempt that a keep-alive is waiting for.
        print_without_blocking(line);
    }
}

impl Subscriber for Notices {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Locks and queues log the errors that they wait out, such as a recovery delay.
        let may_wait = || metadata.fields().iter().any(|field| matches!(field.name(), "lock" | "queue"));
        metadata.is_event() && (metadata.target() == NOTICE || may_wait())
    }

    fn event(&self, event: &Event<'_>) {
        let mut message = String::new();
        let mut is_recovery = false;
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => message = format!("{value:?}"),
            "event" => is_recovery = format!("{value:?}").trim_matches('"') == "recovery_delay",
            _ => {}
        });
        if event.metadata().target() == NOTICE {
            self.print("warning", &message);
        } else if is_recovery {
            self.recovery.call_once(|| self.print("waiting", &message));
        }
    }

    // No span is enabled.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
