//! How a worker learns that its job was cancelled (contract 13.44).
//!
//! A watch would make each worker receive the claims of all others, so a worker reads `tries/ID` instead, for as long as it waits
//! for the job's loss. All jobs of a queue read at the same moments, so that their gets share requests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use kvdb_core::for_recipes::sleep;
use kvdb_core::{KvPair, KvdbExt as _, Result};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Job;
use crate::queue::layout::{Directory, Layout, Tombstone};
use crate::queue::outcome::{Outcome, log_if_failed};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A job that ends this soon after its claim is never checked.
const FIRST_CHECK: Duration = Duration::from_secs(1);

/// The progress of a job's checks. The job keeps it, because a `select!` in a loop drops [`Job::lost`] more often than a read takes.
#[derive(Clone)]
pub(super) struct Checks {
    /// When the last check began.
    last: Instant,
    read: Option<Shared<BoxFuture<'static, Option<KvPair>>>>,
}

impl Checks {
    pub(super) const fn since(last: Instant) -> Self {
        Self { last, read: None }
    }
}

impl Job {
    /// Returns whether the job was [cancelled](crate::Queue::cancel_running), as far as this worker knows.
    ///
    /// The worker learns of it while you await [`lost`](Self::lost), or when it tries to end the job.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Acquire)
    }

    pub(super) async fn until_cancelled(&self) {
        loop {
            let Checks { last, read } = self.checks.lock().clone();
            if self.is_cancelled() {
                return;
            }
            let Some(read) = read else {
                let first = self.queue.shared.created;
                let count = (last + FIRST_CHECK - first).as_millis().div_ceil(CHECK_INTERVAL.as_millis());
                let next = first + CHECK_INTERVAL * count.try_into().unwrap_or(u32::MAX);
                sleep(next.saturating_duration_since(Instant::now())).await;
                self.advance_checks(last, || self.start_check());
                continue;
            };
            if let Some(tries) = read.await {
                self.note_tries(&tries, last);
            }
            self.advance_checks(last, || Checks::since(last));
        }
    }

    /// Takes the next step, unless another caller of `lost` has begun a check since `last`.
    fn advance_checks(&self, last: Instant, next: impl FnOnce() -> Checks) {
        let mut checks = self.checks.lock();
        if checks.last == last {
            *checks = next();
        }
    }

    fn start_check(&self) -> Checks {
        let spawn = || AbortOnDropHandle::new(self.queue.kv.engine().runtime().spawn(self.get_tries()));
        let read = self.may_be_cancelled().then(|| spawn().map(|reply| reply.ok()?.ok()?).boxed().shared());
        Checks { last: Instant::now(), read }
    }

    fn may_be_cancelled(&self) -> bool {
        !self.has_ended() && self.valid_until().is_some()
    }

    /// Finds out whether the job was cancelled. If the store is unreachable, the lease reports the job's loss in time.
    pub(in crate::queue) async fn check_for_cancellation(&self) {
        if self.may_be_cancelled() {
            let _ = self.read_tries().await;
        }
    }

    fn get_tries(&self) -> impl Future<Output = Result<Option<KvPair>>> + use<> {
        let kv = self.queue.kv.clone();
        let key = self.queue.layout().key(Directory::Tries, &self.claimed.id);
        async move { kv.get(&key).await }
    }

    /// Reads `tries/ID`, and learns from it whether the job was cancelled.
    pub(super) async fn read_tries(&self) -> Result<Option<KvPair>> {
        let sent = Instant::now();
        Ok(self.get_tries().await?.inspect(|tries| self.note_tries(tries, sent)))
    }

    /// Ends the attempt if `tries` is its tombstone.
    fn note_tries(&self, tries: &KvPair, sent: Instant) {
        if tries.modified_index == self.fence.token() {
            *self.confirmed.lock() = sent;
        } else if let Some(tombstone) = Tombstone::read(tries).filter(|it| it.token == self.fence.token()) {
            // This comes first, because a thread that sees the flag reports the job as lost.
            self.outcome.report(Outcome::Cancelled);
            if self.is_cancelled.swap(true, Ordering::AcqRel) {
                return;
            }
            self.note_end(Outcome::Cancelled);
            let deletion = Layout::write(self.queue.layout().delete_tombstone(&self.claimed.id, &tombstone));
            let queue = self.queue.clone();
            // If this fails, the tombstone expires.
            self.queue.kv.engine().runtime().spawn(async move { queue.commit(deletion).await });
        }
    }

    /// Logs a failed write that would have ended the attempt, unless a cancellation has ended it instead.
    pub(in crate::queue) fn log_if_failed<T>(&self, written: &Result<T>, transition: &'static str) {
        if !self.is_cancelled() {
            log_if_failed(written, transition, &self.queue, &self.claimed.id);
        }
    }

    /// Returns whether a cancellation would have left a tombstone that is still there. Call this after the read that found none.
    pub(super) fn would_see_tombstone(&self) -> bool {
        // Half of its time allows for clocks that differ.
        !self.is_cancelled() && self.confirmed.lock().elapsed() < Tombstone::KEPT_FOR / 2
    }
}
