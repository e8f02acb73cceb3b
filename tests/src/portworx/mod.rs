//! Tests the portworx/kvdb compatibility API as its users call it, through the facade and on every store.

mod compat_option;
mod expiry;
mod inputs;
mod open;
mod verbs;

use std::future::Future;
use std::pin::Pin;

use kvdb::portworx::{Handle, Options, new};
use kvdb_testsuite::Proof;
use libtest_mimic::Trial;
use tempfile::TempDir;

use crate::harness::run::test;
use crate::stores::Unit;
use crate::stores::network;

/// A store of its own for one test.
#[derive(Debug)]
struct Fixture {
    /// The Go library's name of the store.
    name: &'static str,
    /// Nothing else uses this domain.
    domain: String,
    /// The endpoints, as the Go library calls them.
    machines: Vec<String>,
    directory: TempDir,
}

impl Fixture {
    fn new(store: &str) -> Proof<Self> {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("kvdb.redb").to_string_lossy().into_owned();
        let unit = Unit::of(store);
        let name = unit.go_name.expect("the Go library has the store");
        let machines = match unit.servers() {
            Some(_) => network::shared(store)?.endpoints(),
            None if unit.factory.capabilities.contains(kvdb::Capabilities::DURABLE) => vec![file],
            None => Vec::new(),
        };
        Ok(Self { name, domain: format!("test-{:016x}", rand::random::<u64>()), machines, directory })
    }

    fn machines(&self) -> Vec<&str> {
        self.machines.iter().map(String::as_str).collect()
    }

    /// The path of a file in the test's directory.
    fn path(&self, file: &str) -> String {
        self.directory.path().join(file).to_string_lossy().into_owned()
    }

    async fn open(&self, options: Options) -> Proof<Handle> {
        Ok(new(self.name, &self.domain, &self.machines(), kvdb_test_helpers::with_long_timeout(options), None).await?)
    }
}

type Run = fn(Fixture) -> Pin<Box<dyn Future<Output = Proof> + Send>>;

macro_rules! on_every_store {
    ($($name:literal => $run:path;)*) => {
        const TESTS: &[(&str, Run)] = &[$(($name, |fixture| Box::pin($run(fixture)))),*];
    };
}

on_every_store! {
    "portworx: new opens a store by the library's name, with domain, options and callback" => open::by_name;
    "portworx: register adds a store that new and version then know" => open::registered;
    "portworx: add_wrapper and remove_wrapper by the library's names" => open::wrappers;
    "portworx: register_wrapper adds a wrapper" => open::registered_wrapper;
    "portworx: what is set of locks is what is got, and the fatal callback is called" => open::settings;
    "portworx: every option is taken by the library's name" => open::options;
    "portworx: actions, flags, permissions and capabilities have the library's numbers" => verbs::numbers;
    "portworx: every error of the library has its name" => verbs::errors;
    "portworx: compare_and_set with index 0 creates the key" => verbs::creates;
    "portworx: text and bytes are stored as they are, anything else as JSON, TTLs are seconds" => verbs::values;
    "portworx: get_val, get_with_copy and the select verbs" => verbs::selects;
    "portworx: a snapshot has its index and takes snap_put alone" => verbs::snapshot;
    "portworx: a Tx has put, get, get_val, prepare, commit and abort" => verbs::transaction;
    "portworx: an updates collector replays by prefix and index" => verbs::collector;
    "portworx: property: every set of flags checks exactly its conditions" => inputs::flags;
    "portworx: a watch with a wait_index reports KVCreate and KVSet" => inputs::actions_after_an_index;
    "portworx: a collector covers the keys of watch_tree, and trims the prefix of a replay" => inputs::collected_keys;
    "portworx: snap_put stores a key as put does" => inputs::snap_put;
    "portworx: serialize and deserialize" => verbs::dump;
    "portworx: lock, lock_with_id, lock_with_timeout, is_key_locked, unlock" => verbs::locks;
    "portworx: users and members are Unsupported, naming what is lacking" => verbs::administration;
    "13.19 compat=portworx: lists, snapshots and dumps are those of the Go library" => compat_option::lists;
    "13.19 compat=portworx: watches and collectors take a text" => compat_option::watches;
    "13.19 compat=portworx: the layouts are those of the Go library, unless they are set" => compat_option::layouts;
    "8.13 new takes the Go library's lock key by default, and refuses to share it with data" => open::go_locks;
    "13.20 a Go options map opens every store, and no server drops credentials" => compat_option::options_map;
}

/// Tests that only run on the stores in this process. These have no users, members or connection options, and what is
/// the same on every store needs no server.
const EMBEDDED: &[&str] = &[
    "portworx: every error of the library has its name",
    "portworx: every option is taken by the library's name",
    "portworx: users and members are Unsupported, naming what is lacking",
];

/// The tests on these stores.
#[must_use]
pub fn tests(stores: &[&'static str]) -> Vec<Trial> {
    let on_one = |store: &'static str| {
        let is_embedded = Unit::of(store).servers().is_none();
        let tests = TESTS.iter().filter(move |(name, _)| is_embedded || !EMBEDDED.contains(name));
        tests.map(move |(name, run)| {
            test(format!("{name} [{store}]"), move || async move { run(Fixture::new(store)?).await })
        })
    };
    let in_go = stores.iter().copied().filter(|store| Unit::of(store).go_name.is_some());
    in_go.flat_map(on_one).chain(expiry::tests(stores)).collect()
}

/// The names of the tests, without their stores.
pub fn names() -> impl Iterator<Item = &'static str> {
    TESTS.iter().map(|(name, _)| *name)
}
