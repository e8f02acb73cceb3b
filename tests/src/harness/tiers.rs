//! Decides which cases of the conformance suite each [`Tier`] and each [`Phase`] runs. A case is a test on one
//! configuration of a store. The decision depends on the test's tags and on that configuration.

use std::collections::HashMap;
use std::sync::LazyLock;

use kvdb::Capabilities;
use kvdb_testsuite::Test;
use libtest_mimic::Trial;

use crate::harness::statements::name_and_store;
use crate::harness::tables::{self, RunsOn};
use crate::harness::tags::{Tag, Tagged as _};
use crate::stores::UNITS;
use crate::{Phase, Tier};

/// Memory and the simulator can't imitate these lock layouts, so their tests need a real server.
const FOREIGN_LOCKS: Capabilities = Capabilities::ETCD_LOCKS.union(Capabilities::PORTWORX_LOCKS);

type ByName = LazyLock<HashMap<&'static str, &'static Test>>;

static EACH_KIND: ByName = LazyLock::new(|| tables::tests(&[RunsOn::EachKind]).map(|test| (test.name, test)).collect());
static SIMULATOR: ByName =
    LazyLock::new(|| tables::tests(&[RunsOn::Simulator]).map(|test| (test.name, test)).collect());
static EVERY_STORE: ByName =
    LazyLock::new(|| tables::tests(&[RunsOn::EveryStore]).map(|test| (test.name, test)).collect());

/// Tests that repeat another test with a capability taken away, which the engine then emulates.
static REPEATS: ByName = LazyLock::new(|| {
    let is_plain = |proof| kvdb_testsuite::tests().any(|test| test.proof == proof && test.lacks.is_empty());
    let repeats = kvdb_testsuite::tests().filter(|test| !test.lacks.is_empty() && is_plain(test.proof));
    repeats.map(|test| (test.name, test)).collect()
});

/// Returns the first tier that runs a case.
#[must_use]
pub fn tier_of(case: &Trial) -> Tier {
    let (test, label) = name_and_store(case.name());
    let is_timing = case.has(Tag::Timing);
    match label {
        "simulated mem" if is_timing || SIMULATOR.contains_key(test) || EVERY_STORE.contains_key(test) => Tier::Quick,
        // The real store runs the rest.
        "simulated mem" => Tier::Soak,
        _ if label.starts_with("simulated ") && !case.has(Tag::Heavy) => Tier::Gate,
        _ if is_timing => Tier::Soak,
        "" | "mem" | "mem to mem" => Tier::Quick,
        _ if case.has(Tag::Heavy) => Tier::Soak,
        _ if REPEATS.contains_key(test) => Tier::Soak,
        "redb" => Tier::Quick,
        "redb peer" | "redb to redb" => Tier::Gate,
        _ if label.starts_with("mem under ") => Tier::Gate,
        _ => tier_on_servers(case),
    }
}

/// Returns the phase of the soak that runs a case.
#[must_use]
pub fn phase_of(case: &Trial) -> Phase {
    let (_, label) = name_and_store(case.name());
    let has_deadline = case.has(Tag::Timing) || case.has(Tag::TimingInSoak);
    if has_deadline && !label.starts_with("simulated ") { Phase::Timing } else { Phase::Load }
}

fn tier_on_servers(case: &Trial) -> Tier {
    let (test, label) = name_and_store(case.name());
    let is_engine_logic =
        EACH_KIND.get(test).is_some_and(|test| !test.needs.intersects(FOREIGN_LOCKS)) || case.has(Tag::EngineLogic);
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
