//! The settings of a test run, which the test programs share.

use std::time::Duration;

use kvdb_testsuite::Proof;
use libtest_mimic::{Failed, Trial};
use tokio::runtime::Runtime;

/// A test that takes longer than this hangs. Its own waits have shorter limits.
pub(crate) const LIMIT: Duration = Duration::from_secs(600);

/// The kinds of test run. Each one includes the cases of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// `cargo test`.
    Quick,
    /// `./test`, and `cargo test --workspace`.
    Gate,
    /// `./test soak`, which sets `KVDB_TEST_SOAK`.
    Soak,
}

impl Tier {
    /// Returns the tier of this run.
    #[must_use]
    pub fn current() -> Self {
        if std::env::var_os("KVDB_TEST_SOAK").is_some_and(|value| !value.is_empty()) {
            Self::Soak
        } else if cfg!(feature = "gate") {
            Self::Gate
        } else {
            Self::Quick
        }
    }
}

/// The phases of the soak. `./test soak` runs one after the other, so that no flood delays a test with a short deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Tests that need the real clock to meet a short deadline.
    Timing,
    /// Floods, and the tests that pass however slow the machine is.
    Load,
}

impl Phase {
    /// Whether this run has the tests of this phase. It has all tests unless `KVDB_TEST_PHASE` names a phase.
    #[must_use]
    pub fn is_selected(self) -> bool {
        match std::env::var("KVDB_TEST_PHASE").as_deref() {
            Ok("timing") => self == Self::Timing,
            Ok("load") => self == Self::Load,
            Ok(other) => panic!("KVDB_TEST_PHASE={other}: it is `timing`, `load` or not set"),
            Err(_) => true,
        }
    }
}

/// Whether this run is the soak.
#[must_use]
pub fn is_soak() -> bool {
    Tier::current() == Tier::Soak
}

/// As [`kvdb::connect`], with the long timeout of tests unless the URI has a timeout.
///
/// # Errors
/// The errors of opening the store.
pub async fn connect(uri: &str) -> kvdb::Result<kvdb::Handle> {
    kvdb::connect_with(uri, kvdb_test_helpers::with_long_timeout(kvdb::Options::new())).await
}

/// Returns `KVDB_SEED`, or else the fixed seed. `./test soak` sets a fresh one.
#[must_use]
pub fn seed() -> u64 {
    std::env::var("KVDB_SEED").map_or(1, |seed| seed.parse().expect("KVDB_SEED is a number"))
}

/// Whether `KVDB_FAULTS=long` asks for the long runs that precede a release.
#[must_use]
pub fn is_long() -> bool {
    match std::env::var("KVDB_FAULTS").as_deref() {
        Ok("long") => true,
        Ok(other) => panic!("KVDB_FAULTS={other}: it is `long` or not set"),
        Err(_) => false,
    }
}

/// Returns a runtime for one test.
#[must_use]
pub fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

/// Runs the body of a test on a runtime of its own.
pub(crate) fn block_on(body: impl Future<Output = Proof>) -> Result<(), Failed> {
    let proof = runtime().block_on(async { tokio::time::timeout(LIMIT, body).await });
    proof.map_err(|_| "the test took too long")?.map_err(|failure| failure.to_string().into())
}

/// Makes a test from an async function.
pub(crate) fn test<F: Future<Output = Proof>>(
    name: impl Into<String>,
    body: impl FnOnce() -> F + Send + 'static,
) -> Trial {
    Trial::test(name, move || block_on(body()))
}
