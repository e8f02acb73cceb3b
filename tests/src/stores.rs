use std::collections::HashSet;
use std::sync::Arc;

use kvdb_testsuite::{Coverage, Store};
use libtest_mimic::{Completion, Trial};

use crate::network::Network;
use crate::statements::name_and_store;
use crate::under::wrapped;
use crate::{Memory, Redb, RedbPeer, engine, simulated};

/// The calls that memory and redb do not support: those for users and members.
pub const WITHOUT_USERS_AND_MEMBERS: &[&str] = &[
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

/// The stores under test.
#[derive(Debug, Default)]
pub struct Stores {
    /// Each store once, in its usual configuration.
    pub plain: Vec<Arc<dyn Store>>,
    /// Each store in every tested configuration.
    pub ways: Vec<Way>,
}

/// One configuration of a store, and which tests it runs.
///
/// Tests of the backend run on every store. Tests of the engine run completely on one store of each kind (in this
/// process, with history, without history). On the other stores one test runs for each statement, because only their
/// backends are different. Tests of the engine that only wait for time run in the simulator instead.
#[derive(Clone, Debug)]
pub struct Way {
    /// The store.
    pub store: Arc<dyn Store>,
    /// Which tests of the backend run.
    pub backend: Coverage,
    /// Which tests of the engine run.
    pub engine: Coverage,
}

impl Stores {
    fn add(&mut self, store: Arc<dyn Store>) {
        let engine = coverage(store.name());
        self.plain.push(Arc::clone(&store));
        self.ways.push(Way { store, backend: Coverage::Whole, engine });
    }

    /// Returns the tests of the backend and of the engine, for every configuration and each wrapper.
    #[must_use]
    pub fn tests(&self) -> Vec<Trial> {
        let ways = self.ways.iter().cloned().chain(wrapped(&self.plain));
        let tests = ways.flat_map(|Way { store, backend, engine }| {
            let of_engine = engine::tests().filter(|test| simulated::belongs_on(&*store, test));
            mixed(
                kvdb_testsuite::tests_on(&store, kvdb_testsuite::tests(), backend),
                kvdb_testsuite::tests_on(&store, of_engine, engine),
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

/// One store of each kind: in this process, with history, without. All tests of the engine run on these, or on
/// their profiles in the simulator.
const ONE_OF_EACH_KIND: &[&str] = &["mem", "etcdv3", "zookeeper"];

/// Returns which tests of the engine a store runs.
pub(crate) fn coverage(store: &str) -> Coverage {
    if ONE_OF_EACH_KIND.contains(&store) { Coverage::Whole } else { Coverage::EachStatement }
}

/// Returns the tests of a table that a store runs. Their names begin with the number of a statement, or with a word for
/// their subject.
pub(crate) fn of_table<T>(store: &str, tests: &'static [(&'static str, T)]) -> Vec<&'static (&'static str, T)> {
    let whole = coverage(store) == Coverage::Whole;
    let mut statements = HashSet::new();
    tests.iter().filter(|(name, _)| statements.insert(name.split(' ').next()) || whole).collect()
}

/// The stores to test: all, or those that `KVDB_TEST_STORES` names.
///
/// # Panics
/// If the variable names an unknown store. Otherwise a run that tests nothing would succeed.
#[must_use]
pub fn stores() -> Stores {
    let wanted = std::env::var(NARROW).unwrap_or_default();
    let wanted: Vec<&str> = wanted.split([',', ' ']).filter(|name| !name.is_empty()).collect();
    let names: Vec<&str> = ["memory", "redb"].into_iter().chain(Network::stores()).collect();
    if let Some(unknown) = wanted.iter().find(|name| !names.contains(name)) {
        panic!("{NARROW} names {unknown:?}; the stores are {}", names.join(", "));
    }
    let mut stores = Stores::default();
    for name in names.iter().filter(|name| wanted.is_empty() || wanted.contains(name)) {
        match *name {
            "memory" => {
                stores.add(Arc::new(Memory));
                stores.ways.extend(simulated::ways());
            }
            "redb" => {
                stores.add(Arc::new(Redb));
                stores.ways.push(Way {
                    store: Arc::new(RedbPeer),
                    backend: Coverage::Whole,
                    engine: Coverage::EachStatement,
                });
            }
            name => {
                let ways: Vec<Way> = Network::ways(name).collect();
                stores.plain.extend(ways.first().map(|way| Arc::clone(&way.store)));
                stores.ways.extend(ways);
            }
        }
    }
    stores
}

/// Shows each test whose server was not fetched as ignored, with the command that runs it. The label at the end of a
/// test's name says which servers it needs.
///
/// If `KVDB_TEST_STORES` names the stores or `KVDB_TEST_REQUIRE` is set, such a test runs and fails.
#[must_use]
pub fn ignore_without_server(tests: Vec<Trial>) -> Vec<Trial> {
    if [NARROW, REQUIRE].iter().any(|variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty())) {
        return tests;
    }
    let checked = |test: Trial| {
        let (_, label) = name_and_store(test.name());
        let missing = Network::servers_of(label).find(|(_, server)| !kvdb_servers::is_fetched(server));
        let Some((store, server)) = missing else { return test };
        // `./test STORE` leaves out the tests that also need another store.
        let command = if label.contains(" to ") { "./test".to_owned() } else { format!("./test {store}") };
        let ignored = Completion::ignored_with(format!("needs {server}: {command}"));
        Trial::ignorable_test(test.name(), || Ok(ignored)).with_ignored_flag(test.has_ignored_flag())
    };
    tests.into_iter().map(checked).collect()
}
