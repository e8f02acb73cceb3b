//! Logs a member's shard changes. One event can affect a thousand shards, so changes are batched and failures are rate-limited.

use std::time::Duration;

use kvdb_core::for_recipes::sleep;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::supervisor::Failure;

const FLUSH_DELAY: Duration = Duration::from_millis(500);
const FAILURE_WINDOW: Duration = Duration::from_secs(10);
const FAILURES_PER_WINDOW: u32 = 3;

pub(super) struct ShardLog<'a> {
    set: &'a str,
    moves: Mutex<Moves>,
    has_moves: Notify,
    failures: Mutex<Failures>,
}

/// The shards that have moved since the last flush.
#[derive(Default)]
pub(super) struct Moves {
    pub(super) acquired: Vec<u32>,
    pub(super) released: Vec<u32>,
    pub(super) lost: Vec<u32>,
}

#[derive(Default)]
struct Failures {
    window_began: Option<Instant>,
    count: u32,
}

impl<'a> ShardLog<'a> {
    pub(super) fn new(set: &'a str) -> Self {
        Self { set, moves: Mutex::default(), has_moves: Notify::new(), failures: Mutex::default() }
    }

    pub(super) fn note(&self, change: impl FnOnce(&mut Moves)) {
        change(&mut self.moves.lock());
        self.has_moves.notify_one();
    }

    pub(super) fn failed(&self, shard: u32, error: &Failure) {
        let mut failures = self.failures.lock();
        let mut suppressed = None;
        if failures.window_began.is_none_or(|began| began.elapsed() >= FAILURE_WINDOW) {
            suppressed = failures.count.checked_sub(FAILURES_PER_WINDOW);
            *failures = Failures { window_began: Some(Instant::now()), count: 0 };
        }
        failures.count += 1;
        if failures.count <= FAILURES_PER_WINDOW {
            tracing::warn!(
                event = "work_failed",
                set = self.set,
                shard,
                suppressed,
                error = &**error,
                "the work of a shard has failed"
            );
        }
    }

    pub(super) async fn keep_flushing(&self) -> ! {
        loop {
            self.has_moves.notified().await;
            sleep(FLUSH_DELAY).await;
            self.flush();
        }
    }

    fn flush(&self) {
        let Moves { acquired, released, lost } = std::mem::take(&mut *self.moves.lock());
        let set = self.set;
        if !lost.is_empty() {
            tracing::warn!(
                event = "shards_lost",
                set,
                count = lost.len(),
                shards = ranges(&lost),
                "this process lost shards"
            );
        }
        for (event, moved) in [("shards_acquired", acquired), ("shards_released", released)] {
            if !moved.is_empty() {
                tracing::info!(event, set, count = moved.len(), shards = ranges(&moved), "shards have moved");
            }
        }
    }
}

impl Drop for ShardLog<'_> {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Formats numbers as `0-3,7`.
fn ranges(shards: &[u32]) -> String {
    let mut shards = shards.to_vec();
    shards.sort_unstable();
    let range = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        one => one.iter().map(u32::to_string).collect(),
    };
    Vec::from_iter(shards.chunk_by(|one, next| one + 1 == *next).map(range)).join(",")
}
