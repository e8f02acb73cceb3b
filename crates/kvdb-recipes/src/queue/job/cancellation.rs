//! How a worker learns that its job was cancelled (contract 13.44).
//!
//! A watch would make each worker receive the claims of all others, so a worker reads `tries/ID` instead, for as long as it waits
//! for the job's loss. All jobs of a queue read at the same moments, so that their gets share requests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvdb_core::for_recipes::sleep;
use kvdb_core::{KvPair, KvdbExt as _, Result};
use tokio::time::Instant;

use super::Job;
use crate::queue::layout::{Directory, Layout, Tombstone};
use crate::queue::outcome::Outcome;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A job that ends this soon after its claim is never checked.
const FIRST_CHECK: Duration = Duration::from_secs(1);

impl Job {
    /// Returns whether the job was [cancelled](crate::Queue::cancel_running), as far as this worker knows.
    ///
    /// The worker learns of it while you await [`lost`](Self::lost), or when it tries to end the job.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Acquire)
    }

    pub(super) async fn until_cancelled(&self) {
        let mut last = *self.confirmed.lock();
        while !self.is_cancelled() {
            let first = self.queue.shared.created;
            let checks = (last + FIRST_CHECK - first).as_millis().div_ceil(CHECK_INTERVAL.as_millis());
            let next = first + CHECK_INTERVAL * checks.try_into().unwrap_or(u32::MAX);
            sleep(next.saturating_duration_since(Instant::now())).await;
            // Boxed, because most jobs end before their first check.
            Box::pin(self.check_for_cancellation()).await;
            last = Instant::now();
        }
    }

    /// Finds out whether the job was cancelled. If the store is unreachable, the lease reports the job's loss in time.
    pub(in crate::queue) async fn check_for_cancellation(&self) {
        if !self.has_ended() && self.valid_until().is_some() {
            let _ = self.read_tries().await;
        }
    }

    /// Reads `tries/ID`. If it is this attempt's tombstone, ends the attempt.
    pub(super) async fn read_tries(&self) -> Result<Option<KvPair>> {
        let layout = self.queue.layout();
        let id = &self.claimed.id;
        let sent = Instant::now();
        let Some(tries) = self.queue.kv.get(&layout.key(Directory::Tries, id)).await? else { return Ok(None) };
        if tries.modified_index == self.fence.token() {
            *self.confirmed.lock() = sent;
        } else if let Some(tombstone) = Tombstone::read(&tries).filter(|it| it.token == self.fence.token()) {
            self.is_cancelled.store(true, Ordering::Release);
            self.note_end(Outcome::Cancelled);
            let deletion = Layout::write(layout.delete_tombstone(id, &tombstone));
            let queue = self.queue.clone();
            // If this fails, the tombstone expires.
            self.queue.kv.engine().runtime().spawn(async move { queue.commit(deletion).await });
        }
        Ok(Some(tries))
    }

    /// Returns whether a cancellation would have left a tombstone that is still there. Call this after the read that found none.
    pub(super) fn would_see_tombstone(&self) -> bool {
        // Half of its time allows for clocks that differ.
        !self.is_cancelled() && self.confirmed.lock().elapsed() < Tombstone::KEPT_FOR / 2
    }
}
