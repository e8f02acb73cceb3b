//! Tests that `kvdb demo` passes on every store, including servers with default settings.

use std::sync::Arc;

use kvdb::prelude::*;
use kvdb_cli::demo::{self, Verdict};
use kvdb_core::Capabilities;
use kvdb_testsuite::{Failure, Fixture, Proof, Store, ensure, ensure_eq};
use libtest_mimic::Trial;

use crate::harness::run::block_on;
use crate::harness::tags::{Tag, Tagged as _};
use crate::stores::Unit;

/// The promises that the demo shows.
const PROMISES: usize = 7;

/// A test of each store.
#[must_use]
pub fn tests(stores: &[Arc<dyn Store>]) -> Vec<Trial> {
    let test = |store: &Arc<dyn Store>| {
        let store = Arc::clone(store);
        Trial::test(format!("demo: every promise that it shows holds [{}]", store.label()), move || {
            block_on(async {
                match Unit::of(store.name()).servers().map(|servers| (servers.stock)()).transpose()? {
                    Some(server) => show(&*store, async || crate::connect(&server.uri()).await).await,
                    None => embedded(&*store).await,
                }
            })
        })
    };
    stores.iter().map(|store| test(store).tagged(&[Tag::Heavy])).collect()
}

async fn embedded(store: &dyn Store) -> Proof {
    let fixture: Arc<dyn Fixture> = store.fixture().await?.into();
    let (name, options) = (store.name(), Options::new());
    let open = async || {
        let backend = fixture.connect(&options).await?;
        kvdb_test_helpers::open_handle(name, backend, "demo", &options)
    };
    show(store, open).await
}

async fn show(store: &dyn Store, open: impl AsyncFn() -> kvdb::Result<Handle>) -> Proof {
    let mut delivered = Vec::new();
    let mut on_line = |line: &demo::Line| {
        delivered.push(line.to_string());
        Ok(())
    };
    let report = demo::run(&open, &mut on_line).await;
    let report = report.map_err(|failure| Failure::new(format_args!("the demo broke off: {failure:?}")))?;
    ensure!(report.exit_code() == 0, "{}:\n{}", report.summary(), delivered.join("\n"));
    // Only a store that ends with its process skips one.
    let absent = usize::from(!store.capabilities().contains(Capabilities::DURABLE));
    ensure_eq!(report.count(Verdict::Absent), absent, "left out of:\n{}", delivered.join("\n"));
    ensure_eq!(report.count(Verdict::Held), PROMISES - absent, "held of:\n{}", delivered.join("\n"));
    Ok(())
}
