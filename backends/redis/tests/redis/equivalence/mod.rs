//! Checks that the current script returns the same results and stores the same data as the script from 0.1.7.
//!
//! Each call goes to three stores on one server. The released script serves the first, the current code serves the
//! second, and they alternate on the third. The test controls the clock, so even the revisions must be equal.

mod calls;
mod released;

use std::collections::BTreeSet;

use kvdb_core::NativeTxn;
use kvdb_core::backend::check_txn;
use redis::Value;

use self::calls::{Call, Generator};
use super::clocks::{Clocked, START, with_test_clock};
use super::*;

const CALLS_PER_SEED: usize = 300;
const RECOVERY_DELAY: Duration = Duration::from_secs(2);
/// The bound of the history. The calls at the size limits exceed it.
const HISTORY_BYTES: &str = "1048576";
/// The bound that a backend records for a server without a memory limit.
const HISTORY_SHARE: &str = "16777216";
/// A new epoch keeps this name, so that the backends do not connect again.
const EPOCH: &str = "epoch";

/// The prefixes of the three stores.
const RELEASED: &str = "released:";
const PRESENT: &str = "present:";
const SHARED: &str = "shared:";

fn seeds() -> std::ops::Range<u64> {
    let first = std::env::var("KVDB_SEED").map_or(1, |seed| seed.parse().expect("KVDB_SEED is a number"));
    first..first + if std::env::var_os("KVDB_TEST_SOAK").is_some() { 40 } else { 6 }
}

/// Joins the files of the present script.
fn present_script() -> String {
    let read = |path: &str| std::fs::read_to_string(format!("src/{path}")).unwrap();
    let files = read("script.rs");
    files.split("include_str!(\"").skip(1).map(|rest| read(rest.split_once('"').unwrap().0)).collect()
}

fn keys(prefix: &str) -> Vec<String> {
    PARTS.iter().map(|name| format!("{prefix}{{store}}:{name}")).collect()
}

/// The server with the three stores.
struct Stores {
    clocked: Clocked,
    connection: redis::Connection,
    /// The hashes of the scripts.
    released: String,
    present: String,
    /// The statuses of the released script's replies so far.
    statuses: BTreeSet<String>,
}

impl Stores {
    fn start(released_script: &str) -> Self {
        let clocked = Clocked::of(Server::start(&["enable-debug-command yes"]));
        let mut connection = clocked.server.connection();
        let mut load = |script: &str| {
            let script = format!("#!lua\n{}", with_test_clock(script));
            redis::cmd("SCRIPT").arg("LOAD").arg(script).query(&mut connection).unwrap()
        };
        let released = load(released_script);
        let present = load(&present_script());
        Self { clocked, connection, released, present, statuses: BTreeSet::new() }
    }

    /// Runs calls on empty stores, and returns the first difference as an error.
    async fn compare(&mut self, mut next_call: impl FnMut(u64) -> Option<Call>) -> Result<(), String> {
        self.clocked.server.run("FLUSHALL");
        self.set_clock(START * 1_000_000);
        for prefix in [RELEASED, PRESENT, SHARED] {
            self.send(prefix, prefix == PRESENT, "", &self.new_epoch());
        }
        let present = self.backend(PRESENT).await;
        let shared = self.backend(SHARED).await;
        let mut revision = 0;
        let mut number = 0;
        while let Some(call) = next_call(revision) {
            number += 1;
            let words = match &call {
                Call::Clock(microseconds) => {
                    self.set_clock(*microseconds);
                    continue;
                }
                // The backend refuses it without a request.
                Call::Txn(txn) if check_txn(txn, &present.limits()).is_err() => continue,
                Call::Txn(txn) => released::words(txn),
                Call::NewEpoch => self.new_epoch(),
                Call::Command(words) => words.clone(),
            };
            let expected = self.send(RELEASED, false, EPOCH, &words);
            revision = expected.revision;
            self.statuses.insert(expected.status.clone());
            for (prefix, backend, is_present) in [(PRESENT, &present, true), (SHARED, &shared, number % 2 == 0)] {
                let checked = match &call {
                    Call::Txn(txn) if is_present => expected.check_txn(txn, &backend.native_txn(txn).await),
                    _ => expected.check(&self.send(prefix, is_present, EPOCH, &words)),
                };
                checked.and_then(|()| self.check_data(prefix)).map_err(|difference| {
                    format!("call {number} on `{prefix}`: {difference:.2000}\n{:.2000}", format!("{call:?}"))
                })?;
            }
        }
        Ok(())
    }

