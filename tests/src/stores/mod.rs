//! Lists the stores under test. Each has a module with one [`Unit`], which describes everything that the tests need
//! from it.

#[cfg(feature = "consul")]
mod consul;
pub mod demo;
#[cfg(feature = "etcd")]
mod etcd;
mod memory;
pub mod network;
#[cfg(feature = "postgres")]
mod postgres;
pub mod profiles;
mod redb;
#[cfg(feature = "redis")]
mod redis;
mod simulated;
mod wrapped;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use std::sync::Arc;

use kvdb_core::registry::BackendFactory;
use kvdb_testsuite::{Coverage, Store, Test};
use libtest_mimic::{Completion, Trial};

use crate::harness::statements::name_and_store;
use crate::harness::tables::{self, RunsOn};
use crate::stores::network::{Network, Servers, Setup};
use crate::stores::simulated::Simulation;
use crate::stores::wrapped::wrapped;

/// The stores in this build.
pub(crate) static UNITS: &[Unit] = &[
    memory::UNIT,
    redb::UNIT,
    #[cfg(feature = "etcd")]
    etcd::UNIT,
    #[cfg(feature = "consul")]
    consul::UNIT,
    #[cfg(feature = "zookeeper")]
    zookeeper::UNIT,
    #[cfg(feature = "postgres")]
    postgres::UNIT,
    #[cfg(feature = "redis")]
    redis::UNIT,
];

/// One store. No field has a default, so a store with a missing part does not compile.
#[derive(Debug)]
pub struct Unit {
    /// Its name in `./test` and `KVDB_TEST_STORES`, and its cargo feature.
    pub(crate) name: &'static str,
    pub(crate) factory: &'static BackendFactory,
    pub(crate) place: Place,
    pub(crate) simulation: Simulation,
    /// Returns its fault scenarios for a seed. On servers, the gate runs only the first.
    pub faults: fn(u64) -> Vec<Trial>,
    /// Returns the tests of the conformance suite that only this store has.
    pub own_tests: fn() -> Vec<Trial>,
    /// Its name in portworx/kvdb, if that library has the store.
    pub(crate) go_name: Option<&'static str>,
}

/// Where a store runs, and its configurations, the usual one first.
#[derive(Debug)]
pub(crate) enum Place {
    InProcess(fn() -> Vec<Way>),
    OnServers(Servers),
}

impl Unit {
    /// Returns the store whose backend has this name.
    pub(crate) fn of(backend: &str) -> &'static Self {
        UNITS.iter().find(|unit| unit.factory.name == backend).unwrap_or_else(|| panic!("{backend} is not built"))
    }

    /// Returns its servers, unless it runs in this process.
    #[must_use]
    pub fn servers(&self) -> Option<&Servers> {
        match &self.place {
            Place::InProcess(_) => None,
            Place::OnServers(servers) => Some(servers),
        }
    }

    pub(crate) fn ways(&self) -> Vec<Way> {
        match &self.place {
            Place::InProcess(ways) => ways(),
            Place::OnServers(servers) => Network::ways(self.factory, servers),
        }
    }

    /// Returns whether its usual configuration runs the tests for its kind of store.
    pub(crate) fn stands_for_its_kind(&self) -> bool {
        self.ways()[0].engine.contains(&RunsOn::EachKind)
    }
}

/// The calls that memory and redb do not support: those for users and members.
pub(crate) const WITHOUT_USERS_AND_MEMBERS: &[&str] = &[
    "add_user",
    "remove_user",
    "grant_user_access",
    "revoke_user_access",
    "list_users",
    "list_members",
    "endpoints",
    "set_endpoints",
    "defragment",
];

/// The variable that narrows the stores to a list such as `memory,redb`.
const NARROW: &str = "KVDB_TEST_STORES";

/// The variable that forbids to leave out a test because its server is missing.
const REQUIRE: &str = "KVDB_TEST_REQUIRE";

/// The variable in which `./test` lists what it could not provide, such as `zookeeper-3.8`.
const SKIPPED: &str = "KVDB_TEST_SKIPPED";

/// The stores under test.
#[derive(Debug, Default)]
pub struct Stores {
    /// Each store.
    pub units: Vec<&'static Unit>,
    /// Each store once, in its usual configuration.
    pub plain: Vec<Arc<dyn Store>>,
    /// Each store in every tested configuration.
    ways: Vec<Way>,
}

/// One configuration of a store, and which tests it runs.
#[derive(Clone, Debug)]
pub(crate) struct Way {
    pub(crate) store: Arc<dyn Store>,
    /// Which tests of the backend run.
    pub(crate) backend: Coverage,
    /// Which groups of tests of the engine run.
    pub(crate) engine: &'static [RunsOn],
}

impl Stores {
    /// Returns the tests of the backend and of the engine, for every configuration and each wrapper.
    #[must_use]
    pub fn tests(&self) -> Vec<Trial> {
        let ways = self.ways.iter().cloned().chain(wrapped(&self.plain));
        let tests = ways.flat_map(|Way { store, backend, engine }| {
            // A configuration that runs a few rules does not show the others as ignored.
            let is_shown = |test: &&Test| backend == Coverage::Whole || store.runs(test);
            mixed(
                kvdb_testsuite::tests_on(&store, kvdb_testsuite::tests(), backend),
                kvdb_testsuite::tests_on(&store, tables::tests(engine).filter(is_shown), Coverage::Whole),
            )
        });
        tests.collect()
    }
}

