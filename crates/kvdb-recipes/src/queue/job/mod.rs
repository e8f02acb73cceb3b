//! A claimed job, and the ways in which an attempt can end.

mod cancellation;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_core::future::BoxFuture;
use kvdb_core::for_recipes::{HeldKey, to_json};
use kvdb_core::{Error, ErrorKind, Fence, IntoValue, Result, Retry, Txn, TxnOp, TxnReply};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::cancellation::Checks;
use super::Queue;
use super::layout::{
    Candidate, Directory, FailedAttempt, HurriedJob, Layout, Parking, Pause, Record, Slot, group_name, has_finished,
};
use super::leases::{self, ClaimLease};
use super::outcome::{DROPPED, Outcome, OutcomeReporter, log_if_failed, report_buried};
use crate::decoding::reads_value;
use crate::rate_limit::Turn;
use crate::supervisor::Owned;

reads_value!(Job, value, id);

/// A job that this worker has claimed with [`Queue::next`].
///
/// Do the work, and then call [`Job::finish`] to remove the job from the queue:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::Queue;
///
/// /// Sends one email. `stop` ends when the service shuts down.
/// async fn send_next(kv: &Handle, emails: &Queue, stop: impl Future<Output = ()>) -> kvdb::Result<()> {
///     let mut stop = std::pin::pin!(stop);
///     let job = tokio::select! {
///         job = emails.next() => job?,
///         () = &mut stop => return Ok(()),
///     };
///     let send = async { kv.put("last-email", &job.value).fenced_by(job.fence()).await };
///     tokio::select! {
///         sent = send => match sent {
///             Ok(_) => job.finish().await?,
///             Err(_) => job.fail(), // it is retried after the TTL
///         },
///         () = job.lost() => println!("another worker may have the job"),
///         () = stop => job.give_back().await?,
///     }
///     Ok(())
/// }
/// # let emails = Queue::new(&kv, "emails");
/// # emails.put("welcome user 7").await?;
/// # send_next(&kv, &emails, std::future::pending()).await?;
/// # assert!(emails.is_empty().await?);
/// # let idle = send_next(&kv, &emails, async {});
/// # tokio::time::timeout(std::time::Duration::from_secs(60), idle).await.expect("an idle worker stops")?;
/// # Ok(()) }
/// ```
///
/// If you drop the job without finishing it, it is retried after the queue's TTL. Once it has used up its attempts, it
/// is dead-lettered.
#[derive(derive_more::Debug)]
#[must_use = "the job is retried when this is dropped"]
#[debug("Job {{ id: {id:?}, attempt: {attempt:?}, .. }}")]
pub struct Job {
    /// The job's id, which is the same for every attempt.
    pub id: String,
    /// The job's value.
    pub value: Bytes,
    /// The number of the current attempt, starting at 1.
    pub attempt: u32,
    claimed: ClaimedJob,
    pub(super) queue: Queue,
    /// When the queue's rate limit lets the job start.
    pub(super) turn: Option<Turn>,
    lease: ClaimLease,
    fence: Fence,
    claim: HeldKey,
    last_try: LastTry,
    hurried: Option<Box<HurriedJob>>,
    outcome: OutcomeReporter,
    /// The claim is no longer on the lease.
    has_ended: AtomicBool,
    /// Whether a write that ends the claim had an unknown outcome.
    is_in_doubt: AtomicBool,
    is_cancelled: AtomicBool,
    /// When the job was last known not to be cancelled.
    confirmed: Mutex<Instant>,
    checks: Mutex<Checks>,
}

/// The job as it was claimed. Every transition uses this, because the app can change the public fields.
#[derive(Clone)]
struct ClaimedJob {
    id: String,
    value: Bytes,
    attempt: u32,
    slot: Option<Slot>,
}

