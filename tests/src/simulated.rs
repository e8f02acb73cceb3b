//! The simulator in the profile of each store, on paused time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use kvdb::sim::{Profile, Sim};
use kvdb_core::{Backend, Capabilities, Limits, Options, Result};
use kvdb_testsuite::decorate::Without;
use kvdb_testsuite::{Coverage, Fixture, Store, Test};

use crate::network::Network;
use crate::{Memory, WITHOUT_USERS_AND_MEMBERS, Way, engine};

/// Tests of the engine that spend their time waiting for a TTL, a timeout or a backoff. They only run in the simulator.
///
/// A test stays on the real stores if it is the first of its statement, or if it proves what a store does: that a lease ends
/// within its slack (8.2) and never early (8.5), that a client recovers from the end of its session (13.7).
const ONLY_WAITS: &[&str] = &[
    "8.3 a dead store returns Unavailable, not LockTimeout",
    "8.5 valid_until() rises with the keep-alives, and nobody else holds the lock before it",
    // The first test of 8.17 runs these cases on the real stores, with one lock.
    "8.17 a released key that comes back is deleted while its lease is in use",
    "8.17 a released key that comes back is found among many locks",
    "8.17 a job whose end was lost comes again",
    "8.17 a queue goes on when the key of a worker that waited comes back",
    "10.1 the handle's deadline holds where a call has none",
    "10.1 the deadline is 10 s unless set",
    "10.3 retries use a backoff and end at the deadline",
    "13.7 the loss of the lease is detected by the local deadline",
    "13.7 two owners that restore one key do not keep the store busy",
    "13.10 a dead member is gone within TTL and slack, and comes back later",
    "13.13 a dead leader makes way within TTL and slack, and campaigns again",
    "13.14 a dead reader or writer frees it within TTL and slack",
    "13.15 a dead holder's permit goes to the next within TTL and slack",
    "13.16 the job of a dead worker goes to another one, and its fence refuses",
    "13.16 a worker that waits for long is not reported as a lock that is held for too long",
    "13.16 a job that nobody finishes is put aside and can be revived",
    "13.17 the loss of a kept lease is reported",
];

/// Tests that block a thread while the store must reply. With paused time, one thread runs both the test and the store.
const NEEDS_THREADS: &[&str] = &[
    "4.3 without NATIVE_TXN the branch is chosen again after a conflict",
    "4.3 without NATIVE_TXN a conflict that does not end is Contention",
    "4.3 without NATIVE_TXN a guarded transaction that did not reach the store is sent again",
    "7.13 cancel is idempotent, also from inside, and nothing is called after it",
    "10.4 a guarded write that another client has undone is not applied again",
    "10.4 equal bytes of another writer never prove a write",
    "10.10 a handle works on a thread without a runtime",
    "10.11 after its runtime has ended, every call returns that as an error, and locks are lost",
    "10.12 calls time out with the cause while the handle's runtime is idle",
];

/// Tests of the engine under load. They take seconds of processor time in each profile, and every real store runs them.
const HEAVY: &[&str] = &[
    "7.11 a reader that stops reading costs bounded memory and hinders nobody",
    "10.7 no verb panics on any options",
    "10.7 no verb panics on any text",
];

/// The simulator has no users and no members.
const NOT_SIMULATED: Capabilities = Capabilities::USERS.union(Capabilities::MEMBERS);

/// Whether a test of the engine belongs on a store. Consul's profile gets all, because only it has a lock delay.
pub(crate) fn belongs_on(store: &dyn Store, test: &Test) -> bool {
    let only_waits = ONLY_WAITS.contains(&test.name);
    if store.pauses_time() { only_waits || store.name() == Profile::Consul.name() } else { !only_waits }
}

/// Checks that the lists name existing tests, and that the real stores keep the first test of each statement.
pub(crate) fn check_lists() {
    let all: Vec<&Test> = engine::tests().chain(kvdb_testsuite::tests()).collect();
    for name in ONLY_WAITS.iter().chain(NEEDS_THREADS).chain(HEAVY) {
        let test = all.iter().find(|test| test.name == *name).unwrap_or_else(|| panic!("no test is called {name:?}"));
        let is_first =
            all.iter().find(|first| first.number() == test.number()).is_some_and(|first| first.name == *name);
        let would_miss = is_first || NEEDS_THREADS.contains(name);
        assert!(!(ONLY_WAITS.contains(name) && would_miss), "{name:?} must run on the real stores");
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

/// Returns the profiles with the tests that they run.
pub(crate) fn ways() -> impl Iterator<Item = Way> {
    use Coverage::{Nothing, Whole};
    [
        (Profile::Memory, &kvdb_memory::FACTORY, Nothing, Whole),
        (Profile::Etcd, &kvdb_etcd::FACTORY, Whole, Whole),
        (Profile::Consul, &kvdb_consul::FACTORY, Whole, Whole),
        (Profile::ZooKeeper, &kvdb_zookeeper::FACTORY, Whole, Whole),
        (Profile::Postgres, &kvdb_postgres::FACTORY, Whole, Nothing),
    ]
    .into_iter()
    .map(|(profile, factory, backend, engine)| {
        let real = Network::ways(factory.name).next().map_or_else(|| Arc::new(Memory) as _, |way| way.store);
        let unsupported = [real.unsupported(), WITHOUT_USERS_AND_MEMBERS].concat().leak();
        Way { store: Arc::new(Simulated { profile, real, limits: (factory.limits)(), unsupported }), backend, engine }
    })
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
        self.real.runs(test) && !NEEDS_THREADS.contains(&test.name) && !HEAVY.contains(&test.name)
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        Ok(Box::new(Simulation { sim: Some(Sim::like(self.profile)), clients: AtomicUsize::new(0) }))
    }
}

/// The store of one test.
#[derive(Debug)]
struct Simulation {
    /// `None` only during the drop.
    sim: Option<Sim>,
    clients: AtomicUsize,
}

impl Simulation {
    fn sim(&self) -> &Sim {
        self.sim.as_ref().expect("the simulation runs")
    }
}

impl Drop for Simulation {
    /// Discards the report: the seed is always 0, and the output of the tests is not captured.
    fn drop(&mut self) {
        drop(self.sim.take().map(Sim::into_report));
    }
}

#[async_trait]
impl Fixture for Simulation {
    async fn connect(&self, _options: &Options) -> Result<Arc<dyn Backend>> {
        let name = self.clients.fetch_add(1, Ordering::Relaxed).to_string();
        Ok(Arc::new(Without::new(self.sim().backend(&name), NOT_SIMULATED)))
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
