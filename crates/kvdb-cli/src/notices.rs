//! Prints the warnings that a store has for its user: events of `tracing` with the target `kvdb::notice`.

use std::fmt::Debug;

use serde_json::json;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::output::{Output, note, print_error};

/// Prints them on stderr from now on.
pub(crate) fn report(out: Output) {
    // This fails if there is a subscriber already, which then gets the warnings.
    let _ = tracing::subscriber::set_global_default(Notices { json: out.is_json() });
}

struct Notices {
    json: bool,
}

impl Subscriber for Notices {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target() == "kvdb::notice"
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |field: &Field, text: &dyn Debug| match field.name() {
            "message" if self.json => print_error(&json!({ "warning": format!("{text:?}") }).to_string()),
            "message" => note(&format!("warning: {text:?}")),
            _ => {}
        });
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