impl Job {
    pub(super) fn new(
        queue: &Queue,
        candidate: &Candidate,
        value: Bytes,
        mut lease: ClaimLease,
        fence: Fence,
        claim: HeldKey,
    ) -> Self {
        // If the job is dropped, the claim stays until the lease has expired.
        lease.kept.revoke_on_drop(false);
        let now = Instant::now();
        let id = candidate.id.to_string();
        let attempt = candidate.attempts() + 1;
        let claimed = ClaimedJob { id: id.clone(), value: value.clone(), attempt, slot: candidate.slot.clone() };
        let burial = || Burial { queue: queue.clone(), job: claimed.clone(), fence: fence.clone() };
        let last_try = LastTry(Mutex::new(queue.retry_policy().is_last(attempt).then(burial)));
        Self {
            outcome: OutcomeReporter::new(queue, &id, Some(attempt)),
            claimed,
            id,
            value,
            attempt,
            queue: queue.clone(),
            turn: None,
            lease,
            fence,
            claim,
            last_try,
            hurried: candidate.hurried(queue.layout()).map(Box::new),
            has_ended: AtomicBool::new(false),
            is_in_doubt: AtomicBool::new(false),
            is_cancelled: AtomicBool::new(false),
            confirmed: Mutex::new(now),
            checks: Mutex::new(Checks::since(now)),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    pub(super) const fn slot(&self) -> Option<&Slot> {
        self.claimed.slot.as_ref()
    }

    /// Keeps the lease for the next job, unless the claim or its slot is still on it.
    fn keep_lease(self) {
        if self.is_cancelled() && self.slot().is_some() {
            return self.abandon();
        }
        // The lease of a lapsed claim may be about to be revoked.
        if self.has_ended() && !self.claim.has_lapsed() {
            leases::keep(&self.queue, self.lease);
        }
    }

    /// Like [`Job::keep_lease`]. If another task still holds the job, the lease is left to expire instead.
    pub(super) fn keep_lease_of(job: Arc<Self>) {
        if let Some(job) = Arc::into_inner(job) {
            job.keep_lease();
        }
    }

    fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Acquire)
    }

    fn note_doubt<T>(&self, reply: &Result<T>) {
        self.is_in_doubt
            .fetch_or(reply.as_ref().is_err_and(|error| error.retry() == Retry::Ambiguous), Ordering::AcqRel);
    }

    fn note_end(&self, outcome: Outcome<'_>) {
        self.outcome.report(outcome);
        *self.last_try.0.lock() = None;
        self.has_ended.store(true, Ordering::Release);
        self.queue.shared.sweeper.note_job(&self.queue, &self.claimed.id);
        if !matches!(outcome, Outcome::GivenBack) || self.hurried.is_some() {
            self.queue.shared.finder.forget(self.queue.layout().key(Directory::Jobs, &self.claimed.id));
        }
    }

    /// Commits `writes`, which remove the claim from the lease. The fence lets them apply at most once, so it is safe to
    /// retry after a lost reply.
    async fn end(&self, writes: Vec<TxnOp>, outcome: Outcome<'_>) -> Result<()> {
        self.commit_end(Layout::move_running(self.fence(), writes), outcome).await
    }

    async fn commit_end(&self, txn: Txn, outcome: Outcome<'_>) -> Result<()> {
        let txn = self.queue.layout().freeing(self.slot(), txn);
        let mut written = self.queue.commit(txn.clone()).await;
        self.note_doubt(&written);
        if written.as_ref().is_err_and(|error| error.retry() == Retry::Ambiguous && *error != ErrorKind::Timeout) {
            written = self.queue.commit(txn).await;
        }
        match written {
            Ok(_) => {}
            Err(error) if error == ErrorKind::LockLost && self.has_ended_its_claim(outcome).await => {}
            Err(_) if self.is_cancelled() => {
                return Err(Error::new(ErrorKind::LockLost, "the job was cancelled").with_key(self.claimed.id.as_str()));
            }
            Err(error) => {
                if error == ErrorKind::LockLost {
                    self.mark_lost();
                }
                return Err(if self.is_in_doubt() { error.with_retry(Retry::Ambiguous) } else { error });
            }
        }
        self.note_end(outcome);
        Ok(())
    }

    /// Returns whether an earlier write whose reply was lost has removed the claim. Only that or a cancellation removes a claim
    /// from a live lease.
    async fn has_ended_its_claim(&self, outcome: Outcome<'_>) -> bool {
        if self.lease.kept.is_lost() || self.claim.has_lapsed() {
            return false;
        }
        // The claim wrote `tries/ID`. Every way of ending the claim, except expiry, deletes or rewrites that key.
        let has_ended = match self.read_tries().await {
            Ok(Some(tries)) => !outcome.removes_the_job() && tries.modified_index != self.fence.token(),
            tries => tries.is_ok(),
        };
        has_ended && self.is_in_doubt() && self.would_see_tombstone()
    }

