//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! This wrapper reports call counts and latencies through the [`metrics`] facade, for Prometheus and other systems.
//!
//! Install your recorder first, then enable the wrapper with `kv.add_wrapper("metrics", &Options::new())`. The recorder
//! must be compatible with `metrics` 0.25, like the one in `metrics-exporter-prometheus` 0.19.
//!
//! See `kvdb::guide::monitoring` for the list of metrics. Collecting them sends no requests to the store.
//!
//! The `recipe` label is `election`, `shards`, `queue`, `once` or `lock`, and `name` is empty for a plain lock. A
//! recipe's counters start at 0. If a job's last attempt fails, it counts only as `dead`.
//! `kvdb_job_due_timestamp_seconds` is 0 if the job's record is in the future, and infinite after the last tick.

mod descriptions;
mod recipes;

use std::any::Any;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Instant;

use kvdb_core::wrapper::{
    Attachment, Before, Call, End, Interceptor, Placement, Wrapper, WrapperFactory, WrapperRegistration,
};
use kvdb_core::{Engine, Kvdb, Operation, Options, Result};
use metrics::{Gauge, counter, gauge, histogram};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::recipes::RecipeMetrics;

/// The factory that makes this wrapper available under the name `metrics`.
pub static FACTORY: WrapperFactory = WrapperFactory {
    name: "metrics",
    aliases: &[],
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    make,
};

kvdb_core::inventory::submit! { WrapperRegistration(&FACTORY) }

fn make(options: &Options, base: &Arc<dyn Kvdb>) -> Result<Arc<dyn Wrapper>> {
    options.backend_config::<NoOptions>()?;
    let store = base.info().backend;
    descriptions::describe();
    let recipes = Arc::new(RecipeMetrics::new(store));
    if let Some(engine) = (&**base as &dyn Any).downcast_ref::<Engine>() {
        kvdb_core::internal::set_monitor(engine, &(Arc::clone(&recipes) as _));
    }
    Ok(Arc::new(Metrics { store, recipes: Mutex::new(Some(recipes)) }))
}

/// This wrapper has no options, so any option is rejected.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

/// Updates the metrics of each call.
#[derive(Debug)]
struct Metrics {
    store: &'static str,
    /// The engine reports to this monitor until it is dropped, which happens when the wrapper is removed.
    recipes: Mutex<Option<Arc<RecipeMetrics>>>,
}

impl Interceptor for Metrics {
    type Note = Instant;

    fn name(&self) -> &'static str {
        FACTORY.name
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, _call: &Call<'_>) -> Before<'a, Instant> {
        Before::Go(Instant::now())
    }

    fn after(&self, note: Instant, call: &Call<'_>, end: &End<'_>) {
        let (store, operation) = (self.store, call.operation.as_str());
        let result = end.error.map_or("ok", |error| error.kind().describe());
        counter!("kvdb_calls_total", "store" => store, "operation" => operation, "result" => result).increment(1);
        counter!("kvdb_retries_total", "store" => store, "operation" => operation).increment(end.retries);
        histogram!("kvdb_call_duration_seconds", "store" => store, "operation" => operation).record(note.elapsed());
    }

    fn removed(&self) {
        *self.recipes.lock() = None;
    }

    fn opened(&self, call: &Call<'_>) -> Option<Attachment> {
        let name = if call.operation == Operation::Lock { "kvdb_held_locks" } else { "kvdb_open_watches" };
        Some(counted(gauge!(name, "store" => self.store)))
    }
}

/// Increments a gauge, and decrements it when the result is dropped.
fn counted(gauge: Gauge) -> Attachment {
    gauge.increment(1.0);
    Box::new(DropGuard::new(gauge, |gauge| gauge.decrement(1.0)))
}
