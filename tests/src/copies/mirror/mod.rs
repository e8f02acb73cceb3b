//! Registers the mirror tests for each store and each pair of stores.

mod each_store;
mod faults;
mod kill;
pub(super) mod ownership;
mod pairs;
pub(super) mod writers;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use kvdb::prelude::*;
use kvdb_testsuite::{Fixture, Proof, Store};
use libtest_mimic::Trial;

use crate::harness::run::test;
use crate::harness::tags::{Tag, Tagged as _};
use crate::stores::Unit;

/// Returns the tests of pairs of these stores, and of single ones. A mirror watches one side and writes to the other.
/// So each store is tested as each side once, with memory and with itself.
#[must_use]
pub fn tests(stores: &[Arc<dyn Store>]) -> Vec<Trial> {
    let mut tests = Vec::new();
    for from in stores {
        let is_tested = |to: &&Arc<dyn Store>| from.name() == to.name() || from.name() == "mem" || to.name() == "mem";
        for to in stores.iter().filter(is_tested) {
            let between = |name: &str| format!("mirror: {name} [{} to {}]", from.label(), to.label());
            let mut add = |name: &str, tags, run: Run| {
                let (from, to) = (Arc::clone(from), Arc::clone(to));
                tests.push(test(between(name), move || run(Side::of(from), Side::of(to))).tagged(tags));
            };
            add("both sides end equal under writes", &[], |from, to| Box::pin(pairs::under_writes(from, to)));
            add("dropped anywhere it goes on from there", &[Tag::Heavy, Tag::EngineLogic], |from, to| {
                Box::pin(pairs::dropped(from, to))
            });
        }
        let on = |name: &str| format!("mirror: {name} [{}]", from.label());
        let mut add = |name: &str, tags, run: Run| {
            let store = Arc::clone(from);
            tests.push(test(on(name), move || run(Side::of(Arc::clone(&store)), Side::of(store))).tagged(tags));
        };
        add("only differences are written, extra keys go, reserved ones stay", &[], |a, b| {
            Box::pin(each_store::differences(a, b))
        });
        if !Unit::of(from.name()).stands_for_its_kind() {
            continue;
        }
        let mut add = |name: &str, run: Run| add(name, &[Tag::EngineLogic], run);
        add("a prefix is a directory, and nothing beside it is touched", |a, b| Box::pin(each_store::prefix(a, b)));
        add("leased keys can become permanent, and go with the source's", |a, b| Box::pin(each_store::leased(a, b)));
        add("a transaction is one commit", |a, b| Box::pin(each_store::transactions(a, b)));
        add("a mirror to its own keys is refused, to other keys it is not", |a, b| {
            Box::pin(each_store::same_store(a, b))
        });
        add("of two mirrors to one target the second is refused", |a, b| Box::pin(each_store::two(a, b)));
        add("a mirror from another source compares all keys", |a, b| Box::pin(each_store::other_source(a, b)));
        add("what others wrote to the target is lost only if that is allowed", |a, b| {
            Box::pin(each_store::refuse_loss(a, b))
        });
        add("if the history is gone, all keys are compared again", |a, b| Box::pin(each_store::compacted(a, b)));
        add("writes whose replies are lost are not done by halves or twice", |a, b| {
            Box::pin(faults::lost_replies(a, b))
        });
        add("a position that others changed is not used", |a, b| Box::pin(faults::position_changed(a, b)));
        add("a lost lock is noticed with the next write", |a, b| Box::pin(faults::lock_taken(a, b)));
        add("a write that arrives late writes nothing", |a, b| Box::pin(faults::late(a, b)));
        add("a mirror that lost its lock writes nothing more", |a, b| Box::pin(faults::stale(a, b)));
    }
    let has = |name: &str| stores.iter().any(|store| store.name().starts_with(name));
    if has("etcd") && has("redb") {
        let killed = test("mirror: killed at any moment it goes on from there [etcdv3 to redb]", kill::rounds);
        tests.push(killed.tagged(&[Tag::Timing]));
    }
    tests
}

type Run = fn(Side, Side) -> Pin<Box<dyn Future<Output = Proof>>>;

/// One side of a mirror.
struct Side {
    store: Arc<dyn Store>,
}

impl Side {
    const fn of(store: Arc<dyn Store>) -> Self {
        Self { store }
    }

    /// Opens a fixture, and a domain in it that nothing else uses.
    async fn open(&self) -> kvdb::Result<There> {
        self.at(self.store.fixture().await?)
    }

    /// Does the same in a store that nothing else uses.
    async fn open_own(&self) -> kvdb::Result<There> {
        self.at(self.store.exclusive_fixture().await?)
    }

    fn at(&self, fixture: Box<dyn Fixture>) -> kvdb::Result<There> {
        Ok(There { store: Arc::clone(&self.store), fixture, domain: format!("test-{:016x}", rand::random::<u64>()) })
    }
}

/// A domain in a fixture.
struct There {
    store: Arc<dyn Store>,
    fixture: Box<dyn Fixture>,
    domain: String,
}

impl There {
    async fn handle(&self) -> kvdb::Result<Handle> {
        self.handle_in(&self.domain).await
    }

    async fn handle_in(&self, domain: &str) -> kvdb::Result<Handle> {
        let backend = self.fixture.connect(&Options::new()).await?;
        kvdb_test_helpers::open_handle(self.store.name(), backend, domain, &Options::new())
    }

    /// Opens a handle whose calls have faults.
    async fn faulty(
        &self,
        plan: impl FnMut(&kvdb_testsuite::decorate::Call) -> kvdb_testsuite::decorate::Fault + Send + 'static,
    ) -> kvdb::Result<Handle> {
        let backend = self.fixture.connect(&Options::new()).await?;
        let faulty = kvdb_testsuite::decorate::Faulty::new(backend, plan);
        kvdb_test_helpers::open_handle(self.store.name(), Arc::new(faulty), &self.domain, &Options::new())
    }
}

/// Returns the names and values of all keys.
async fn content(kv: &Handle) -> kvdb::Result<Vec<(String, Bytes)>> {
    Ok(kv.list("").await?.into_iter().map(|pair| (pair.key, pair.value)).collect())
}
