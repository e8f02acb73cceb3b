//! A work queue: every job is done by one worker at a time, until one reports it as finished (contract 13.16).
//!
//! Keys below the name of the queue: `jobs/<id>` has the value of a job; ids are in the order of the puts. `claims/<id>` is
//! there while a worker has the job, attached to a lease of its own, so it goes with the worker. It is empty, or
//! `failed` once the worker has reported a failure. `tries/<id>` counts the claims. `dead/<id>` is a job that was claimed too
//! often without being finished, and `why/<id>` has the time and the reason of its last failure as JSON, if a worker gave one.
//! A job that is not due yet is [`parked`] in another directory.
//!
//! Timing: a worker takes the first free job at once, by a look at the head and a claim. If there is none, it queues up for the *watch lock*
//! `<name>/turn`. Its holder watches for jobs; the others send nothing meanwhile. Later workers leave the first free
//! jobs to those that wait. After a crash of a worker its job is free within the TTL plus the slack of the store, and so is
//! the watch lock within 5 s, if the worker had it. The same holds for a worker whose future is not polled. A call of
//! `run_until` is one such worker, whose [`dispatcher`] claims and finishes many jobs with one request.
//!
//! Loss: [`Job::lost`] reports it, and writes with the fence of a lost job are refused.

mod backlog;
mod claim;
mod dead;
mod delayed;
mod dispatcher;
mod head;
mod job;
mod leases;
mod outcome;
mod parked;
mod restored;
mod stats;
mod tries;
mod waiter;
mod worker;

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use self::claim::Claimed;
pub use self::dead::DeadJob;
pub use self::delayed::Delayed;
use self::head::{Ask, Head, Outlook};
pub use self::job::Job;
use self::leases::SpareLeases;
pub use self::stats::QueueStats;
use self::waiter::{Heartbeat, Waiter};
pub use self::worker::RunningJob;
use super::supervisor::{DEFAULT_DRAIN, JobTimeout, OnFailure, RetryDelay};
use crate::backend::{Backoff, sleep};
use crate::types::Mutex;
use crate::{Capabilities, Error, ErrorKind, Handle, IntoValue, Kvdb, Result, TxnOp, txn};

/// How often a job is claimed before it is put aside.
const TRIES: u32 = 5;

/// How long a job stays claimed after its worker has died.
const TTL: Duration = Duration::from_secs(16);

/// The value of a claim that only delays the next try. Workers do not read it.
const FAILED: &str = "failed";

/// Workers that want the same job choose among more jobs, at most this many.
const SPREAD: usize = 64;

/// A worker takes the first job again if no worker of its `Queue` has lost a job to another one for this long.
const SPREAD_LASTS: Duration = Duration::from_secs(1);

/// After so many claims that others won, a worker looks at the head again.
const CONFLICTS_PER_LOOK: u32 = 3;

/// A work queue with at-least-once delivery. Many workers can work at the same time, and each job is given to one of them.
///
/// Every worker process calls [`run_until`](Self::run_until). It retries failed jobs with a backoff, outlasts outages, and
/// shuts down gracefully:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
/// # let stop = kvdb::recipes::wait_for(&kv, "sent/ann", kvdb::recipes::Condition::Exists);
/// use kvdb::recipes::{Queue, RunningJob};
///
/// async fn send(job: RunningJob) -> kvdb::Result<()> {
///     match job.json::<String>() {
///         Ok(user) => job.finish_with([txn::put(format!("sent/{user}"), "yes")]).await,
///         Err(error) => job.dead_letter(&error.to_string()).await,
///     }
/// }
///
/// let emails = Queue::new(&kv, "emails").concurrency(8).job_timeout(Duration::from_secs(60));
/// emails.put_value("ann").await?; // in any process
/// emails.run_until(stop, send).await?;
/// assert!(emails.is_empty().await?);
/// # Ok(()) }
/// ```
///
/// A job whose worker dies or loses it is given to another one. So a job can be done twice, also because its worker died
/// just after the work. [`RunningJob::finish_with`] writes the result and removes the job in one step, so that each result
/// is there once. A job that hangs stays with its worker, unless there is a [`job_timeout`](Self::job_timeout).
///
/// [`after`](Self::after) and [`at`](Self::at) delay a job. [`next`](Self::next) claims a single job, for a loop of your own.
///
/// If a worker is killed while it waits for a job, the others that wait get none for about 5 s; on Consul it takes longer.
///
/// Keep the queue, and give clones of it to the tasks of a process: they share what they have read. On Consul and ZooKeeper a new
/// `Queue` reads the ids of all jobs for its first one.
///
/// Jobs that were tried too often are dead-lettered, until somebody decides about them:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use std::time::Duration;
/// # use kvdb::recipes::Queue;
/// let emails = Queue::new(&kv, "emails").tries(3).ttl(Duration::from_secs(60));
/// println!("{} emails are not sent", emails.len().await?);
/// for email in emails.dead().await? {
///     println!("failed 3 times: {:?}", email.text());
///     emails.revive(&email.key).await?; // tries it 3 times again
/// }
/// assert!(emails.is_empty().await?);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    kv: Handle,
    name: String,
    tries: Option<u32>,
    ttl: Duration,
    worker_id: Option<String>,
    concurrency: usize,
    drain: Duration,
    job_timeout: JobTimeout,
    backoff: Option<RetryDelay>,
    /// Whether this is the clone of a call of `run_until`, whose failed jobs get a backoff.
    is_supervised: bool,
    on_failure: OnFailure<String>,
    shared: Arc<Shared>,
}

