//! A work queue. Each job is held by one worker at a time, until a worker finishes it (contract 13.16).
//!
//! | module | job |
//! |---|---|
//! | [`layout`] | the keys, the states of a job and its transitions. Start here |
//! | [`finder`] | finds the first waiting jobs |
//! | [`claim`] | sends claims and reads their replies |
//! | [`waiter`] | what a worker does while no job is waiting |
//! | [`job`], [`outcome`], [`retry_policy`] | a claimed job, how its attempt ends, and whether it gets another |
//! | [`dispatcher`], [`candidates`] | the claim loop, which claims and finishes many jobs with one request |
//! | [`next`], [`worker`] | how [`Queue::next`] and [`Queue::run_until`] run that loop |
//! | [`leases`], [`restored`] | the leases of claims, and claims that have lost theirs in an import |
//! | [`groups`], [`throttle`] | limit how many jobs of a group run, and how often jobs start |
//! | [`inbox`] | moves the jobs that apps have added in SQL into the queue |
//! | [`sweeper`] | deletes the records of ended jobs |
//! | [`new_job`], [`control`], [`admin`], [`listing`] | the methods for producers and operators |
//!
//! A worker searches for the first waiting job and claims it immediately. If there is none, the worker queues for the
//! *watch lock*. Only the holder of that lock watches for jobs, and the other idle workers do not poll the store. Busy
//! workers leave the first jobs to the idle ones.
//!
//! If a worker crashes, its job is released within the TTL plus the store's slack, and the watch lock within 5 s. A
//! worker also loses the watch lock if its future is not polled for 5 s.
//!
//! If a worker loses its job, [`Job::lost`] resolves, and the store rejects writes that use the job's fence.

mod admin;
mod candidates;
mod claim;
mod control;
mod dispatcher;
mod finder;
mod groups;
pub(crate) mod inbox;
mod job;
mod layout;
mod leases;
mod listing;
mod new_job;
mod next;
mod outcome;
mod restored;
mod retry_policy;
mod sweeper;
mod throttle;
mod waiter;
mod worker;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvdb_core::backend::Backoff;
use kvdb_core::for_recipes::sleep;
use kvdb_core::{CallOptions, Capabilities, Error, ErrorKind, Handle, IntoValue, Kvdb, Result, Txn, TxnOp, TxnReply};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::admin::{DeadJob, QueueStats};
use self::finder::JobFinder;
use self::inbox::Mover;
pub use self::job::Job;
use self::layout::Layout;
pub use self::layout::{JobState, Priority};
use self::leases::SpareLeases;
pub use self::listing::JobInfo;
pub use self::new_job::{Delayed, NewJob};
use self::retry_policy::RetryPolicy;
use self::sweeper::Sweeper;
use self::throttle::Throttle;
pub use self::worker::RunningJob;
use super::supervisor::{DEFAULT_DRAIN, JobTimeout, OnFailure, RetryDelay, is_interruption};

/// How long a job stays claimed after its worker has died.
const TTL: Duration = Duration::from_secs(16);

/// How long workers keep picking jobs at random after another worker has claimed a job that they wanted.
const SPREAD_LASTS: Duration = Duration::from_secs(1);

