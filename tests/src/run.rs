//! The settings of a test run, which the test programs share.

use tokio::runtime::Runtime;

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