    async fn compare_seed(&mut self, seed: u64) -> Result<(), String> {
        let mut generator = Generator::new(seed);
        let mut left = 0..CALLS_PER_SEED;
        let compared = self.compare(|revision| left.next().map(|_| generator.call(revision))).await;
        compared.map_err(|difference| format!("KVDB_SEED={seed}, {difference}"))
    }

    async fn backend(&self, prefix: &str) -> RedisBackend {
        let backend = open(&self.clocked.endpoint, &delayed(RECOVERY_DELAY).set("prefix", prefix)).await.unwrap();
        // Connecting can trim the history, so it must happen while the store is empty.
        read(&backend, "a").await.unwrap();
        backend
    }

    fn new_epoch(&self) -> Vec<Vec<u8>> {
        let server = self.clocked.server.info("run_id");
        ["open", HISTORY_BYTES, HISTORY_SHARE, &server, EPOCH, "marker"].map(Vec::from).into()
    }

    fn set_clock(&mut self, microseconds: u64) {
        let time = [("seconds", microseconds / 1_000_000), ("microseconds", microseconds % 1_000_000)];
        redis::cmd("MSET").arg(&time).exec(&mut self.connection).unwrap();
    }

    /// Sends a command with its arguments to one of the scripts. Like the backend, it repeats the command while leases are due.
    fn send(&mut self, prefix: &str, is_present: bool, epoch: &str, words: &[Vec<u8>]) -> released::Reply {
        let mut command = redis::cmd("EVALSHA");
        command.arg(if is_present { &self.present } else { &self.released }).arg(PARTS.len()).arg(keys(prefix));
        command.arg(&words[0]).arg(epoch).arg(0).arg(RECOVERY_DELAY.as_millis()).arg(&words[1..]);
        loop {
            let (status, revision, values) = command.query(&mut self.connection).unwrap();
            if status != "again" {
                return released::Reply { status, revision, values };
            }
            self.statuses.insert(status);
        }
    }

    /// Checks that each Redis key of a store has the same content as in the released script's store.
    fn check_data(&mut self, prefix: &str) -> Result<(), String> {
        let mut digests = |prefix| -> Vec<String> {
            redis::cmd("DEBUG").arg("DIGEST-VALUE").arg(keys(prefix)).query(&mut self.connection).unwrap()
        };
        let expected = digests(RELEASED);
        match digests(prefix).iter().zip(&expected).position(|(found, expected)| found != expected) {
            Some(index) => Err(format!("the content of `{}` differs", PARTS[index])),
            None => Ok(()),
        }
    }

    #[track_caller]
    fn assert_has_seen(&self, statuses: &[&str]) {
        for status in statuses {
            assert!(self.statuses.contains(*status), "no call had the status `{status}`");
        }
    }
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn random_calls_have_the_results_and_the_effects_of_the_release() {
    let mut stores = Stores::start(released::SCRIPT);
    for seed in seeds() {
        stores.compare_seed(seed).await.unwrap_or_else(|difference| panic!("{difference}"));
    }
    stores.assert_has_seen(&["ok", "no lease", "not found", "twice", "recovering"]);
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn calls_at_the_size_limits_have_the_results_and_the_effects_of_the_release() {
    let mut stores = Stores::start(released::SCRIPT);
    let mut calls = calls::at_the_limits().into_iter();
    stores.compare(|_| calls.next()).await.unwrap_or_else(|difference| panic!("{difference}"));
    stores.assert_has_seen(&["ok", "again", "lease keys", "lease bytes", "range keys", "call bytes"]);
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn the_comparison_finds_seeded_bugs() {
    let bugs = [
        // Only a reply shows this bug.
        ("return { old and 1 or 0,", "return { 1,", "the reply"),
        // Only the stored data shows these.
        ("call('ZREM', ATTACHED, from .. key)", "", "`attached`"),
        ("for index = #changes, 1, -1 do", "for index = #changes, 2, -1 do", "the content"),
    ];
    let script = released::SCRIPT;
    for (correct, wrong, symptom) in bugs {
        assert!(script.contains(correct), "{correct}");
        let difference = Stores::start(&script.replace(correct, wrong)).compare_seed(1).await.expect_err(correct);
        assert!(difference.contains(symptom), "{difference}");
    }
}
