//! Tests that the redb store survives crashes, power loss and disk failures.
//!
//! `KVDB_SEED` repeats a seed that was printed; `KVDB_CRASH_ROUNDS` sets the number of kills: 6 in the gate, and up to
//! 60 in the soak.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
// What a run proved is in its numbers.
#![allow(clippy::print_stdout)]

mod disk;
mod faults;
mod full_disk;
mod history;
mod kill;
mod model;
mod owners;
mod power_loss;
mod progress;
mod transfers;
mod work;

use std::process::ExitCode;

use kvdb_tests::seed;
use libtest_mimic::{Arguments, Failed, Trial};

fn main() -> ExitCode {
    if let Some(child) = kill::child().or_else(transfers::child).or_else(full_disk::child).or_else(owners::child) {
        return child;
    }
    let seed = seed();
    println!("crash seed: KVDB_SEED={seed}");
    let without_redb = !kvdb_tests::stores().plain.iter().any(|store| store.name() == kvdb_redb::FACTORY.name);
    let test = |name: &str, run: fn(u64) -> Result<(), Failed>| {
        Trial::test(name, move || run(seed)).with_ignored_flag(without_redb)
    };
    let on_full_disk = |what: &str, case: &'static str| {
        Trial::test(format!("failing disk: a store on a full disk {what} [redb]"), move || full_disk::run(case))
            .with_ignored_flag(without_redb || !full_disk::is_possible())
    };
    let tests = vec![
        test("kill -9 loses no acknowledged write and leaves no partial one [redb]", kill::rounds),
        test("kill -9 leaves no partial transaction, and transactions stay serializable [redb]", transfers::rounds),
        test("kill -9 of the owner of a shared file loses no write and admits no second holder [redb]", owners::rounds),
        test("power loss at 512 B sectors loses no acknowledged write [redb]", |seed| power_loss::rounds(seed, 512)),
        test("power loss at 4 KiB sectors loses no acknowledged write [redb]", |seed| power_loss::rounds(seed, 4096)),
        test("power loss at any sync of the journal leaves a file that opens [redb]", power_loss::at_every_sync),
        test("power loss while the file shrinks loses nothing [redb]", power_loss::while_shrinking),
        test("failing disk: a failed write or fsync poisons the store and never acknowledges [redb]", faults::rounds),
        test("failing disk: a fault at any operation of a commit leaves a file that opens [redb]", |_| {
            faults::at_every_operation()
        }),
        test("failing disk: a disk error ends every run_until [redb]", |_| faults::ends_recipes()),
        on_full_disk("refuses writes, and takes deletions and compaction", "large_values"),
        on_full_disk("refuses writes in time with durability=none", "unsynced"),
        on_full_disk("takes a large deletion, or refuses it alone", "many_keys"),
        on_full_disk("does not lose its reserve to a program that keeps writing", "greedy_neighbour"),
    ];
    libtest_mimic::run(&Arguments::from_args(), tests).exit_code()
}

/// Returns how often a test kills its process.
fn kills(in_the_soak: u64) -> u64 {
    let default = if kvdb_tests::is_soak() { in_the_soak } else { 6 };
    std::env::var("KVDB_CRASH_ROUNDS").map_or(default, |rounds| rounds.parse().unwrap())
}