/// Spreads both lists evenly: many tests of the engine wait for a TTL, while those of the backend need the processors.
fn mixed<T>(one: Vec<T>, other: Vec<T>) -> impl Iterator<Item = T> {
    let (ones, others) = (one.len(), other.len());
    let positions = (0..ones).map(|at| at * others).chain((0..others).map(|at| at * ones));
    let mut all: Vec<(usize, T)> = positions.zip(one.into_iter().chain(other)).collect();
    all.sort_by_key(|(position, _)| *position);
    all.into_iter().map(|(_, test)| test)
}

/// The stores to test: all, or those that `KVDB_TEST_STORES` names.
///
/// # Panics
/// If the variable names a store that is unknown or not built. Otherwise a run that tests nothing would succeed.
#[must_use]
pub fn stores() -> Stores {
    let wanted = std::env::var(NARROW).unwrap_or_default();
    let wanted: Vec<&str> = wanted.split([',', ' ']).filter(|name| !name.is_empty()).collect();
    let names: Vec<&str> = UNITS.iter().map(|unit| unit.name).collect();
    if let Some(unknown) = wanted.iter().find(|name| !names.contains(name)) {
        panic!("{NARROW} names {unknown:?}; the stores in this build are {}", names.join(", "));
    }
    let mut stores = Stores::default();
    for unit in UNITS.iter().filter(|unit| wanted.is_empty() || wanted.contains(&unit.name)) {
        let ways = unit.ways();
        let usual = Arc::clone(&ways[0].store);
        stores.ways.extend(ways);
        stores.ways.push(unit.simulation.way(Arc::clone(&usual), unit.factory));
        stores.plain.push(usual);
        stores.units.push(unit);
    }
    stores
}

/// Returns the name of a store and of its server, if a test with this label needs a server that was not fetched. The label of
/// a mirror has two stores.
fn missing_server(label: &str) -> Option<(&'static str, &'static str)> {
    UNITS.iter().find_map(|unit| {
        let is_needed =
            |setup: &&Setup| label.split(" to ").any(|side| side.starts_with(setup.label) || side == unit.name);
        let missing =
            unit.servers()?.setups.iter().filter(is_needed).find(|setup| !kvdb_servers::is_fetched(setup.server));
        Some((unit.name, missing?.server))
    })
}

/// Shows each test whose server was not fetched as ignored, with the command that runs it. The label at the end of a
/// test's name says which servers it needs.
///
/// If `KVDB_TEST_STORES` names the stores or `KVDB_TEST_REQUIRE` is set, such a test runs and fails, unless `./test` has
/// reported its server as skipped.
#[must_use]
pub fn ignore_without_server(tests: Vec<Trial>) -> Vec<Trial> {
    let is_strict = [NARROW, REQUIRE].iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    let skipped = std::env::var(SKIPPED).unwrap_or_default();
    let may_be_missing = |server: &str| !is_strict || skipped.split(',').any(|skipped| skipped == server);
    let checked = |test: Trial| {
        let (_, label) = name_and_store(test.name());
        let Some((store, server)) = missing_server(label).filter(|(_, server)| may_be_missing(server)) else {
            return test;
        };
        // `./test STORE` leaves out the tests that also need another store.
        let command = if label.contains(" to ") { "./test".to_owned() } else { format!("./test {store}") };
        let ignored = Completion::ignored_with(format!("needs {server}: {command}"));
        Trial::ignorable_test(test.name(), || Ok(ignored)).with_ignored_flag(test.has_ignored_flag())
    };
    tests.into_iter().map(checked).collect()
}

/// The test that compares the units with the list from which the scripts take their stores.
#[must_use]
pub fn list_test() -> Trial {
    const LIST: &str = include_str!("../../../crates/kvdb-servers/stores.txt");
    Trial::test("stores: the scripts' list and the units have the same stores and servers", || {
        let rows = LIST.lines().filter(|line| !line.starts_with('#'));
        let rows: Vec<Vec<&str>> = rows.map(|line| line.split('|').map(str::trim).collect()).collect();
        for unit in UNITS {
            let listed: Vec<&str> = rows.iter().filter(|row| row[0] == unit.name).map(|row| row[1]).collect();
            assert!(!listed.is_empty(), "stores.txt lacks the store {}", unit.name);
            for setup in unit.servers().into_iter().flat_map(|servers| servers.setups) {
                assert!(listed.contains(&setup.server), "stores.txt lacks the server {}", setup.server);
            }
            assert!(!(unit.faults)(0).is_empty(), "{} has no fault scenario", unit.name);
        }
        for row in rows.iter().filter(|_| cfg!(feature = "all-stores")) {
            assert!(UNITS.iter().any(|unit| unit.name == row[0]), "`all-stores` builds no unit of {}", row[0]);
        }
        Ok(())
    })
}
