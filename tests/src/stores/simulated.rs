//! Provides stores that run the simulator with each real store's profile, on paused time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use kvdb::sim::{Profile, Sim};
use kvdb_core::registry::BackendFactory;
use kvdb_core::{Backend, Capabilities, Limits, Options, Result};
use kvdb_testsuite::decorate::{Limited, Without};
use kvdb_testsuite::{Coverage, Fixture, Store, Test};

use crate::harness::tables::RunsOn;
use crate::harness::tags::Tag;
use crate::stores::{WITHOUT_USERS_AND_MEMBERS, Way};

/// The simulator has no users and no members.
const NOT_SIMULATED: Capabilities = Capabilities::USERS.union(Capabilities::MEMBERS);

/// The profile of a store in the simulator, and which tests it runs.
#[derive(Debug)]
pub(crate) struct Simulation {
    pub(crate) profile: Profile,
    /// The shortest TTL that a stock server grants, if it is above the one that the backend starts with.
    pub(crate) ttl_min: Option<Duration>,
    pub(crate) backend: Coverage,
    pub(crate) engine: &'static [RunsOn],
}

impl Simulation {
    pub(crate) fn way(&self, real: Arc<dyn Store>, factory: &BackendFactory) -> Way {
        let unsupported = [real.unsupported(), WITHOUT_USERS_AND_MEMBERS].concat().leak();
        let limits = (factory.limits)();
        let limits = Limits { ttl_min: self.ttl_min.unwrap_or(limits.ttl_min), ..limits };
        let store = Arc::new(Simulated { profile: self.profile, real, limits, unsupported });
        Way { store, backend: self.backend, engine: self.engine }
    }
}

/// The simulator in one profile. The tests expect the values of the real store.
#[derive(Debug)]
struct Simulated {
    profile: Profile,
    real: Arc<dyn Store>,
    /// The limits of a server with its default settings.
    limits: Limits,
    unsupported: &'static [&'static str],
}

#[async_trait]
impl Store for Simulated {
    fn name(&self) -> &'static str {
        self.real.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.real.capabilities() - NOT_SIMULATED
    }

    fn limits(&self) -> Limits {
        self.limits.clone()
    }

    fn unsupported(&self) -> &'static [&'static str] {
        self.unsupported
    }

    fn counts_exactly(&self) -> bool {
        self.real.counts_exactly()
    }

    fn pauses_time(&self) -> bool {
        true
    }

    fn label(&self) -> String {
        format!("simulated {}", self.name())
    }

    fn runs(&self, test: &Test) -> bool {
        self.real.runs(test) && !Tag::NeedsThreads.is_on(test) && !Tag::NotSimulated.is_on(test)
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        Ok(Box::new(SimulatedFixture {
            sim: Some(Sim::like(self.profile)),
            clients: AtomicUsize::new(0),
            ttl_min: self.limits.ttl_min,
        }))
    }
}

/// The store of one test.
#[derive(Debug)]
struct SimulatedFixture {
    /// `None` only during the drop.
    sim: Option<Sim>,
    clients: AtomicUsize,
    ttl_min: Duration,
}

impl SimulatedFixture {
    fn sim(&self) -> &Sim {
        self.sim.as_ref().expect("the simulation runs")
    }
}

impl Drop for SimulatedFixture {
    /// Discards the report: the seed is always 0, and the output of the tests is not captured.
    fn drop(&mut self) {
        drop(self.sim.take().map(Sim::into_report));
    }
}

#[async_trait]
impl Fixture for SimulatedFixture {
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        let name = self.clients.fetch_add(1, Ordering::Relaxed).to_string();
        // As on the real server, a test has a recovery delay only if it asks for one.
        let options = Options::new().set("recovery_delay", options.get("recovery_delay").unwrap_or("0s"));
        let backend = Limited::new(self.sim().backend_with(&name, &options)?, |limits| limits.ttl_min = self.ttl_min);
        Ok(Arc::new(Without::new(Arc::new(backend), NOT_SIMULATED)))
    }

    async fn restart(&self) -> Result<()> {
        self.sim().outage();
        self.sim().recover();
        Ok(())
    }

    async fn cut(&self) -> Result<bool> {
        self.restart().await.map(|()| true)
    }
}