/// A work queue with at-least-once delivery.
///
/// Use a queue to share jobs among many concurrent workers, with each job going to one of them. In every worker
/// process, call [`run_until`](Self::run_until), which retries failed jobs with a backoff, survives outages, and shuts
/// down gracefully:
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
/// A job can have a [delay](Self::after), a [priority](Self::priority), a [key](Self::with_key) that prevents duplicates,
/// a [group](Self::group), and [a record](Self::keep_finished) of its result. To write your own worker loop, use [`next`](Self::next), which
/// claims a single job.
///
/// A job can run twice. If a worker dies or loses its job, another worker receives the job, even if the first had just
/// completed the work. To store each result only once, use [`RunningJob::finish_with`], which writes the result and
/// removes the job atomically.
///
/// A job that hangs stays with its worker unless you set a [`job_timeout`](Self::job_timeout).
///
/// If a worker is killed while it is waiting for a job, the other waiting workers receive no jobs for about 5 seconds,
/// or longer on Consul.
///
/// Reuse the queue and give clones of it to your process's tasks, because clones share what they have read. On Consul
/// and ZooKeeper, a new `Queue` has to read every job's id to find its first job.
///
/// When a job has used up its attempts, it is dead-lettered and kept until you decide what to do with it:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use std::time::Duration;
/// # use kvdb::recipes::Queue;
/// # let setup = Queue::new(&kv, "emails");
/// # setup.put("ann").await?;
/// # let began = tokio::sync::Notify::new();
/// # let reject = async |job: kvdb::recipes::RunningJob| { began.notify_one(); job.dead_letter("no mailbox").await };
/// # setup.run_until(began.notified(), reject).await?;
/// let emails = Queue::new(&kv, "emails").tries(3).ttl(Duration::from_secs(60));
/// println!("{} emails are not sent", emails.len().await?);
/// for email in emails.dead().await? {
///     println!("failed 3 times: {:?}", email.text());
///     emails.revive(&email.key).await?; // tries it 3 times again
/// }
/// # assert_eq!(emails.len().await?, 1);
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
    per_group: Option<u32>,
    throttle: Option<Throttle>,
    drain: Duration,
    job_timeout: JobTimeout,
    backoff: Option<RetryDelay>,
    /// Whether this clone belongs to a `run_until` call, which retries failed jobs with a backoff.
    is_supervised: bool,
    on_failure: OnFailure<String>,
    shared: Arc<QueueState>,
}

/// What the clones of a queue share.
#[derive(derive_more::Debug)]
#[debug("QueueState {{ leases: {leases:?}, .. }}")]
struct QueueState {
    leases: Arc<Mutex<SpareLeases>>,
    finder: JobFinder,
    contention: next::Contention,
    /// When a clone last checked the claims.
    claims_checked: Mutex<Option<Instant>>,
    /// Counts the claims in flight: each holds a clone of this `Arc`.
    claiming: Arc<()>,
    sweeper: Sweeper,
    mover: Mover,
    created: Instant,
}

impl QueueState {
    fn new(kv: &Handle) -> Arc<Self> {
        Arc::new(Self {
            leases: Arc::default(),
            finder: JobFinder::new(kv.capabilities().contains(Capabilities::NATIVE_TXN)),
            contention: next::Contention::default(),
            claims_checked: Mutex::default(),
            claiming: Arc::default(),
            sweeper: Sweeper::default(),
            mover: Mover::default(),
            created: Instant::now(),
        })
    }
}

