//! Defines the memory store as a store under test. It represents the in-process stores.

use std::sync::Arc;

use async_trait::async_trait;
use kvdb::sim::Profile;
use kvdb_core::{Backend, Capabilities, Limits, Options, Result};
use kvdb_testsuite::{Coverage, Fixture, Store};

use super::{Place, Unit, WITHOUT_USERS_AND_MEMBERS, Way};
use crate::faults;
use crate::harness::tables::{ALL, FOR_ITS_KIND};
use crate::stores::simulated::Simulation;

pub(super) const UNIT: Unit = Unit {
    name: "memory",
    factory: &kvdb_memory::FACTORY,
    place: Place::InProcess(|| vec![Way { store: Arc::new(Memory), backend: Coverage::Whole, engine: FOR_ITS_KIND }]),
    simulation: Simulation { profile: Profile::Memory, ttl_min: None, backend: Coverage::Whole, engine: ALL },
    faults: |seed| faults::in_process(Arc::new(Memory), seed),
    own_tests: Vec::new,
    go_name: Some("kv-mem"),
};

/// The memory store. Each fixture is a shared store with a name of its own.
#[derive(Clone, Copy, Debug)]
struct Memory;

#[derive(Debug)]
struct Named {
    name: String,
    // A named store ends with its last client. This one keeps it open while the test closes others.
    _keeps_it_open: Arc<dyn Backend>,
}

async fn connect(name: &str, options: &Options) -> Result<Arc<dyn Backend>> {
    (kvdb_memory::FACTORY.connect)(vec![name.to_owned()], options.clone()).await
}

#[async_trait]
impl Store for Memory {
    fn name(&self) -> &'static str {
        kvdb_memory::FACTORY.name
    }

    fn capabilities(&self) -> Capabilities {
        kvdb_memory::FACTORY.capabilities
    }

    fn limits(&self) -> Limits {
        (kvdb_memory::FACTORY.limits)()
    }

    fn unsupported(&self) -> &'static [&'static str] {
        WITHOUT_USERS_AND_MEMBERS
    }

    fn counts_exactly(&self) -> bool {
        true
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        static COUNT: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
        let name = format!("test-{}", COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
        let client = connect(&name, &Options::new()).await?;
        Ok(Box::new(Named { name, _keeps_it_open: client }))
    }
}

#[async_trait]
impl Fixture for Named {
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        connect(&self.name, options).await
    }
}
