//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! Opens a `tracing` span for each call. With `tracing-opentelemetry`, calls appear in your traces as those of a client.
//!
//! Switch it on with `kv.add_wrapper("tracing", &Options::new())`. The span is named `kvdb`, has the level info, and is the
//! parent of everything that is logged during the call. It never contains a value or a secret.
//!
//! | field | |
//! |---|---|
//! | `kvdb.store` | the name of the store, such as `etcdv3` |
//! | `kvdb.operation` | such as `put` |
//! | `kvdb.key` | the key, the prefix or the name of the lock |
//! | `kvdb.attempts` | how often the call was tried, if it was more than once |
//! | `error.type` | the kind of the error in words, such as `key not found`, if the call failed |
//! | `otel.name`, `otel.kind`, `otel.status_code` | what `tracing-opentelemetry` reads |

use std::sync::Arc;

use kvdb_core::wrapper::{Before, Call, End, Interceptor, Placement, Wrapper, WrapperFactory, WrapperRegistration};
use kvdb_core::{Kvdb, Options, Result};
use serde::Deserialize;
use tracing::field::Empty;
use tracing::{Span, info_span};

/// Registers this wrapper.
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

/// This wrapper has no options: every name is an error.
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