    fn record(&self, result: Option<Bytes>) -> Record {
        Record { at: self.queue.now(), attempts: self.claimed.attempt, result }
    }

    /// Returns the transaction that finishes the job as a part of a batch.
    pub(super) fn finish_step(&self) -> Txn {
        let layout = self.queue.layout();
        let finish = layout.finish_in_batch(&self.claimed.id, self.fence(), &self.record(None), self.is_in_doubt());
        layout.freeing(self.slot(), finish)
    }

    /// Records the reply to [`Job::finish_step`]. If this returns `Ok`, the job is finished, cancelled or lost.
    pub(super) async fn note_finish(&self, reply: Result<TxnReply>) -> Result<()> {
        self.note_doubt(&reply);
        if has_finished(&reply?) {
            self.note_end(Outcome::Finished);
        } else {
            // Boxed, because it is seldom needed.
            Box::pin(self.check_for_cancellation()).await;
            self.mark_lost();
        }
        Ok(())
    }

    /// Returns whether retrying the finish could succeed, or could reveal that an earlier one succeeded.
    pub(super) fn may_be_finished(&self) -> bool {
        self.valid_until().is_some() || self.is_in_doubt()
    }

    /// Finishes the job, with a `result` for its record and further `writes`.
    pub(super) async fn remove(&self, result: Option<Bytes>, writes: Vec<TxnOp>) -> Result<()> {
        let finish = self.queue.layout().finish_with(&self.claimed.id, self.fence(), &self.record(result), writes);
        self.commit_end(finish, Outcome::Finished).await
    }

    pub(super) async fn bury(&self, reason: &str) -> Result<()> {
        let burial = self.queue.layout().bury(&self.claimed.id, self.claimed.value.clone(), self.failure(reason));
        self.end(burial, Outcome::Dead(reason)).await
    }

    pub(super) async fn unclaim(&self) -> Result<()> {
        *self.last_try.0.lock() = None;
        let writes = self.queue.layout().give_back(&self.claimed.id, self.claimed.attempt - 1, self.hurried.as_deref());
        self.end(writes, Outcome::GivenBack).await
    }

    pub(super) async fn snooze(&self, pause: Duration) -> Result<()> {
        self.end(self.parking(self.claimed.attempt - 1, Pause::Snooze(pause)), Outcome::Snoozed).await
    }

