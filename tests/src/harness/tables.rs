//! Collects the tables in which each subject lists its tests of the engine, and defines the stores that they run on.

/// Lists tests in groups. The name of a group is a [`RunsOn`], and its lines are those of [`kvdb_testsuite::tests!`].
macro_rules! tests {
    ($($runs_on:ident { $($lines:tt)* })*) => {
        pub(crate) const TESTS: &[$crate::harness::tables::Group] = &[$($crate::harness::tables::Group {
            runs_on: $crate::harness::tables::RunsOn::$runs_on,
            tests: {
                kvdb_testsuite::tests! { $($lines)* }
                TESTS
            },
        }),*];
    };
}

use std::time::Duration;

use kvdb_testsuite::{Ctx, Test};

use crate::{calls, copies, keys, leases, locks, recipes, transactions, watches};

/// Whether a test also checks that something happens in time, such as the renewal of a short lease. A stall of the machine
/// can fail such a check, so it runs only in paused time and in the soak.
pub(crate) fn checks_timing(ctx: &Ctx) -> bool {
    if ctx.store().pauses_time() {
        return true;
    }
    assert!(crate::Phase::Timing.is_selected(), "a flood could fail this test: give it the tag `TimingInSoak`");
    crate::is_soak()
}

/// Returns the TTL of a lease that must survive. It is short enough to wait for only if the test [`checks_timing`].
pub(crate) fn surviving_ttl(ctx: &Ctx) -> Duration {
    if checks_timing(ctx) { ctx.short_ttl() } else { ctx.ttl(Duration::from_secs(30)) }
}

/// Where a test of the engine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunsOn {
    /// On every store, and under each wrapper. Each rule needs such a test. So does everything that a store can get wrong,
    /// such as the time at which a lease ends.
    EveryStore,
    /// On one store of each kind: in this process, with history, and without history.
    EachKind,
    /// Only in simulated time, because the test does little but wait for a TTL, a timeout or a backoff.
    Simulator,
}

/// Tests that run in the same places.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) runs_on: RunsOn,
    pub(crate) tests: &'static [Test],
}

/// The groups of a store that stands for its kind.
pub(crate) const FOR_ITS_KIND: &[RunsOn] = &[RunsOn::EveryStore, RunsOn::EachKind];
/// The groups of any other store.
pub(crate) const ON_EVERY_STORE: &[RunsOn] = &[RunsOn::EveryStore];
/// The groups of a simulated store.
pub(crate) const IN_SIMULATED_TIME: &[RunsOn] = &[RunsOn::EveryStore, RunsOn::Simulator];
pub(crate) const ALL: &[RunsOn] = &[RunsOn::EveryStore, RunsOn::EachKind, RunsOn::Simulator];

/// Returns the tests of these groups.
pub(crate) fn tests(groups: &'static [RunsOn]) -> impl Iterator<Item = &'static Test> {
    let subjects = [
        keys::TABLES,
        transactions::TABLES,
        leases::TABLES,
        watches::TABLES,
        locks::TABLES,
        copies::TABLES,
        calls::TABLES,
        recipes::TABLES,
    ];
    subjects
        .into_iter()
        .flatten()
        .copied()
        .flatten()
        .filter(|group| groups.contains(&group.runs_on))
        .flat_map(|group| group.tests)
}
