//! A job that a worker has, and the ways in which its try ends.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_core::future::BoxFuture;
use tokio::time::Instant;

use super::outcome::{Outcome, OutcomeReporter};
use super::{ClaimLease, FAILED, Queue, TRIES};
use crate::backend::Backoff;
use crate::builders::TxnBuilder;
use crate::engine::for_recipes::HeldKey;
use crate::recipes::supervisor::{Owned, can_pass};
use crate::types::{Mutex, reads_value};
use crate::{ErrorKind, Fence, Handle, KvdbExt, Result, TxnOp, txn};

reads_value!(Job, value, id);

/// A job that this worker has. Returned by [`Queue::next`].
///
/// If it is dropped without [`Job::finish`], it is retried after the TTL of the queue. After too many attempts it is dead-lettered.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::Queue;
///
/// /// Sends one email. `stop` ends when the service shuts down.
/// async fn send_next(kv: &Handle, emails: &Queue, stop: impl Future<Output = ()>) -> kvdb::Result<()> {
///     let job = emails.next().await?;
///     let send = async { kv.put("emails/last", &job.value).fenced_by(job.fence()).await };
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
/// # Ok(()) }
/// ```
#[must_use = "the job is retried when this is dropped"]
pub struct Job {
    /// Its id. It stays the same at every try.
    pub id: String,
    /// Its value.
    pub value: Bytes,
    /// 1 for the first attempt, 2 for the second.
    pub attempt: u32,
    queue: Queue,
    lease: ClaimLease,
    fence: Fence,
    claim: HeldKey,
    last_try: LastTry,
    outcome: OutcomeReporter,
    /// The claim is no longer on the lease.
    has_ended: AtomicBool,
}

