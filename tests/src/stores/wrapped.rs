//! Runs the suite again with each wrapper. All tests must still pass.

use std::sync::Arc;

use async_trait::async_trait;
use kvdb::{Capabilities, Handle, Limits, Options, Result};
use kvdb_testsuite::{Coverage, Fixture, Store, Test};

use crate::harness::tables::ON_EVERY_STORE;
use crate::harness::tags::Tag;
use crate::stores::Way;

/// The variable that narrows the wrappers to a list such as `log,no-quorum`; `none` leaves the bare stores alone.
const NARROW: &str = "KVDB_TEST_WRAPPERS";

/// A store whose tests run with a wrapper.
#[derive(Clone, Debug)]
struct Under {
    store: Arc<dyn Store>,
    wrapper: &'static str,
    options: Options,
}

/// A wrapper does not depend on the store. So it is tested on one store in this process, and on one behind a network,
/// where calls take time.
const STORES: &[&str] = &["mem", "etcdv3"];
const OVER_A_NETWORK: &[&str] = &["7.", "8.", "10."];

/// Returns healthy stores with the wrapper `log`, and with `no-quorum` in its mode `auto`.
///
/// # Panics
/// If the variable names an unknown wrapper. Otherwise a run that tests nothing would succeed.
#[must_use]
pub(crate) fn wrapped(stores: &[Arc<dyn Store>]) -> Vec<Way> {
    let all = [("log", Options::new()), ("no-quorum", Options::new().set("auto", true))];
    let wanted = std::env::var(NARROW).unwrap_or_default();
    let wanted: Vec<&str> = wanted.split([',', ' ']).filter(|name| !name.is_empty()).collect();
    if let Some(unknown) = wanted.iter().find(|name| **name != "none" && !all.iter().any(|(known, _)| known == *name)) {
        panic!("{NARROW} names {unknown:?}; the wrappers are log, no-quorum, or none");
    }
    // Makes the linked wrappers known, as opening a store through the facade does.
    assert!(!kvdb::wrappers().is_empty(), "no wrapper is linked");
    let chosen = all.into_iter().filter(|(name, _)| wanted.is_empty() || wanted.contains(name));
    let under = |(wrapper, options): (&'static str, Options)| {
        stores.iter().filter(|store| STORES.contains(&store.name())).map(move |store| {
            let store = Arc::clone(store);
            let backend = if store.name() == "mem" { Coverage::Whole } else { Coverage::EachStatement };
            let store = Arc::new(Under { store, wrapper, options: options.clone() });
            Way { store, backend, engine: ON_EVERY_STORE }
        })
    };
    chosen.flat_map(under).collect()
}

#[async_trait]
impl Store for Under {
    fn name(&self) -> &'static str {
        self.store.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn limits(&self) -> Limits {
        self.store.limits()
    }

    fn unsupported(&self) -> &'static [&'static str] {
        self.store.unsupported()
    }

    fn counts_exactly(&self) -> bool {
        self.store.counts_exactly()
    }

    fn leases_recreate_keys(&self) -> bool {
        self.store.leases_recreate_keys()
    }

    fn label(&self) -> String {
        format!("{} under {}", self.store.label(), self.wrapper)
    }

    fn wrap(&self, kv: &Handle) -> Result<()> {
        kv.add_wrapper(self.wrapper, &self.options)
    }

    fn runs(&self, test: &Test) -> bool {
        let begins = |names: &[&str]| names.iter().any(|name| test.name.starts_with(name));
        // The stopped readers of rule 7.11 take long, and test the store.
        let is_wrapped = !Tag::NotWrapped.is_on(test) && test.number() != Some("7.11");
        self.store.runs(test) && is_wrapped && (self.store.name() == "mem" || begins(OVER_A_NETWORK))
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        self.store.fixture().await
    }

    async fn exclusive_fixture(&self) -> Result<Box<dyn Fixture>> {
        self.store.exclusive_fixture().await
    }
}
