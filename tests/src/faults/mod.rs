//! Tests failing servers and connections. Most modules are the parts from which each store builds its fault scenarios: a
//! load, faults and checks. `main.rs` is the program that runs these scenarios, and `crash` is a separate program.
// What a run proved is in its numbers.
#![allow(clippy::print_stdout)]

mod checks;
mod client;
pub(crate) mod cluster;
pub(crate) mod holder;
pub(crate) mod load;
mod local;
mod locks;
mod outage;
pub(crate) mod quorum;
mod run;
pub mod same_outage;
pub(crate) mod scenarios;
pub mod server_replacement;
pub(crate) mod watch;
mod watchers;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvdb_testsuite::Store;
use libtest_mimic::{Failed, Trial};

use crate::harness::tags::{Tag, Tagged as _};

/// A run on a store of this process, by its seed.
type Run = fn(&Arc<dyn Store>, u64) -> Result<(), Failed>;

/// Returns the scenarios of a store in this process, where only replies can get lost.
pub(crate) fn in_process(store: Arc<dyn Store>, seed: u64) -> Vec<Trial> {
    let runs: [(&str, Run); 3] = [
        ("calls stay linearizable when replies are lost", local::lost_replies),
        ("calls stay linearizable on a store with few capabilities", local::with_few_capabilities),
        ("the checks detect applied writes that are reported as not sent", local::detects_false_reports),
    ];
    let test = |(what, run): (&str, Run)| {
        let store = Arc::clone(&store);
        Trial::test(format!("{what} [{}]", store.name()), move || run(&store, seed)).tagged(&[Tag::Heavy])
    };
    runs.map(test).into()
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