    fn failure<'a>(&self, reason: &'a str) -> FailedAttempt<'a> {
        FailedAttempt { attempt: self.claimed.attempt, at: self.queue.now(), reason }
    }

    fn parking(&self, attempts: u32, pause: Pause<'_>) -> Vec<TxnOp> {
        let ClaimedJob { id, value, .. } = &self.claimed;
        self.queue.layout().park(Parking { id, value: value.clone(), attempts, pause, now: self.queue.now() })
    }

    /// Ends a failed attempt, and returns whether the job was dead-lettered. Otherwise, the job is retried after its
    /// backoff under `run_until`, or after one TTL under `next`. If the write fails, the job is retried when its claim
    /// expires.
    pub(super) async fn fail_attempt(&self, reason: &str) -> Result<bool> {
        let failed = Outcome::Failed(reason);
        if self.last_try.0.lock().is_some() {
            return self.bury(reason).await.map(|()| true).inspect_err(|_| self.outcome.report(failed));
        }
        self.outcome.report(failed);
        let Self { queue, claimed: ClaimedJob { id, attempt, .. }, .. } = self;
        let is_parked = queue.is_supervised || self.hurried.is_some();
        let written = if is_parked {
            let length = if queue.is_supervised {
                queue.retry_policy().pause_after(*attempt, queue.kv.engine().random())
            } else {
                self.lease.kept.ttl
            };
            self.end(self.parking(*attempt, Pause::Backoff { length, reason }), failed).await
        } else {
            let then = queue.layout().mark_failed(id, &self.lease.kept, self.failure(reason));
            let mark = queue.layout().freeing(self.slot(), Layout::move_running(self.fence(), then));
            let marked = queue.commit(mark).await;
            if marked.as_ref().is_err_and(|error| *error == ErrorKind::LockLost) {
                self.check_for_cancellation().await;
            }
            marked.map(drop)
        };
        self.log_if_failed(&written, if is_parked { "park" } else { "mark_failed" });
        Ok(false)
    }

    /// Returns the job's [group](Queue::group).
    #[must_use]
    pub fn group(&self) -> Option<String> {
        group_name(&self.claimed.id)
    }

    /// Removes the job from the queue.
    ///
    /// # Errors
    /// Returns `LockLost` if the job was cancelled, or if this worker has lost it and another may have it. If the outcome is
    /// unknown, the job may run again. See also the [common errors](kvdb_core::Kvdb#errors).
    ///
    /// # Cancel safety
    /// If you drop the future, the job is either removed or retried.
    #[doc(alias("ack", "complete"))]
    pub async fn finish(self) -> Result<()> {
        self.finish_with([]).await
    }

    /// Removes the job and writes its results atomically.
    ///
    /// Use this to store the results exactly once, whatever happens in the meantime:
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # let queue = kvdb::recipes::Queue::new(&kv, "sums"); queue.put("1 2").await?;
    /// let job = queue.next().await?;
    /// let sum = "3"; // the work
    /// let key = format!("result/{}", job.id);
    /// job.finish_with([txn::put(key, sum)]).await?;
    /// # assert_eq!(kv.count("result").await?, 1); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as [`Job::finish`], or `TooLarge` if the job and its results do not fit into one
    /// transaction (see `kv.limits()`).
    ///
    /// If the outcome is unknown, either both the removal and the writes took effect, or neither did. After any error,
    /// the job is retried unless they took effect.
    pub async fn finish_with(self, results: impl IntoIterator<Item = TxnOp>) -> Result<()> {
        let removed = self.remove(None, results.into_iter().collect()).await;
        self.keep_lease();
        removed
    }

    /// Removes the job, and stores `result` in its record for [`Queue::wait`] and [`Queue::job`].
    ///
    /// If the job's producer has not set [`keep_finished`](Queue::keep_finished), the result is discarded.
    ///
    /// # Errors
    /// Returns the same errors as [`Job::finish_with`].
    pub async fn finish_with_result(self, result: impl IntoValue + Send) -> Result<()> {
        let removed = self.remove(Some(result.into_value()), Vec::new()).await;
        self.keep_lease();
        removed
    }

    /// Like [`Job::finish_with_result`], but serializes the result as JSON.
    ///
    /// # Errors
    /// Returns `Serialization` if the result cannot be serialized as JSON. Otherwise, it fails like [`Job::finish_with`].
    pub fn finish_with_value<T: serde::Serialize + ?Sized>(
        self,
        result: &T,
    ) -> impl Future<Output = Result<()>> + Send {
        let result = to_json(result);
        async move { self.finish_with_result(result?).await }
    }

    /// Ends this attempt because the work has failed.
    ///
    /// This is the same as dropping the job, which is then retried after the queue's TTL. If this was its last attempt,
    /// the job is dead-lettered in the background instead.
    #[doc(alias = "nack")]
    pub fn fail(self) {}

    /// Like [`Job::fail`], but records the reason and returns whether the job is now dead.
    ///
    /// Use this so that you can find out later why a job failed:
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let emails = kvdb::recipes::Queue::new(&kv, "emails").tries(1);
    /// emails.put("welcome user 7").await?;
    /// assert!(emails.next().await?.fail_with("no such mailbox").await?);
    /// assert_eq!(emails.dead_jobs().await?[0].reason.as_deref(), Some("no such mailbox"));
    /// # Ok(()) }
    /// ```
    ///
    /// If this was the job's last attempt, `fail_with` waits until the job has been dead-lettered. It stores the time
    /// and `reason` with the job, and you can read them with [`Queue::dead_jobs`].
    ///
    /// If the job has attempts left, `fail_with` marks it as retrying and stores `reason`, which you can read with
    /// [`Queue::job`]. During an outage, it waits for that write until the handle's timeout expires, and then logs the
    /// error.
    ///
    /// # Errors
    /// Fails only on the job's last attempt, with `LockLost` if this worker has lost the job, or with one of the
    /// [common errors](kvdb_core::Kvdb#errors). After any error, the next worker that claims the job uses its own `tries`
    /// setting to decide whether to try it again.
    pub async fn fail_with(self, reason: &str) -> Result<bool> {
        let is_dead = self.fail_attempt(reason).await;
        self.keep_lease();
        is_dead
    }

    /// Makes the job available to another worker immediately, without counting this attempt.
    ///
    /// Use this when your worker is shutting down.
    ///
    /// # Errors
    /// Returns `LockLost` if this worker has lost the job. If the store is unreachable, the attempt counts, and another
    /// worker receives the job once the store is back. See also the [common errors](kvdb_core::Kvdb#errors).
    #[doc(alias = "requeue")]
    pub async fn give_back(self) -> Result<()> {
        if let Err(error) = self.unclaim().await {
            self.keep_lease();
            return Err(error);
        }
        self.lease.kept.close().await
    }

    /// Ends the claim as if it had expired, as soon as the store can be reached.
    pub(crate) fn abandon(mut self) {
        self.lease.kept.revoke_on_drop(true);
    }

    /// Resolves when the job is [cancelled](Queue::cancel_running) or another worker may receive it, for example because the
    /// store has been unreachable for too long.
    pub async fn lost(&self) {
        tokio::select! {
            biased;
            () = self.lease.kept.lost() => {}
            () = self.claim.until_lost() => {}
            () = self.until_cancelled() => {}
        }
        self.mark_lost();
    }

    /// Returns whether the job is lost or cancelled, as far as this process knows.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.valid_until().is_none()
    }

    /// Returns the earliest time at which the claim on this job can expire, or `None` if the job has been lost.
    ///
    /// If your work needs time to stop, watch this deadline as you would
    /// [`LockGuard::valid_until`](kvdb_core::LockGuard::valid_until). It falls one TTL after the last successful keep-alive
    /// was sent, or sooner on Redis and PostgreSQL. On Consul, a job has no lock delay.
    #[must_use]
    pub fn valid_until(&self) -> Option<std::time::Instant> {
        let deadline = self.claim.valid_until(self.lease.kept.valid_until()?.into());
        let is_lost = self.claim.is_lost() || self.is_cancelled() || self.queue.kv.engine().is_closed();
        (!is_lost).then(|| deadline.into_std())
    }

    /// Returns a fence for writes that must not happen once the job has been lost.
    ///
    /// To fence a write, call `kv.put(..).fenced_by(&job)`.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }
}

