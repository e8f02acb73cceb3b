//! Tests the engine under seeded faults. Use `./test sim FIRST COUNT` to run a different range of seeds.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use kvdb_sim::Profile;

use crate::run::run;

/// The default run has the seeds below this number: two for each kind of store.
const COUNT: u64 = 12;

fn profile_of(seed: u64) -> Profile {
    use Profile::{Consul, Etcd, File, Memory, Postgres, Redis, ZooKeeper};
    // The engine treats memory and a file alike, so they share one turn.
    let local = if seed.is_multiple_of(12) { Memory } else { File };
    [local, Redis, Etcd, Consul, ZooKeeper, Postgres][usize::try_from(seed % 6).unwrap()]
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|number| number.parse().unwrap_or_else(|_| panic!("{name} is no number")))
}

#[test]
fn the_engine_keeps_its_promises_under_seeded_faults_and_works_again_afterwards() {
    let first = variable("KVDB_SEED");
    let count = variable("KVDB_SEEDS").unwrap_or(if first.is_some() { 1 } else { COUNT });
    let (next, failures) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|n| *n < count);
                for seed in seeds.map(|n| first.unwrap_or(0) + n) {
                    let failure = run(profile_of(seed), seed).err().map(|story| (seed, story));
                    failures.lock().unwrap().extend(failure);
                }
            });
        }
    });
    let mut failures = failures.into_inner().unwrap();
    failures.sort();
    let line = |(seed, story): &(u64, String)| {
        format!("./test sim {seed}  # {:?}: {}\n", profile_of(*seed), story.lines().next().unwrap())
    };
    let list: String = failures.iter().map(line).collect();
    assert!(
        failures.is_empty(),
        "{} of {count} seeds failed:\n{list}\nThe first one: {}",
        failures.len(),
        failures[0].1
    );
}

#[test]
fn the_same_seed_gives_the_same_run_and_another_seed_does_not() {
    for seed in 0..variable("KVDB_SEEDS").map_or(1, |count| count.div_ceil(100).max(6)) {
        let [one, again, other] =
            [seed, seed, seed + 1].map(|n| run(profile_of(seed), n).unwrap_or_else(|story| story));
        let difference = one.lines().zip(again.lines()).find(|(one, again)| one != again);
        assert_eq!(difference, None, "seed {seed}");
        assert_ne!(one.split_once('\n').unwrap().1, other.split_once('\n').unwrap().1);
    }
}
