//! Tests locks on real servers: handovers between two processes, killed or partitioned holders, and killed queue
//! workers. It also tests paused leaders on every store. All but the handover test use very short TTLs and run only in
//! the soak.
//!
//! `KVDB_TEST_STORES` narrows the stores, `KVDB_SEED` repeats a seed that was printed.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
// What a run proved is in its numbers.
#![allow(clippy::print_stdout)]

mod child;
mod election;
mod expired;
mod handover;
mod killed;
mod queue;

use std::process::ExitCode;

use std::time::Duration;

use kvdb::prelude::*;
use kvdb_tests::stores::network;
use kvdb_tests::{Phase, is_soak, runtime, seed};
use libtest_mimic::{Arguments, Failed, Trial};

fn main() -> ExitCode {
    if let Some(code) = child::run() {
        return code;
    }
    let seed = seed();
    println!("locks seed: KVDB_SEED={seed}");
    let checks_timing = is_soak() && Phase::Timing.is_selected();
    let mut tests = Vec::new();
    let stores = kvdb_tests::stores().plain;
    for name in network::names().filter(|name| stores.iter().any(|store| store.name() == *name)) {
        let mut test = |what: &str, run: fn(&'static str, u64) -> Result<(), Failed>| {
            tests.push(Trial::test(format!("{what} [{name}]"), move || run(name, seed)));
        };
        if Phase::Load.is_selected() {
            test("8.1 8.6 two processes pass a lock on and never hold it at once", handover::passed_on);
        }
        if !checks_timing {
            continue;
        }
        test("8.2 a lock whose holder's process is killed goes to the next one in time", killed::rounds);
        test("8.1 8.2 8.5 8.6 a disconnected holder detects the loss before another one holds it", expired::rounds);
        // That test reads every write from a watch.
        if stores
            .iter()
            .any(|store| store.name() == name && store.capabilities().contains(kvdb::Capabilities::ORDERED_UPDATES))
        {
            test("13.16 jobs of killed workers come again, and each job is done once", queue::killed_workers);
        }
    }
    for store in stores.into_iter().filter(|_| checks_timing) {
        let what =
            format!("13.13 a leader that is paused past its TTL cannot write after the next one [{}]", store.name());
        tests.push(Trial::test(what, move || election::paused(&store)));
    }
    libtest_mimic::run(&Arguments::from_args(), kvdb_tests::ignore_without_server(tests)).exit_code()
}

/// The time within which contract 8.2 passes on the lock of a dead holder.
fn failover(store: &str, kv: &kvdb::Handle, ttl: Duration) -> Duration {
    let lock_delay = if network::servers(store).has_lock_delay { ttl + Duration::from_secs(1) } else { Duration::ZERO };
    ttl + kv.limits().ttl_slack + lock_delay
}