impl Owned for Job {
    fn fence(&self) -> Fence {
        self.fence()
    }

    fn valid_until(&self) -> Option<std::time::Instant> {
        self.valid_until()
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.lost())
    }

    fn mark_lost(&self) {
        self.outcome.report(Outcome::Lost);
        // Such a claim has outlived its holder's trust, and would keep the job from other workers for a whole TTL.
        if self.claim.has_lapsed() {
            self.queue.kv.engine().revoke_later(self.lease.kept.id.clone());
        }
    }
}

/// Allows `kv.put(..).fenced_by(&job)`.
impl From<&Job> for Fence {
    fn from(job: &Job) -> Self {
        job.fence()
    }
}

/// Dead-letters a job in the background if it is dropped at its last attempt. [`Job`] cannot implement `Drop` itself, because apps
/// move its fields out.
struct LastTry(Mutex<Option<Burial>>);

struct Burial {
    queue: Queue,
    job: ClaimedJob,
    fence: Fence,
}

impl Drop for LastTry {
    fn drop(&mut self) {
        let Some(Burial { queue, job: ClaimedJob { id, value, attempt, slot }, fence }) = self.0.lock().take() else {
            return;
        };
        // If this fails, the next worker that finds the job dead-letters it.
        queue.kv.engine().runtime().clone().spawn(async move {
            let then = queue.layout().bury(&id, value, FailedAttempt { attempt, at: queue.now(), reason: DROPPED });
            let buried = queue.commit(queue.layout().freeing(slot.as_ref(), Layout::move_running(fence, then))).await;
            log_if_failed(&buried, "bury", &queue, &id);
            if buried.is_ok() {
                report_buried(&queue, &id, DROPPED);
            }
        });
    }
}
