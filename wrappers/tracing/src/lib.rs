//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! This wrapper opens a `tracing` span for each call. With `tracing-opentelemetry`, these appear as client spans.
//!
//! Enable it with `kv.add_wrapper("tracing", &Options::new())`. Each span is named `kvdb`, has the info level, and is
//! the parent of everything logged during the call. Spans never contain values or secrets.
//!
//! | Field | Description |
//! |---|---|
//! | `kvdb.store` | The backend name, such as `etcdv3` |
//! | `kvdb.operation` | The operation, such as `put` |
//! | `kvdb.key` | The key, prefix or lock name |
//! | `kvdb.attempts` | The number of attempts, if the call was retried |
//! | `error.type` | A description of the error kind, such as `key not found`, if the call failed |
//! | `otel.name`, `otel.kind`, `otel.status_code` | Metadata for `tracing-opentelemetry` |

use std::sync::Arc;

use kvdb_core::wrapper::{Before, Call, End, Interceptor, Placement, Wrapper, WrapperFactory, WrapperRegistration};
use kvdb_core::{Kvdb, Options, Result};
use serde::Deserialize;
use tracing::field::Empty;
use tracing::{Span, info_span};

/// The factory that makes this wrapper available under the name `tracing`.
pub static FACTORY: WrapperFactory = WrapperFactory {
    name: "tracing",
    aliases: &[],
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    make,
};

kvdb_core::inventory::submit! { WrapperRegistration(&FACTORY) }

fn make(options: &Options, base: &Arc<dyn Kvdb>) -> Result<Arc<dyn Wrapper>> {
    options.backend_config::<NoOptions>()?;
    Ok(Arc::new(Tracing { store: base.info().backend }))
}

/// This wrapper has no options, so any option is rejected.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

/// Opens a span for each call.
#[derive(Debug)]
struct Tracing {
    store: &'static str,
}

impl Interceptor for Tracing {
    type Note = Span;

    fn name(&self) -> &'static str {
        FACTORY.name
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, Span> {
        let operation = call.operation.as_str();
        Before::Go(info_span!(
            "kvdb",
            kvdb.store = self.store,
            kvdb.operation = operation,
            kvdb.key = call.key,
            kvdb.attempts = Empty,
            error.r#type = Empty,
            otel.name = format!("kvdb {operation}"),
            otel.kind = "client",
            otel.status_code = Empty,
        ))
    }

    fn span(&self, note: &Span) -> Span {
        note.clone()
    }

    fn after(&self, note: Span, _call: &Call<'_>, end: &End<'_>) {
        if end.retries > 0 {
            note.record("kvdb.attempts", end.retries + 1);
        }
        if let Some(error) = end.error {
            note.record("error.type", error.kind().describe());
            note.record("otel.status_code", "ERROR");
        }
    }
}