/// What the clones of a queue share.
#[derive(Default)]
struct Shared {
    leases: Arc<Mutex<SpareLeases>>,
    /// Only spawned tasks lock it, so a worker that is not polled does not block other workers. Lock it before the other mutexes.
    head: tokio::sync::Mutex<Head>,
    /// How often workers have asked for a job.
    tickets: AtomicU64,
    /// The keys of jobs that were deleted since the last look, if the head keeps ids.
    finished: Mutex<Vec<String>>,
    /// Among how many jobs a worker picks one: more than the first if others were faster lately.
    spread: AtomicUsize,
    /// When another worker was faster last.
    overtaken: Mutex<Option<Instant>>,
    /// When the claims were last searched for those without a lease.
    searched: Mutex<Option<Instant>>,
    /// Each claim that waits for the store's reply holds a clone.
    claiming: Arc<()>,
}

impl Shared {
    fn draw_tickets(&self, count: u64) -> u64 {
        self.tickets.fetch_add(count, Ordering::SeqCst)
    }

    fn next_ticket(&self) -> u64 {
        self.tickets.load(Ordering::SeqCst)
    }

    fn take_finished(&self) -> Vec<String> {
        std::mem::take(&mut self.finished.lock())
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("leases", &self.leases).finish_non_exhaustive()
    }
}

impl Queue {
    /// Returns the queue with this name. It is a directory of the store. Sends nothing.
    #[must_use]
    pub fn new(kv: &Handle, name: &str) -> Self {
        let ttl = kv.limits().nearest_ttl(TTL);
        Self {
            kv: kv.clone(),
            name: kv.info().stored_name(name).into_owned(),
            tries: None,
            ttl,
            worker_id: None,
            concurrency: 1,
            drain: DEFAULT_DRAIN,
            job_timeout: JobTimeout::default(),
            backoff: None,
            is_supervised: false,
            on_failure: OnFailure::default(),
            shared: Arc::default(),
        }
    }

    /// Sets how often a job is tried before it is dead-lettered. `u32::MAX` never gives up. The default is 5 for
    /// [`next`](Self::next), and enough for an hour in [`run_until`](Self::run_until). The worker with the lowest limit decides.
    #[must_use]
    pub fn tries(mut self, tries: u32) -> Self {
        self.tries = Some(tries.max(1));
        self
    }

