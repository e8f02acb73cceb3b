//! The settings of a test run, which the test programs share.

use std::time::Duration;

use kvdb_testsuite::Proof;
use libtest_mimic::{Failed, Trial};
use tokio::runtime::Runtime;

/// A test that takes longer than this hangs. Its own waits have shorter limits.
const LIMIT: Duration = Duration::from_secs(600);

/// Returns `KVDB_SEED`, or else a new seed.
#[must_use]
pub fn seed() -> u64 {
    std::env::var("KVDB_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("KVDB_SEED is a number"))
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