impl Queue {
    /// Returns the queue with the given name.
    ///
    /// A queue is a directory in the store. This function does not contact the store.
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
            per_group: None,
            throttle: None,
            drain: DEFAULT_DRAIN,
            job_timeout: JobTimeout::default(),
            backoff: None,
            is_supervised: false,
            on_failure: OnFailure::default(),
            shared: QueueState::new(kv),
        }
    }

    /// Sets how many times a job is tried before it is dead-lettered.
    ///
    /// By default, [`next`](Self::next) allows 5 attempts, and [`run_until`](Self::run_until) allows enough to keep
    /// retrying for an hour. Pass `u32::MAX` to retry forever.
    ///
    /// If workers have different limits, the lowest one applies. If you set no limit and another worker has already
    /// granted a job more than 5 attempts, `next` uses `run_until`'s default for that job.
    #[must_use]
    pub fn tries(mut self, tries: u32) -> Self {
        self.tries = Some(tries.max(1));
        self
    }

    /// Sets how long it takes for a job to be retried after its worker has died or dropped it.
    ///
    /// The default is 16 seconds. Only workers need this setting.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        // Stop sharing state with earlier clones, because their leases have a different TTL.
        self.shared = QueueState::new(&self.kv);
        self
    }

    /// Same as [`id`](Self::id).
    #[must_use]
    pub fn worker_id(mut self, id: impl Into<String>) -> Self {
        self.worker_id = Some(id.into());
        self
    }

    /// Adds a job to the queue and returns its unique id, which is never reused.
    ///
    /// Jobs from one process are handed out in the order in which they were added. Jobs from different processes are
    /// ordered by those processes' clocks. When workers compete for jobs, they choose among the first 1,024 free ones.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if the write fails. If its outcome is unknown, the job
    /// may have been added, so calling `put` again may create a duplicate.
    ///
    /// If duplicates matter, give the job a [key](Self::with_key).
    #[doc(alias("push", "enqueue"))]
    pub async fn put(&self, value: impl IntoValue + Send) -> Result<String> {
        NewJob::new(self).put(value).await
    }

    /// Adds a job whose value is serialized as JSON, and returns the job's id.
    ///
    /// Workers can read the value with [`Job::json`].
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be serialized as JSON. Otherwise, it fails like [`Queue::put`].
    pub fn put_value<T: serde::Serialize + ?Sized>(&self, value: &T) -> impl Future<Output = Result<String>> + Send {
        NewJob::new(self).put_value(value)
    }

    /// Returns an operation that adds a job as part of a transaction.
    ///
    /// Use this to add a job atomically with other writes, or under a leader's fence. Pass the operation to
    /// `txn().then(..)`, [`Tx::write`](kvdb_core::Tx::write) or a `finish_with` method:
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
    ///
    /// The transaction must use the same store and domain as the queue, or no worker will see the job. Commit it soon,
    /// because the job's position in the queue is determined when you call `put_op`.
    ///
    /// This method does not contact the store. The job's id is the last part of the operation's [key](TxnOp::key).
    #[must_use = "the job is added when a transaction commits this"]
    pub fn put_op(&self, value: impl IntoValue) -> TxnOp {
        NewJob::new(self).put_op(value)
    }

    /// Like [`Queue::put_op`], but serializes the value as JSON.
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be serialized as JSON.
    pub fn put_value_op<T: serde::Serialize + ?Sized>(&self, value: &T) -> Result<TxnOp> {
        Ok(self.put_op(kvdb_core::for_recipes::to_json(value)?))
    }

    /// Schedules jobs to become due after a delay.
    ///
    /// To add a delayed job, call one of the `put` methods on the returned value:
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
    ///
    /// A worker never receives the job before it is due according to that worker's own clock.
    ///
    /// A waiting worker checks the wall clock once a minute, so it can start a job up to a minute late after its
    /// machine has been suspended. On etcd, the cost per job grows with the number of delayed jobs and retries that are
    /// due at once.
    #[doc(alias("delay", "schedule"))]
    pub const fn after(&self, delay: Duration) -> Delayed<'_> {
        NewJob::new(self).after(delay)
    }

    /// Like [`Queue::after`], but schedules jobs to become due at the given time.
    ///
    /// If the time is in the past, the jobs are placed ahead of those that became due later.
    pub const fn at(&self, time: SystemTime) -> Delayed<'_> {
        NewJob::new(self).at(time)
    }

    /// Sets the priority of the jobs that you add through the returned value.
    ///
    /// Workers take every due job of a higher priority first, including retries, so a steady stream of such jobs keeps the
    /// others waiting. A busy worker can use the ids that it has read within the last second. On Consul and ZooKeeper, it can
    /// take up to 1/64 of the backlog before it sees a new job.
    pub const fn priority(&self, priority: Priority) -> NewJob<'_> {
        NewJob::new(self).priority(priority)
    }

    /// Keeps a record of the jobs that you add through the returned value, for `period` after they are finished or cancelled.
    ///
    /// The record has the time, the number of attempts and [the result](RunningJob::finish_with_value), but not the job's value.
    /// Read it with [`job`](Self::job) or [`wait`](Self::wait). The period is rounded up to whole seconds, and zero keeps no
    /// record. Workers delete the records whose period is over.
    pub const fn keep_finished(&self, period: Duration) -> NewJob<'_> {
        NewJob::new(self).keep_finished(period)
    }

    /// Gives a key to the job that you add through the returned value.
    ///
    /// If a job with this key exists, the put adds nothing, changes nothing, and returns that job's id:
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let exports = kvdb::recipes::Queue::new(&kv, "exports");
    /// let id = exports.with_key("export/7").put_value(&7).await?;
    /// assert_eq!(exports.with_key("export/7").put_value(&7).await?, id);
    /// assert_eq!(exports.len().await?, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// The key is any text of 1 to 1,024 bytes. It is free again once the job is finished, cancelled or discarded, and
    /// [its record](Self::keep_finished) is no longer kept. A dead job keeps its key.
    #[doc(alias("unique", "deduplicate"))]
    pub fn with_key(&self, key: impl Into<String>) -> NewJob<'_, String> {
        NewJob::new(self).with_key(key)
    }

    /// Waits for a job and claims it.
    ///
    /// Use this to write your own worker loop. In a service, use [`run_until`](Self::run_until) instead.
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
    /// Waiting workers receive jobs in FIFO order. They can also be tasks in one process that use clones of this queue.
    ///
    /// If your work fails and you drop the job, it is retried after the [TTL](Self::ttl). This delay keeps a
    /// dependency's short outage from using up all the attempts. To let another worker have the job immediately, call
    /// [`Job::give_back`]. If your work can hang, wrap it in `tokio::time::timeout`.
    ///
    /// Either poll the future until it completes, or drop it. If it is not polled for 5 seconds, it loses its position
    /// among the waiting workers. This can happen when another branch of the same `select!` is awaiting something slow.
    /// If the future was first in line, the other workers receive no jobs until it loses that position. If it was
    /// claiming a job when you stopped polling, that job stays claimed until you poll or drop the future.
    ///
    /// # Errors
    /// Fails only on errors that waiting cannot resolve, such as `PermissionDenied` and `Closed`. Returns `Unsupported`
    /// if the store lacks `LEASES`, and `InvalidArgument` if the [rate limit](Self::rate_limit) is invalid.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no job claimed. If the future was claiming a job, kvdb returns the job to the queue
    /// in the background. This does not count as an attempt unless the process exits or closes the handle first.
    #[doc(alias("pop", "dequeue"))]
    pub async fn next(&self) -> Result<Job> {
        self.check_rate_limit()?;
        outcome::report_start(self);
        let mut backoff = Backoff::new();
        loop {
            match next::wait_and_claim(self).await {
                Err(error) if is_interruption(&error) => {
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

    pub(crate) fn is_claiming(&self) -> bool {
        Arc::strong_count(&self.shared.claiming) > 1
    }

    /// Returns whether a key is named like a worker's claim on a job.
    ///
    /// ```
    /// assert!(!kvdb::recipes::Queue::is_claim("insurance/claims/7"));
    /// ```
    ///
    /// If you copy a claim without its lease, the copy counts as expired.
    #[must_use]
    pub fn is_claim(key: &str) -> bool {
        kvdb_core::for_recipes::is_job_claim(key)
    }

    /// Commits a transition.
    async fn commit(&self, transition: Txn) -> Result<TxnReply> {
        self.kv.txn_opts(transition, CallOptions::default()).await
    }

    fn layout(&self) -> Layout<'_> {
        Layout { queue: &self.name }
    }

    fn watch_lock(&self) -> String {
        self.layout().watch_lock(self.per_group)
    }

    const fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy { tries: self.tries, backoff: self.backoff, ttl: self.ttl }
    }

    fn now(&self) -> SystemTime {
        self.kv.engine().now()
    }

    /// Returns the store to send batches to, or `None` if each claim and each finish needs a separate request.
    fn batch_store(&self) -> Option<Arc<dyn Kvdb>> {
        self.kv.for_nested_txns().filter(|_| self.kv.capabilities().contains(Capabilities::NATIVE_TXN))
    }
}

fn runtime_ended() -> Error {
    Error::new(ErrorKind::Closed, "the runtime in which the store was opened has ended")
}

fn watch_ended() -> Error {
    Error::new(ErrorKind::WatchStopped, "the watch has ended")
}
