//! Decides which cases of the conformance suite each [`Tier`] and each [`Phase`] runs. A case is a test on one
//! configuration of a store.

use std::collections::HashMap;
use std::sync::LazyLock;

use kvdb::Capabilities;
use kvdb_testsuite::Test;
use libtest_mimic::Trial;

use crate::engine::{self, RunsOn};
use crate::statements::name_and_store;
use crate::stores::UNITS;
use crate::{Phase, Tier};

/// Tests that a stall of the machine can fail, by the beginnings of their names. Only the soak runs them on the real clock.
/// The other tiers run them in paused time, if the simulator has them.
const TIMING: &[&str] = &[
    "4.7 the closure's own error is returned only",
    "4.11 200 tasks raise one counter",
    "8.14 a lock is listed while its lock delay runs",
    "8.17 a job whose end was lost",
    "8.17 a released key that comes back",
    "9.4 a snapshot never hangs",
    "13.3 temp_key outlives its TTL",
    "13.7 a key put right after a restart",
    "13.7 claiming, ",
    "13.7 close reports that the store cannot be reached",
    "13.7 it heals a partition",
    "13.7 its own lost lease",
    "13.10 the loss of a managed lock is detected",
    "13.13 a campaign waits for a store",
    "13.16 a call dropped at any await",
    "13.16 few jobs pass a revived one",
    "command: an outage of a ",
    "command: two never run under one lock",
    "mirror: killed at any moment",
    "outages: ",
    "queue costs: 20 ",
];

/// Tests that run in every tier, but also check a short deadline in the soak. They call `engine::checks_timing`.
const TIMING_IN_THE_SOAK: &[&str] = &[
    "6.11 a replaced lease stays",
    "8.2 a lock frees itself within TTL",
    "8.8 held too long: the fatal callback once",
    "8.11 locks of a handle share one kept-alive lease",
    "13.7 ready() returns the put pair",
    "13.17 a kept lease outlives its TTL",
];

/// Tests that flood a store or wait long for it. Outside the soak they run only on memory.
const HEAVY: &[&str] = &[
    "7.11 a reader that stops reading",
    "9.6 a collector is bounded",
    "10.7 no verb panics",
    "demo: ",
    "mirror: dropped anywhere",
    "queue costs: a job of a long backlog",
    "replaced: mirrors continue after a failover",
];

/// The only tests of the mirror that the gate runs on a server.
const MIRROR_ON_SERVERS: &[&str] = &["mirror: both sides end equal", "mirror: only differences are written"];

/// Neither memory nor the simulator can stand for a store with these capabilities.
const FOREIGN_LOCKS: Capabilities = Capabilities::ETCD_LOCKS.union(Capabilities::PORTWORX_LOCKS);

type ByName = LazyLock<HashMap<&'static str, &'static Test>>;

static EACH_KIND: ByName = LazyLock::new(|| engine::tests(&[RunsOn::EachKind]).map(|test| (test.name, test)).collect());
static SIMULATOR: ByName =
    LazyLock::new(|| engine::tests(&[RunsOn::Simulator]).map(|test| (test.name, test)).collect());
static EVERY_STORE: ByName =
    LazyLock::new(|| engine::tests(&[RunsOn::EveryStore]).map(|test| (test.name, test)).collect());

/// Tests that repeat another test with a capability taken away, which the engine then emulates.
static REPEATS: ByName = LazyLock::new(|| {
    let is_plain = |proof| kvdb_testsuite::tests().any(|test| test.proof == proof && test.lacks.is_empty());
    let repeats = kvdb_testsuite::tests().filter(|test| !test.lacks.is_empty() && is_plain(test.proof));
    repeats.map(|test| (test.name, test)).collect()
});

fn is_listed(list: &[&str], test: &str) -> bool {
    list.iter().any(|beginning| test.starts_with(beginning))
}

/// Returns the first tier that runs a case.
#[must_use]
pub fn tier_of(case: &Trial) -> Tier {
    let (test, label) = name_and_store(case.name());
    let is_timing = is_listed(TIMING, test);
    match label {
        "simulated mem" if is_timing || SIMULATOR.contains_key(test) || EVERY_STORE.contains_key(test) => Tier::Quick,
        // The real store runs the rest.
        "simulated mem" => Tier::Soak,
        _ if label.starts_with("simulated ") && !is_listed(HEAVY, test) => Tier::Gate,
        _ if is_timing => Tier::Soak,
        "" | "mem" | "mem to mem" => Tier::Quick,
        _ if is_listed(HEAVY, test) => Tier::Soak,
        _ if REPEATS.contains_key(test) => Tier::Soak,
        "redb" => Tier::Quick,
        "redb peer" | "redb to redb" => Tier::Gate,
        _ if label.starts_with("mem under ") => Tier::Gate,
        _ => tier_on_servers(test, label),
    }
}

/// Returns the phase of the soak that runs a case.
#[must_use]
pub fn phase_of(case: &Trial) -> Phase {
    let (test, label) = name_and_store(case.name());
    let has_deadline = is_listed(TIMING, test) || is_listed(TIMING_IN_THE_SOAK, test);
    if has_deadline && !label.starts_with("simulated ") { Phase::Timing } else { Phase::Load }
}

fn tier_on_servers(test: &str, label: &str) -> Tier {
    let is_engine_logic = EACH_KIND.get(test).is_some_and(|test| !test.needs.intersects(FOREIGN_LOCKS))
        || test.starts_with("mirror: ") && !is_listed(MIRROR_ON_SERVERS, test);
    let label = match label.split_once(" to ") {
        Some((from, to)) if from != to => return Tier::Soak,
        Some((from, _)) => from,
        None => label,
    };
    if label.contains(" under ") {
        return Tier::Soak;
    }
    let mut setups = UNITS.iter().filter_map(|unit| unit.servers()).flat_map(|servers| servers.setups);
    match setups.find(|setup| setup.label == label) {
        // Another lock layout has its own code in the engine.
        Some(setup) if is_engine_logic && setup.lock_layout == kvdb::LockLayout::Kvdb => Tier::Soak,
        Some(setup) => setup.tier,
        None => Tier::Gate,
    }
}

/// Returns the test that each entry of the lists names one of these cases. It needs the cases of all stores.
#[must_use]
pub fn lists_test(cases: &[Trial]) -> Trial {
    let entries = [TIMING, TIMING_IN_THE_SOAK, HEAVY, MIRROR_ON_SERVERS].concat().into_iter();
    let unused: Vec<_> = entries.filter(|entry| !cases.iter().any(|case| case.name().starts_with(entry))).collect();
    let has_all_stores = cfg!(feature = "all-stores") && crate::stores().units.len() == UNITS.len();
    let check = move || if unused.is_empty() { Ok(()) } else { Err(format!("no test begins with {unused:?}").into()) };
    Trial::test("tiers: each entry of the lists names a test", check).with_ignored_flag(!has_all_stores)
}