    /// Sets after what time a job is retried if its worker died or dropped it. 16 s by default. Only workers need this.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        // The leases of the old clones have another TTL.
        (self.ttl, self.shared) = (ttl, Arc::default());
        self
    }

    /// Sets the name under which a waiting worker appears in the list of locks. It need not be unique. Random by default.
    #[must_use]
    pub fn worker_id(mut self, id: impl Into<String>) -> Self {
        self.worker_id = Some(id.into());
        self
    }

    /// Adds a job and returns its id, which no other job ever has.
    ///
    /// Jobs of one process are given out in the order in which they were added, those of several processes in the order of
    /// their clocks. Workers that ask at the same moment get the next few in any order.
    ///
    /// # Errors
    /// The errors of a put. If the outcome of the put is unknown, the job may be there, and calling this again may add it twice.
    /// If that matters, put an id of your own into the value. Write the result with `kv.create(..).fenced_by(&job)`, take
    /// `AlreadyExists` as done, and then call [`Job::finish`].
    #[doc(alias("push", "enqueue"))]
    pub async fn put(&self, value: impl IntoValue + Send) -> Result<String> {
        self.after(Duration::ZERO).put(value).await
    }

    /// Adds a job with a value as JSON, which [`Job::json`] reads. Returns its id.
    ///
    /// # Errors
    /// As [`Queue::put`]; `Serialization` if the value cannot be written as JSON.
    pub fn put_value<T: serde::Serialize + ?Sized>(&self, value: &T) -> impl Future<Output = Result<String>> + Send {
        self.after(Duration::ZERO).put_value(value)
    }

    /// Returns the write that adds a job, as a part of a transaction. Sends nothing.
    ///
    /// So a leader can add jobs under its fence, and in one step with other writes. Pass it to `txn().then(..)`,
    /// [`Tx::write`](crate::Tx::write) or a `finish_with`. The job's place in the queue is that of this moment, so commit it soon.
    /// The transaction must be of the queue's store and domain: otherwise no worker sees the job.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let queue = kvdb::recipes::Queue::new(&kv, "mails");
    /// let lock = kv.lock("scheduler").await?;
    /// kv.txn().fenced_by(&lock).then(txn::put("last-mail", "7")).then(queue.put_op("mail 7")).await?;
    /// assert_eq!(queue.len().await?, 1);
    /// # Ok(()) }
    /// ```
    #[must_use = "the job is added when a transaction commits this"]
    pub fn put_op(&self, value: impl IntoValue) -> TxnOp {
        self.after(Duration::ZERO).put_op(value)
    }

    /// As [`Queue::put_op`], with the value as JSON.
    ///
    /// # Errors
    /// `Serialization`.
    pub fn put_value_op<T: serde::Serialize + ?Sized>(&self, value: &T) -> Result<TxnOp> {
        Ok(self.put_op(crate::types::to_json(value)?))
    }

    /// Waits for a job and claims it. Several workers that wait get jobs in FIFO order. They can also be
    /// tasks of one process, with clones of this queue. A service uses [`run_until`](Self::run_until) instead.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let emails = kvdb::recipes::Queue::new(&kv, "emails");
    /// emails.put("welcome user 7").await?;
    /// let job = emails.next().await?;
    /// assert_eq!(job.value, "welcome user 7");
    /// job.finish().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A job that is dropped because its work failed is retried after the [TTL](Self::ttl). So a short outage of something that
    /// the work needs does not use up all attempts. [`Job::give_back`] lets another worker have it immediately. Limit work that
    /// can hang with `tokio::time::timeout`.
    ///
    /// Poll the future until it returns, or drop it. If it is not polled for 5 s, for example because another branch of the same
    /// `select!` is awaiting something long, it loses its position among the waiting workers. If it was the first, the other workers get no
    /// jobs until then. A job that was being claimed at that moment stays claimed until the future is polled or dropped.
    ///
    /// # Errors
    /// Only errors that waiting does not solve, such as `PermissionDenied` and `Closed`; `Unsupported` without LEASES.
    ///
    /// # Cancel safety
    /// If the future is dropped, no job stays claimed. A job that was being claimed is given back in the background, without a
    /// counted attempt. The attempt counts if the process exits or closes the handle before that.
    #[doc(alias("pop", "dequeue"))]
    pub async fn next(&self) -> Result<Job> {
        self.report_start();
        let mut backoff = Backoff::new();
        loop {
            match self.try_next().await {
                Err(error)
                    if super::follow::is_temporary(&error)
                        || matches!(error.kind(), ErrorKind::LockLost | ErrorKind::LeaseNotFound) =>
                {
                    let event = matches!(error.kind(), ErrorKind::Recovering { .. }).then_some("recovery_delay");
                    tracing::debug!(event, queue = self.name, "{error}");
                    tokio::select! {
                        biased;
                        () = self.kv.engine().until_closed() => {}
                        () = sleep(backoff.next_after(&error)) => {}
                    }
                }
                result => return result,
            }
        }
    }

    /// Returns whether a claim waits for the store's reply, so that an exit now may use up an attempt.
    #[doc(hidden)] // For the command.
    #[must_use]
    pub fn is_claiming(&self) -> bool {
        Arc::strong_count(&self.shared.claiming) > 1
    }

    /// Returns how many jobs are not finished, including those that workers have and those that are not due. Dead ones do not count.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn len(&self) -> Result<u64> {
        self.list_span(&self.jobs_before(parked::AFTER_ALL_NAMES)).count().await
    }

    /// Returns whether all jobs are finished or dead.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn is_empty(&self) -> Result<bool> {
        Ok(self.len().await? == 0)
    }

    async fn try_next(&self) -> Result<Job> {
        self.expire_restored_claims(self.ttl).await?;
        let mut outlook = match self.take(false).await? {
            ControlFlow::Break(job) => return Ok(job),
            ControlFlow::Continue(outlook) => outlook,
        };
        let heartbeat = Heartbeat::default();
        let mut waiter = Waiter::enter(self, &heartbeat);
        let waiting = async {
            loop {
                waiter.wait(self, outlook).await?;
                outlook = match self.take(true).await? {
                    ControlFlow::Break(job) => return Ok(job),
                    ControlFlow::Continue(outlook) => outlook,
                };
            }
        };
        self.kv.engine().within(heartbeat.during(waiting)).await
    }

    /// Claims the first free job. Without the watch lock, leaves the first jobs to those who wait already.
    async fn take(&self, is_first: bool) -> Result<ControlFlow<Job, Outlook>> {
        let overtaken = || self.shared.overtaken.lock();
        let is_contended = overtaken().is_some_and(|at| at.elapsed() < SPREAD_LASTS);
        let spread = if is_contended { self.shared.spread.load(Ordering::Relaxed).max(1) } else { 1 };
        let mut ask = Ask { ticket: self.shared.draw_tickets(1), is_first, spread, misses: 0, run: None };
        let mut next_spread = spread / 2;
        let mut conflicts = 0_u32;
        let mut candidate = None;
        loop {
            if candidate.is_none() {
                let mut look = self.look(ask).await?;
                candidate = look.free.pop_front();
                if candidate.is_none() {
                    return Ok(ControlFlow::Continue(look.outlook));
                }
            }
            match self.claim(Vec::from_iter(candidate.take()), Vec::new()).await.claims.pop().transpose()? {
                Some(Claimed::Won(claim)) => {
                    self.shared.spread.store(next_spread, Ordering::Relaxed);
                    return claim.into_job().map(ControlFlow::Break);
                }
                Some(Claimed::Again(tried)) => candidate = Some(tried),
                Some(Claimed::Moved) | None => {}
                // A kept id may be old, so this is no sign of other workers that ask now.
                Some(Claimed::Gone) if !self.is_native() => ask.misses += 1,
                Some(Claimed::Gone | Claimed::Taken) => {
                    // Others want the same job: each picks among more of them.
                    ask.spread = (ask.spread * 2).min(SPREAD);
                    ask.misses = 0;
                    next_spread = ask.spread;
                    *overtaken() = Some(Instant::now());
                    conflicts += 1;
                    if conflicts.is_multiple_of(CONFLICTS_PER_LOOK) {
                        ask.ticket = self.shared.draw_tickets(1);
                    }
                }
            }
        }
    }

    /// Returns the writes that delete a job and its claim.
    fn removal(&self, id: &str) -> impl Iterator<Item = TxnOp> + use<> {
        ["jobs", "tries", "claims"].map(|kind| txn::delete(self.key(kind, id))).into_iter()
    }

    /// Whether the store has transactions of its own. Otherwise there are no batches, and the head keeps the ids of the backlog.
    fn is_native(&self) -> bool {
        self.kv.capabilities().contains(Capabilities::NATIVE_TXN)
    }

    /// Notes that the key of a job is gone.
    fn forget(&self, key: String) {
        if !self.is_native() {
            self.shared.finished.lock().push(key);
        }
    }

    fn watch_lock_name(&self) -> String {
        format!("{}/turn", self.name)
    }

    fn key(&self, kind: &str, id: &str) -> String {
        format!("{}/{kind}/{id}", self.name)
    }
}

fn runtime_ended() -> Error {
    Error::new(ErrorKind::Closed, "the runtime in which the store was opened has ended")
}

fn id_of(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}