impl Job {
    pub(super) fn new(
        queue: &Queue,
        (id, value): (String, Bytes),
        attempt: u32,
        mut lease: ClaimLease,
        fence: Fence,
        claim: HeldKey,
    ) -> Self {
        // If the job is dropped, the claim stays until the lease has expired.
        lease.kept.revoke_on_drop(false);
        let is_last = attempt >= queue.tries.unwrap_or(TRIES);
        let last_try = LastTry(Mutex::new(is_last.then(|| (queue.clone(), id.clone(), value.clone(), fence.clone()))));
        Self {
            outcome: OutcomeReporter::new(queue, &id, Some(attempt)),
            id,
            value,
            attempt,
            queue: queue.clone(),
            lease,
            fence,
            claim,
            last_try,
            has_ended: AtomicBool::new(false),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Keeps the lease for the next job, unless the claim is still on it.
    pub(super) fn keep_lease(mut self) {
        if self.has_ended() {
            self.lease.kept.revoke_on_drop(true);
            (self.lease.set_job)(None);
            self.queue.shared.leases.lock().push(self.lease);
        }
    }

    /// Commits writes that take the claim off the lease.
    async fn end(&self, writes: TxnBuilder<'_, Handle>, outcome: Outcome<'_>) -> Result<()> {
        let written = writes.fenced_by(self).await;
        if written.as_ref().is_err_and(|error| *error == ErrorKind::LockLost) {
            self.mark_lost();
        }
        written?.or_err()?;
        self.outcome.report(outcome);
        *self.last_try.0.lock() = None;
        self.has_ended.store(true, Ordering::Release);
        Ok(())
    }

    /// Repeats a write that ends the job while its error can pass. The write itself can be the cause, so that lasts one TTL at most.
    pub(super) async fn retry<F: Future<Output = Result<()>>>(&self, write: impl Fn() -> F) -> Result<()> {
        let began = Instant::now();
        let mut backoff = Backoff::new();
        loop {
            match write().await {
                Err(error) if can_pass(&self.queue.kv, &error) && began.elapsed() < self.queue.ttl => {
                    backoff.pause().await;
                }
                written => return written,
            }
        }
    }

    pub(super) async fn remove(&self, results: Vec<TxnOp>) -> Result<()> {
        let ended = ["jobs", "tries", "claims"].map(|kind| txn::delete(self.queue.key(kind, &self.id)));
        self.end(ended.into_iter().chain(results).fold(self.queue.kv.txn(), TxnBuilder::then), Outcome::Finished)
            .await?;
        self.queue.forget(&self.id);
        Ok(())
    }

    pub(super) async fn bury(&self, reason: &str) -> Result<()> {
        self.end(self.queue.burial(&self.id, self.value.clone(), Some(reason)), Outcome::Dead(reason)).await?;
        self.queue.forget(&self.id);
        Ok(())
    }

    pub(super) async fn unclaim(&self) -> Result<()> {
        *self.last_try.0.lock() = None;
        let key = |kind| self.queue.key(kind, &self.id);
        let earlier = txn::put(key("tries"), (self.attempt - 1).to_string());
        self.end(self.queue.kv.txn().then(earlier).then(txn::delete(key("claims"))), Outcome::GivenBack).await
    }

    /// Marks the claim as failed, on a lease that nobody renews. Returns whether the job is dead instead.
    pub(super) async fn retry_after(&self, backoff: Duration, reason: &str) -> Result<bool> {
        let failed = Outcome::Failed(reason);
        if self.last_try.0.lock().is_some() {
            return self.bury(reason).await.map(|()| true).inspect_err(|_| self.outcome.report(failed));
        }
        self.outcome.report(failed);
        let kv = &self.queue.kv;
        let mark = txn::put(self.queue.key("claims", &self.id), FAILED);
        if backoff > self.queue.ttl
            && let Ok(longer) = kv.lease(backoff).await
        {
            kv.engine().leave_to_expire(&longer);
            let _ = self.end(kv.txn().then(mark.lease(&longer)), failed).await;
        } else {
            let _ = kv.txn().fenced_by(self).then(mark.lease(&self.lease.kept)).await;
        }
        Ok(false)
    }

    /// Removes the job from the queue.
    ///
    /// # Errors
    /// `LockLost` if the job was lost: another worker may have it. If the outcome is unknown, the job may be done again.
    ///
    /// # Cancel safety
    /// If the future is dropped, the job is removed or is retried.
    #[doc(alias("ack", "complete"))]
    pub async fn finish(self) -> Result<()> {
        self.finish_with([]).await
    }

    /// Removes the job and writes its results in one step: they are there exactly once, whatever happens meanwhile.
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
    /// As [`Job::finish`]. If the outcome is unknown, both are done or neither. `TooLarge` if job and results do not fit into
    /// one transaction, see `kv.limits()`. After any error the job is retried.
    pub async fn finish_with(self, results: impl IntoIterator<Item = TxnOp>) -> Result<()> {
        self.remove(results.into_iter().collect()).await.map(|()| self.keep_lease())
    }

    /// Ends this attempt, because the work failed; the same as dropping the job. It is retried after the TTL of the queue. After
    /// its last attempt it is dead-lettered in the background.
    #[doc(alias = "nack")]
    pub fn fail(self) {}

    /// As [`Job::fail`]. After the last attempt it waits until the job is dead-lettered, and stores the time and `reason` with it, which
    /// [`Queue::dead_jobs`] returns. Returns whether the job is dead now.
    ///
    /// After an earlier try it marks the job, so that [`Queue::stats`] counts it as `retrying`. In an outage it waits for that
    /// write until the handle's timeout, and ignores its error.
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
    /// # Errors
    /// `LockLost` if the job was lost. After any error, the next worker that claims the job decides by its own `tries`.
    pub async fn fail_with(self, reason: &str) -> Result<bool> {
        self.retry_after(self.queue.ttl, reason).await.inspect(|_| self.keep_lease())
    }

    /// Gives the job to another worker immediately, without counting this attempt: for a worker that shuts down.
    ///
    /// # Errors
    /// `LockLost` if the job was lost. If the store cannot be reached, another worker gets the job when it is back, and the
    /// try counts.
    #[doc(alias = "requeue")]
    pub async fn give_back(self) -> Result<()> {
        self.unclaim().await?;
        self.lease.kept.close().await
    }

    /// Resolves when another worker may get the job, because the store was unreachable for too long.
    pub async fn lost(&self) {
        tokio::select! {
            biased;
            () = self.lease.kept.lost() => {}
            () = self.claim.until_lost() => {}
        }
        self.mark_lost();
    }

    /// Returns the earliest moment at which the claim of the job can expire: one TTL after the last successful keep-alive was
    /// sent. `None` once the job is lost. Work that needs time to stop watches this, as with
    /// [`LockGuard::valid_until`](crate::LockGuard::valid_until). A job has no lock delay on Consul.
    #[must_use]
    pub fn valid_until(&self) -> Option<std::time::Instant> {
        self.lease.kept.valid_until().filter(|_| !self.claim.is_lost())
    }

    /// Returns a fence for writes that must not happen after the job was lost: `kv.put(..).fenced_by(&job)`.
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
    }
}

/// Allows `kv.put(..).fenced_by(&job)`.
impl From<&Job> for Fence {
    fn from(job: &Job) -> Self {
        job.fence()
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("id", &self.id).field("attempt", &self.attempt).finish_non_exhaustive()
    }
}

/// Puts a job aside in the background if it is dropped at its last try. It is no `Drop` of [`Job`], whose fields apps move out.
struct LastTry(Mutex<Option<(Queue, String, Bytes, Fence)>>);

impl Drop for LastTry {
    fn drop(&mut self) {
        let Some((queue, id, value, fence)) = self.0.lock().take() else { return };
        // If this fails, the next worker that claims the job puts it aside.
        queue.kv.engine().runtime().clone().spawn(async move {
            if queue.burial(&id, value, None).fenced_by(fence).await.is_ok() {
                queue.report_exhausted(&id);
            }
        });
    }
}
