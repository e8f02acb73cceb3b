//! Tests wrappers on each store (contract chapter 12).

mod auto;
mod log;
mod names;
mod table;
mod traffic;

use std::future::Future;
use std::sync::Arc;

use kvdb::prelude::*;
use kvdb_testsuite::decorate::{Call, Fault, Faulty};
use kvdb_testsuite::{Fixture, Proof, Store, ensure};
use libtest_mimic::{Failed, Trial};

use crate::stores::Unit;

/// The tests, by their names without the store.
const ON_EVERY_STORE: &[(&str, Run)] = &[
    ("12.1 no-quorum refuses and allows exactly the calls in the table", |on| Box::pin(table::every_call(on))),
    ("12.2 auto refuses calls when the quorum is lost, until a probe succeeds", |on| Box::pin(auto::lost_quorum(on))),
    ("12.3 log: one line a call, to tracing and to the file alike", |on| Box::pin(log::lines(on))),
    ("12.4 wrappers go on and off under traffic, and no call is lost", |on| Box::pin(traffic::on_and_off(on))),
    ("12.5 adding a wrapper twice, an unknown one, and removing an absent one", |on| Box::pin(names::names(on))),
];

/// These run on one store of each kind.
const FOR_EACH_KIND: &[(&str, Run)] = &[
    ("12.1 held locks and open watches continue under no-quorum", |on| Box::pin(table::held_and_open(on))),
    ("12.1 new watches wait until no-quorum is gone", |on| Box::pin(table::watches_wait(on))),
    ("12.3 log: a transaction's line says whether its conditions held", |on| Box::pin(log::transactions(on))),
    ("12.3 log: no value and no secret in any line", |on| Box::pin(log::canary(on))),
    ("12.3 log: the file is the owner's alone and appended to", |on| Box::pin(log::file(on))),
    // It writes to `/dev/full`.
    #[cfg(target_os = "linux")]
    ("12.3 log: a file that cannot be written fails no call", |on| Box::pin(log::full(on))),
    ("12.4 every clone sees a change at once", |on| Box::pin(traffic::every_clone(on))),
    ("12.4 log is outermost whatever the order of adding", |on| Box::pin(traffic::log_outermost(on))),
    ("12.5 options that make no sense add nothing", |on| Box::pin(names::options(on))),
];

/// These run on memory, with paused time. On a real clock, a busy server is a store that is out of reach.
const IN_PAUSED_TIME: &[(&str, Run)] = &[
    ("12.2 auto refuses calls when the store is out of reach for too long", |on| Box::pin(auto::out_of_reach(on))),
    ("12.2 auto counts from the start of a call, also if it never returns", |on| Box::pin(auto::unfinished_call(on))),
    ("12.2 auto does not take the wait for a lock for an outage", |on| Box::pin(auto::long_wait(on))),
    ("12.2 any reply of the store restarts the time of auto", |on| Box::pin(auto::reply_in_between(on))),
    ("12.2 auto counts only calls that were sent to the store", |on| Box::pin(auto::only_what_was_asked(on))),
    ("12.2 auto does not count failures of an earlier outage", |on| Box::pin(auto::forgets_the_outage(on))),
    ("12.2 auto refuses nothing while the store is healthy", |on| Box::pin(auto::stays_down(on))),
];

type Run = fn(On) -> std::pin::Pin<Box<dyn Future<Output = Proof> + Send>>;

/// The tests over these stores.
#[must_use]
pub fn tests(stores: &[Arc<dyn Store>]) -> Vec<Trial> {
    let mut tests = Vec::new();
    for store in stores {
        let more = if Unit::of(store.name()).stands_for_its_kind() { FOR_EACH_KIND } else { &[] };
        tests.extend(ON_EVERY_STORE.iter().chain(more).map(|(name, run)| trial(store, name, *run, Clock::Real)));
        if store.name() == "mem" {
            tests.extend(IN_PAUSED_TIME.iter().map(|(name, run)| trial(store, name, *run, Clock::Paused)));
        }
    }
    tests
}

#[derive(Clone, Copy, PartialEq)]
enum Clock {
    Real,
    Paused,
}

fn trial(store: &Arc<dyn Store>, name: &str, run: Run, clock: Clock) -> Trial {
    let store = Arc::clone(store);
    Trial::test(format!("{name} [{}]", store.name()), move || {
        // There is only one thread, so that a subscriber of this thread gets every line of the test.
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(clock == Clock::Paused).build()?;
        let limit = crate::harness::run::LIMIT;
        let proof = runtime.block_on(async {
            let fixture = store.exclusive_fixture().await.map_err(kvdb_testsuite::Failure::from)?;
            // Makes the linked wrappers known, as opening a store through the facade does.
            ensure!(!kvdb::wrappers().is_empty(), "no wrapper is linked");
            let domain = format!("test-{:016x}", rand::random::<u64>());
            tokio::time::timeout(limit, run(On { store, fixture: fixture.into(), domain })).await?
        });
        proof.map_err(|failure| Failed::from(failure.to_string()))
    })
}

/// A fixture, and a domain that no other test uses.
#[derive(Clone, Debug)]
struct On {
    store: Arc<dyn Store>,
    fixture: Arc<dyn Fixture>,
    domain: String,
}

impl On {
    /// A handle, as an app has it.
    async fn open(&self) -> Result<Handle> {
        self.open_with(Options::new()).await
    }

    async fn open_with(&self, options: Options) -> Result<Handle> {
        kvdb_test_helpers::open_handle(
            self.store.name(),
            self.fixture.connect(&Options::new()).await?,
            &self.domain,
            &options,
        )
    }

    /// Opens a handle over a store with faults. `plan` returns the fault of each call.
    async fn over(&self, options: Options, plan: impl FnMut(&Call) -> Fault + Send + 'static) -> Result<Handle> {
        let faulty = Faulty::new(self.fixture.connect(&Options::new()).await?, plan);
        kvdb_test_helpers::open_handle(self.store.name(), Arc::new(faulty), &self.domain, &options)
    }

    /// A TTL of about this length that the store grants.
    fn ttl(&self, wanted: std::time::Duration) -> std::time::Duration {
        let limits = self.store.limits();
        wanted.clamp(limits.ttl_min, limits.ttl_max.unwrap_or(std::time::Duration::MAX))
    }

    fn has(&self, capability: Capabilities) -> bool {
        self.store.capabilities().contains(capability)
    }
}
