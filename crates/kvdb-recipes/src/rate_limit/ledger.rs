//! Reads and writes the key of a rate limit. Its value is JSON with three numbers of microseconds: the Unix times `at`, when it was
//! written, and `next`, the next free time, and the writer's `interval` between permits.
//!
//! If `at` lies in a reader's future, the writer's clock is ahead, and the reader adds the difference to its own clock from then
//! on. All active replicas therefore agree on the time, and none waits for a wrong clock. A handle that has just begun instead
//! rewrites such a key in its own time, so that the error disappears with the clock that has caused it.

use std::time::{Duration, UNIX_EPOCH};

use kvdb_core::for_recipes::{microseconds, to_json, with};
use kvdb_core::{CallOptions, Error, ErrorKind, Handle, KvPair, Kvdb as _, KvdbExt as _, Result, Revision, Txn, txn};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::pace::Pace;

/// A clock that differs by more than this is wrong, rather than inexact.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    at: u64,
    next: u64,
    interval: u64,
}

/// What a handle knows about the key. Its times are Unix times by [`Ledger::now`].
pub(super) struct Ledger {
    key: String,
    pace: Pace,
    /// How far the other replicas' clocks are ahead.
    offset: Duration,
    at: Duration,
    pub(super) next: Duration,
    revision: Revision,
    /// When the key was last read or written.
    pub(super) seen: Option<Instant>,
    /// Whether the key must be written even if no turn is reserved.
    pub(super) has_wrong_time: bool,
}

impl Ledger {
    pub(super) const fn new(key: String, pace: Pace) -> Self {
        let zero = Duration::ZERO;
        Self {
            key,
            pace,
            offset: zero,
            at: zero,
            next: zero,
            revision: Revision::ZERO,
            seen: None,
            has_wrong_time: false,
        }
    }

    /// Returns the time, which is never before the last write.
    pub(super) fn now(&mut self, kv: &Handle) -> Duration {
        let own = kv.now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.offset = self.offset.max(self.at.saturating_sub(own));
        own + self.offset
    }

    /// Returns how long after the last write the next free time is.
    pub(super) const fn lead(&self) -> Duration {
        self.next.saturating_sub(self.at)
    }

    pub(super) async fn read(&mut self, kv: &Handle) -> Result<()> {
        let pair = kv.get(&self.key).await?;
        self.learn(kv, pair.as_ref())
    }

    /// Moves the next free time, and returns `true`. If another replica was faster, learns its time and returns `false`.
    pub(super) async fn write(&mut self, kv: &Handle, at: Duration, next: Duration) -> Result<bool> {
        let stored = Stored {
            at: microseconds(at),
            next: microseconds(next).saturating_add(1),
            interval: microseconds(self.pace.interval()),
        };
        // A queue that has filled the store needs permits to drain.
        let write = with!(
            Txn::default(),
            when = vec![txn::modified(&self.key).eq(self.revision)],
            then = vec![txn::put(&self.key, to_json(&stored)?)],
            otherwise = vec![txn::get(&self.key)],
            allow_when_full = true
        );
        let reply = kv.txn_opts(write, CallOptions::default()).await?;
        let pair = reply.results.first().and_then(|result| result.pair());
        if !reply.succeeded {
            return self.learn(kv, pair).map(|()| false);
        }
        self.at = at;
        self.next = next;
        self.revision = pair.map_or(reply.revision, |pair| pair.modified_index);
        self.seen = Some(Instant::now());
        self.has_wrong_time = false;
        Ok(true)
    }

    fn learn(&mut self, kv: &Handle, pair: Option<&KvPair>) -> Result<()> {
        let stored: Stored = pair.map(KvPair::json).transpose().map_err(|_| self.not_a_limit())?.unwrap_or_default();
        let at = Duration::from_micros(stored.at);
        let mut next = Duration::from_micros(stored.next);
        // After the rate was raised, the new interval follows the last turn. No turn lies beyond the horizon, even after a burst.
        if stored.interval > microseconds(self.pace.interval()) {
            let last_turn = next.saturating_sub(Duration::from_micros(stored.interval));
            next = last_turn.saturating_add(self.pace.interval()).min(at.saturating_add(self.pace.longest_lead()));
        }
        if at + CLOCK_TOLERANCE < self.at {
            self.offset = Duration::ZERO;
            self.at = Duration::ZERO;
        }
        let ahead = at.saturating_sub(self.now(kv));
        self.has_wrong_time = self.seen.is_none() && ahead > CLOCK_TOLERANCE;
        let correction = if self.has_wrong_time { ahead } else { Duration::ZERO };
        self.at = at.saturating_sub(correction);
        self.next = next.saturating_sub(correction);
        self.now(kv);
        self.revision = pair.map_or(Revision::ZERO, |pair| pair.modified_index);
        self.seen = Some(Instant::now());
        Ok(())
    }

    fn not_a_limit(&self) -> Error {
        let message = "this key doesn't hold a rate limit; delete it, or give the limit another name";
        Error::new(ErrorKind::Serialization, message).with_key(self.key.as_str())
    }
}
