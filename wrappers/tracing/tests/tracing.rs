//! Tests the spans that the wrapper emits, using a memory store.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvdb_core::prelude::*;
use kvdb_memory::{MemoryBackend, MemoryConfig};
use kvdb_testsuite::decorate::{Fault, Faulty};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

#[derive(Clone, Debug, Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }
}

/// Keeps the fields of every span called `kvdb`.
#[derive(Clone, Default)]
struct Spans {
    all: Arc<Mutex<BTreeMap<u64, Fields>>>,
    next: Arc<AtomicU64>,
}

impl Spans {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Fields>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscriber for Spans {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span() && metadata.name() == "kvdb"
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let id = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let mut fields = Fields::default();
        span.record(&mut fields);
        self.all().insert(id, fields);
        Id::from_u64(id)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        values.record(self.all().entry(span.into_u64()).or_default());
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn each_call_is_a_span_without_values() {
    let spans = Spans::default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tracing::subscriber::with_default(spans.clone(), || {
        runtime.block_on(async {
            kvdb_core::wrapper::register_wrapper(&kvdb_tracing::FACTORY).unwrap();
            let memory = Arc::new(MemoryBackend::new(&MemoryConfig::default()));
            let mut faults = vec![Fault::Refuse(Error::new(ErrorKind::Unavailable, "try again"))];
            let backend = Faulty::new(memory, move |_| faults.pop().unwrap_or(Fault::None));
            let kv = Handle::open("mem", Arc::new(backend), "", &Options::new()).unwrap();
            kv.add_wrapper("tracing", &Options::new()).unwrap();
            kv.create("config/a", "secret").await.unwrap();
            kv.create("config/a", "secret").await.unwrap_err();
        });
    });
    let spans: Vec<Fields> = spans.all().values().cloned().collect();
    assert_eq!(spans.len(), 2, "{spans:?}");
    for span in &spans {
        for (field, value) in [("kvdb.store", "mem"), ("kvdb.operation", "create"), ("kvdb.key", "config/a")] {
            assert_eq!(span.0.get(field).map(String::as_str), Some(value), "{spans:?}");
        }
        assert!(!format!("{span:?}").contains("secret"), "{spans:?}");
    }
    let attempts = [0, 1].map(|call| spans[call].0.get("kvdb.attempts").map(String::as_str));
    assert_eq!(attempts, [Some("2"), None], "{spans:?}");
    assert_eq!(spans[0].0.get("error.type"), None, "{spans:?}");
    assert_eq!(spans[1].0.get("error.type").map(String::as_str), Some("key already exists"), "{spans:?}");
}
