//! A work queue: every job is done by one worker at a time, until one reports it as finished (contract 13.16).
//!
//! | module | job |
//! |---|---|
//! | [`layout`] | the keys, the states of a job and its transitions. Start here |
//! | [`finder`] | finds the first waiting jobs |
//! | [`claim`] | sends claims and reads their replies |
//! | [`waiter`] | what a worker does while no job is waiting |
//! | [`job`], [`outcome`], [`retry_policy`] | a claimed job, how its attempt ends, and whether it gets another |
//! | [`next`] | the worker behind [`Queue::next`] |
//! | [`worker`], [`dispatcher`], [`candidates`] | the worker behind [`Queue::run_until`], which claims and finishes many jobs with one request |
//! | [`leases`], [`restored`] | the leases of claims, and claims that have lost theirs in an import |
//! | [`delayed`], [`admin`], [`listing`] | the calls of producers and operators |
//!
//! Timing: a worker takes the first waiting job immediately, by a search and a claim. If there is none, it queues for the
//! *watch lock*. The holder of that lock watches for jobs, and the other idle workers send nothing. Busy workers leave the first
//! jobs to the idle ones. After a worker crashes, its job is free within the TTL plus the store's slack, and the watch lock within
//! 5 s. A worker whose future is not polled loses the watch lock after the same time.
//!
//! Loss: [`Job::lost`] reports it, and writes with the fence of a lost job are refused.

mod admin;
mod candidates;
mod claim;
mod delayed;
mod dispatcher;
mod finder;
mod job;
mod layout;
mod leases;
mod listing;
mod next;
mod outcome;
mod restored;
mod retry_policy;
mod waiter;
mod worker;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

pub use self::admin::{DeadJob, QueueStats};
pub use self::delayed::Delayed;
use self::delayed::Due;
use self::finder::JobFinder;
pub use self::job::Job;
pub use self::layout::JobState;
use self::layout::Layout;
use self::leases::SpareLeases;
pub use self::listing::JobInfo;
use self::retry_policy::RetryPolicy;
pub use self::worker::RunningJob;
use super::supervisor::{DEFAULT_DRAIN, JobTimeout, OnFailure, RetryDelay};
use crate::backend::{Backoff, sleep};
use crate::types::Mutex;
use crate::{Capabilities, Error, ErrorKind, Handle, IntoValue, Kvdb, NativeTxn, Result, TxnOp};

/// How long a job stays claimed after its worker has died.
const TTL: Duration = Duration::from_secs(16);

/// A worker takes the first job again if no worker of its `Queue` has lost a job to another one for this long.
const SPREAD_LASTS: Duration = Duration::from_secs(1);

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
///     let user: String = job.json()?; // after an error, the job is retried
///     job.finish_with([txn::put(format!("sent/{user}"), "yes")]).await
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
struct Shared {
    leases: Arc<Mutex<SpareLeases>>,
    finder: JobFinder,
    contention: next::Contention,
    /// When the claims were last checked for those without a lease.
    claims_checked: Mutex<Option<Instant>>,
    /// Each claim that waits for the store's reply holds a clone.
    claiming: Arc<()>,
}

impl Shared {
    fn new(kv: &Handle) -> Arc<Self> {
        Arc::new(Self {
            leases: Arc::default(),
            finder: JobFinder::new(kv.capabilities().contains(Capabilities::NATIVE_TXN)),
            contention: next::Contention::default(),
            claims_checked: Mutex::default(),
            claiming: Arc::default(),
        })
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
            shared: Shared::new(kv),
        }
    }

    /// Sets how often a job is tried before it is dead-lettered. `u32::MAX` never gives up. The default is 5 for
    /// [`next`](Self::next), and enough for an hour in [`run_until`](Self::run_until). The worker with the lowest limit decides.
    ///
    /// Without this setting, `next` uses the default of `run_until` for a job that another worker has granted more than 5 attempts.
    #[must_use]
    pub fn tries(mut self, tries: u32) -> Self {
        self.tries = Some(tries.max(1));
        self
    }

    /// Sets after what time a job is retried if its worker died or dropped it. 16 s by default. Only workers need this.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        // The leases of the old clones have another TTL.
        self.shared = Shared::new(&self.kv);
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
    /// their clocks. Workers that compete choose among the first 1,024 free jobs.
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
    /// The last part of the operation's [key](TxnOp::key) is the job's id.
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

    /// Delays the jobs of the following put. No worker gets such a job before it is due by that worker's clock.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    /// let mail = kvdb::recipes::Queue::new(&kv, "mail");
    /// let id = mail.after(Duration::from_secs(3 * 24 * 3600)).put_value("remind user 7").await?;
    /// assert_eq!(mail.stats().await?.scheduled, 1);
    ///
    /// // The user has replied in time.
    /// assert!(mail.cancel(&id).await?);
    /// # Ok(()) }
    /// ```
    #[doc(alias("delay", "schedule"))]
    pub const fn after(&self, delay: Duration) -> Delayed<'_> {
        Delayed { queue: self, due: Due::After(delay) }
    }

    /// As [`Queue::after`], with the time at which the jobs are due. A time in the past puts them before later jobs.
    pub const fn at(&self, time: SystemTime) -> Delayed<'_> {
        Delayed { queue: self, due: Due::At(time) }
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
        outcome::report_start(self);
        let mut backoff = Backoff::new();
        loop {
            match next::wait_and_claim(self).await {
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

    /// Returns whether a key has the name of a claim of a job. A copy of a claim without its lease counts as expired.
    ///
    /// ```
    /// assert!(!kvdb::recipes::Queue::is_claim("insurance/claims/7"));
    /// ```
    #[must_use]
    pub fn is_claim(key: &str) -> bool {
        layout::claimed_id(key).is_some()
    }

    /// Returns whether a worker needs this transaction to wait for a job, to claim it, or to end it with a small result.
    #[doc(hidden)] // For a store that is full.
    #[must_use]
    pub fn is_worker_step(txn: &NativeTxn) -> bool {
        layout::is_worker_step(txn)
    }

    fn layout(&self) -> Layout<'_> {
        Layout { queue: &self.name }
    }

    const fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy { tries: self.tries, backoff: self.backoff, ttl: self.ttl }
    }

    fn now(&self) -> SystemTime {
        self.kv.engine().now()
    }

    /// Returns the store to send batches to, or `None` if each claim and each finish must be a request of its own.
    fn batch_store(&self) -> Option<Arc<dyn Kvdb>> {
        self.kv.for_nested_txns().filter(|_| self.kv.capabilities().contains(Capabilities::NATIVE_TXN))
    }
}

fn runtime_ended() -> Error {
    Error::new(ErrorKind::Closed, "the runtime in which the store was opened has ended")
}
