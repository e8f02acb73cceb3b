//! Tests that results stay linearizable while servers and connections fail and many clients use keys, watches and
//! locks. The gate runs one scenario for each server, and the soak runs all of them.
//!
//! `KVDB_TEST_STORES` narrows the stores, `KVDB_SEED` repeats a seed that was printed, and `KVDB_FAULTS=long` makes the
//! runs on servers as long as a release wants them: 50,000 calls and more, 20 kills and 10 pauses instead of 6,000, 4
//! and 2. `KVDB_TEST_PHASE` selects the scenarios of one phase of the soak.
// What a run proved is in its numbers.
#![allow(clippy::print_stdout)]

use std::process::ExitCode;

use kvdb_tests::Phase;
use kvdb_tests::harness::tags::{Tag, Tagged as _};
use libtest_mimic::{Arguments, Trial};

/// A scenario either floods its store or has a short deadline.
fn phase_of(test: &Trial) -> Phase {
    if test.has(Tag::Heavy) { Phase::Load } else { Phase::Timing }
}

fn main() -> ExitCode {
    let seed = kvdb_tests::seed();
    println!("faults seed: KVDB_SEED={seed}");
    let mut tests = Vec::new();
    for unit in kvdb_tests::stores().units {
        let count = if unit.servers().is_some() && !kvdb_tests::is_soak() { 1 } else { usize::MAX };
        tests.extend((unit.faults)(seed).into_iter().take(count));
    }
    tests.retain(|test| phase_of(test).is_selected());
    // Most tests wait for leases and elections. More than two at a time would only compete for the processors.
    let arguments = Arguments { test_threads: Some(2), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, kvdb_tests::ignore_without_server(tests)).exit_code()
}
