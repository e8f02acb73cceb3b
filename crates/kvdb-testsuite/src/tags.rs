//! The tags with which a test tells kvdb's own repository when and where to run it.
//!
//! [`Test`] can't get another field, because other crates may build it with a struct literal. The `tests!` macro therefore
//! registers each test's tags separately.

use crate::Test;

/// A property of a test that restricts its runs or its stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Tag {
    /// A stall of the machine can fail the test. Only the soak's timing phase runs it on the real clock. Other runs include
    /// it only on the simulator, with a paused clock.
    Timing,
    /// The test is in every run, but also checks a short deadline in the soak. It calls `engine::checks_timing`.
    TimingInSoak,
    /// The test floods its store, or waits long for it. Outside the soak, it runs only on memory. In the
    /// fault tests, this tag only selects the soak's `load` phase.
    Heavy,
    /// The test is about the engine's own logic, so only the soak runs it on servers.
    EngineLogic,
    /// The test blocks a thread while the store must reply. With paused time, one thread would run both.
    NeedsThreads,
    /// The test would take seconds of CPU time in each of the simulator's profiles, and every real store runs it.
    NotSimulated,
    /// The test checks a bound of the engine with many writes, so the stores in this process are enough.
    NotOnServers,
    /// The test doesn't run under a wrapper. Either it is slow and tests only the store, or it calls the backend directly.
    NotWrapped,
    /// The test relies on the records of kvdb's own lock layout.
    KvdbLayout,
    /// The test deletes only a lock's queue, whereas a lock in the portworx layout also has the Go library's key.
    NotPortworxLayout,
    /// The test uses keys that no znode can have, so it doesn't run in ZooKeeper's plain layout.
    UnusualKeys,
    /// The test assumes that a parent is not a key, or can be deleted before its children. Neither holds in ZooKeeper's plain
    /// layout.
    ImplicitParents,
}

/// The registered tags of one test.
#[derive(Debug)]
pub struct Tagged {
    /// The test's [`name`](Test::name).
    pub name: &'static str,
    /// Its tags.
    pub tags: &'static [Tag],
}

kvdb_core::inventory::collect!(Tagged);

impl Tag {
    /// Returns whether a test has this tag.
    #[must_use]
    pub fn is_on(self, test: &Test) -> bool {
        self.is_on_name(test.name)
    }

    /// Returns whether the test with exactly this name has this tag.
    #[must_use]
    pub fn is_on_name(self, name: &str) -> bool {
        kvdb_core::inventory::iter::<Tagged>
            .into_iter()
            .any(|tagged| tagged.name == name && tagged.tags.contains(&self))
    }
}
