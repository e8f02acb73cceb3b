//! A work queue: every job is done by one worker at a time, until one reports it as finished (contract 13.16).
//!
//! Keys below the name of the queue: `jobs/<id>` has the value of a job; ids are in the order of the puts. `claims/<id>` is
//! there while a worker has the job, attached to a lease of its own, so it goes with the worker. It is empty, or
//! `failed` once the worker has reported a failure. `tries/<id>` counts the claims. `dead/<id>` is a job that was claimed too
//! often without being finished, and `why/<id>` has the time and the reason of its last failure as JSON, if a worker gave one.
//!
//! Timing: a worker takes the first free job at once, by a look at the head and a claim. If there is none, it queues up for the *watch lock*
//! `<name>/turn`. Its holder watches for jobs; the others send nothing meanwhile. Later workers leave the first free
//! jobs to those that wait. After a crash of a worker its job is free within the TTL plus the slack of the store, and so is
//! the watch lock within [`WATCH_LOCK_TTL`], if the worker had it. The same holds for a worker whose future is not polled.
//!
//! Loss: [`Job::lost`] reports it, and writes with the fence of a lost job are refused.

mod dead;
mod head;
mod job;
mod outcome;
mod restored;
mod stats;
mod worker;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use futures_util::future::OptionFuture;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument;

pub use self::dead::DeadJob;
use self::head::{Ask, Head};
pub use self::job::Job;
pub use self::stats::QueueStats;
pub use self::worker::RunningJob;
use super::KeptLease;
use super::supervisor::{DEFAULT_DRAIN, OnFailure};
use crate::backend::{Backoff, sleep};
use crate::random::Generator;
use crate::types::{Cancellation, Mutex};
use crate::{
    Capabilities, Error, ErrorKind, Handle, IntoValue, KvPair, Kvdb, KvdbExt, LockLayout, LockOptions, Result, TxnOp,
    TxnResult, builders::TxnBuilder, txn,
};

/// How often a job is claimed before it is put aside.
const TRIES: u32 = 5;

/// How long a job stays claimed after its worker has died.
const TTL: Duration = Duration::from_secs(16);

/// The value of a claim that only delays the next try. Workers do not read it.
const FAILED: &str = "failed";

/// If the first waiting worker dies or is no longer polled, the other waiting workers get no job for this long.
const WATCH_LOCK_TTL: Duration = Duration::from_secs(5);

/// The layouts of other programs would take the queue's own keys for waiters.
const WATCH_LOCK_LAYOUT: LockLayout = LockLayout::Kvdb;

/// Workers that want the same job choose among more jobs, at most this many.
const SPREAD: usize = 64;

/// A worker takes the first job again if no worker of its `Queue` has lost a job to another one for this long.
const SPREAD_LASTS: Duration = Duration::from_secs(1);

/// How often a waiting worker searches for claims without a lease, at most. A busy one does that once per TTL.
const SEARCH_WHILE_WAITING: Duration = Duration::from_secs(1);

/// After so many claims that others won, a worker looks at the head again.
const CONFLICTS_PER_LOOK: u32 = 3;

/// A work queue. Many workers can work at the same time, and each job is given to one of them.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::Queue;
///
/// let emails = Queue::new(&kv, "emails");
/// emails.put("welcome user 7").await?;
///
/// // In each worker, usually in a loop:
/// let job = emails.next().await?;
/// println!("sending: {:?}", job.value);
/// job.finish().await?;
/// # Ok(()) }
/// ```
///
/// A job whose worker dies, drops it or loses it is given to another one. So a job can be done twice, also because its
/// worker died after the work and before [`Job::finish`]. [`Job::finish_with`] writes the result and removes the job in one
/// step, so that each result is there once.
///
/// A job that was dropped because its work failed is retried after the TTL, 16 s by default. So a short outage of something
/// that the work needs does not use up all attempts. [`Job::give_back`] lets another worker have it immediately.
///
/// A job that hangs stays with its worker: use `tokio::time::timeout` for the work. If a worker is killed while it waits for a
/// job, the others that wait get none for about 5 s; on Consul it takes longer.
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
    on_failure: OnFailure<String>,
    /// Ends the wait for a job, but not a claim that was sent.
    cancellation: Cancellation,
    shared: Arc<Shared>,
}

/// What the clones of a queue share.
#[derive(Default)]
struct Shared {
    /// The leases of finished jobs. The next jobs need no new ones.
    leases: Mutex<Vec<ClaimLease>>,
    /// Only spawned tasks lock it, so a worker that is not polled does not block other workers. Lock it before the other mutexes.
    head: tokio::sync::Mutex<Head>,
    /// How often workers have asked for a job.
    tickets: AtomicU64,
    /// The jobs that have left the queue since the last look, if the head keeps ids.
    finished: Mutex<Vec<String>>,
    /// Among how many jobs a worker picks one: more than the first if others were faster lately.
    spread: AtomicUsize,
    /// When another worker was faster last.
    overtaken: Mutex<Option<Instant>>,
    /// Whether the last look has seen a claim.
    has_claims: AtomicBool,
    /// When the claims were last searched for those without a lease.
    searched: Mutex<Option<Instant>>,
    /// Each claim that waits for the store's reply holds a clone.
    claiming: Arc<()>,
}

/// A lease that carries one claim after another.
struct ClaimLease {
    kept: KeptLease,
    set_job: Box<SetJob>,
}

/// Sets the id of the job whose claim belongs on a lease. The engine deletes all other claims of that lease: those of
/// finished jobs come back if the store loses its last writes.
type SetJob = dyn FnMut(Option<&str>) + Send + Sync;

impl fmt::Debug for ClaimLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kept.fmt(f)
    }
}

impl Shared {
    fn draw_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::SeqCst)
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
            on_failure: OnFailure::default(),
            cancellation: Cancellation::default(),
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
        let (id, value) = (new_id(self.kv.engine().random()), value.into_value());
        self.kv.create(&self.key("jobs", &id), value).await?;
        Ok(id)
    }

    /// Adds a job with a value as JSON, which [`Job::json`] reads. Returns its id.
    ///
    /// # Errors
    /// As [`Queue::put`]; `Serialization` if the value cannot be written as JSON.
    pub fn put_value<T: serde::Serialize + ?Sized>(&self, value: &T) -> impl Future<Output = Result<String>> + Send {
        let value = crate::types::to_json(value);
        async move { self.put(value?).await }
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
        txn::put(self.key("jobs", &new_id(self.kv.engine().random())), value)
    }

    /// As [`Queue::put_op`], with the value as JSON.
    ///
    /// # Errors
    /// `Serialization`.
    pub fn put_value_op<T: serde::Serialize + ?Sized>(&self, value: &T) -> Result<TxnOp> {
        Ok(self.put_op(crate::types::to_json(value)?))
    }

    /// Waits for a job and claims it. Several workers that wait get jobs in FIFO order. They can also be
    /// tasks of one process, with clones of this queue.
    ///
    /// Poll the future until it returns, or drop it. If it is not polled for 5 s, for example because another branch of the same
    /// `select!` is awaiting something long, it loses its position among the waiting workers. If it was the first, the other workers get no
    /// jobs until then. A job that was being claimed at that moment stays claimed until the future is polled or dropped.
    ///
    /// # Errors
    /// Only errors that waiting does not solve, such as `PermissionDenied` and `Closed`; `Unsupported` without LEASES.
    ///
    /// # Cancel safety
    /// If the future is dropped, no job stays claimed. A job that was being claimed has used up one attempt.
    #[doc(alias("pop", "dequeue"))]
    pub async fn next(&self) -> Result<Job> {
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

    /// Returns whether a claim waits for the store's reply, so that dropping [`Queue::next`] now may use up an attempt.
    #[doc(hidden)] // For the command.
    #[must_use]
    pub fn is_claiming(&self) -> bool {
        Arc::strong_count(&self.shared.claiming) > 1
    }

    /// Returns how many jobs are not finished, including those that workers have. Dead ones do not count.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn len(&self) -> Result<u64> {
        self.kv.count(&self.key("jobs", "")).await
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
        if let Some(job) = self.take(false).await? {
            return Ok(job);
        }
        let (first, is_first) = oneshot::channel();
        let (polled, polls) = watch::channel(());
        // The task ends when this is dropped.
        let mut lock = JoinSet::new();
        lock.spawn_on(self.clone().hold_watch_lock(first, polls), self.kv.engine().runtime());
        let polling = async {
            loop {
                polled.send_replace(());
                tokio::time::sleep(WATCH_LOCK_TTL / 5).await;
            }
        };
        let waiting = async {
            let job = async {
                if is_first.await.is_err() {
                    return Err(end_of(&mut lock).await);
                }
                self.wait(&mut lock).await
            };
            tokio::select! {
                biased;
                job = job => job,
                never = polling => never,
            }
        };
        self.kv.engine().within(waiting).await
    }

    /// Waits for the watch lock and holds it while the future of the worker is polled. Returns why it ended.
    async fn hold_watch_lock(self, first: oneshot::Sender<()>, mut polls: watch::Receiver<()>) -> Error {
        let (name, ttl) = (self.watch_lock_name(), self.kv.limits().nearest_ttl(WATCH_LOCK_TTL));
        // It may be held for as long as there are no jobs, whatever `lock_hold` is.
        let options = LockOptions {
            id: self.worker_id.clone(),
            layout: Some(WATCH_LOCK_LAYOUT),
            ttl: Some(ttl),
            hold: Some(Duration::ZERO),
            wait: Some(Duration::MAX),
            skips_delay: true,
            cancellation: self.cancellation.clone(),
            purpose: crate::types::LockPurpose::Worker,
            ..LockOptions::default()
        };
        let unpolled = async { while let Ok(Ok(())) = tokio::time::timeout(WATCH_LOCK_TTL, polls.changed()).await {} };
        tokio::pin!(unpolled);
        let idle = || Error::new(ErrorKind::LockLost, "the worker does not poll its call");
        // A worker that is not polled also stops waiting for the lock. Otherwise it would delay the others.
        let lock = tokio::select! {
            biased;
            lock = self.kv.lock_opts(&name, options) => match lock {
                Ok(lock) => lock,
                Err(error) => return error,
            },
            () = &mut unpolled => return idle(),
        };
        let _ = first.send(());
        // The watch lock is released in the background.
        tokio::select! {
            biased;
            lost = lock.lost() => lost,
            () = self.cancellation.cancelled() => lock.release().await.err().unwrap_or_else(idle),
            () = &mut unpolled => idle(),
        }
    }

    /// Waits for a job as the first waiting worker.
    async fn wait(&self, lock: &mut JoinSet<Error>) -> Result<Job> {
        loop {
            if let Some(job) = self.take(true).await? {
                return Ok(job);
            }
            // Opened before looking again, so that no change is missed.
            let mut changes = self.kv.watch_tree(&self.name).await?;
            if let Some(job) = self.take(true).await? {
                return Ok(job);
            }
            // A claim that this deletes is a change, too.
            let has_claims = self.shared.has_claims.load(Ordering::Relaxed);
            let due = if has_claims { self.expire_restored_claims(SEARCH_WHILE_WAITING).await? } else { None };
            tokio::select! {
                biased;
                error = end_of(lock) => return Err(error),
                Some(()) = OptionFuture::from(due.map(tokio::time::sleep_until)) => {}
                change = changes.next() => drop(change.transpose()?),
            }
        }
    }

    /// Claims the first free job. Without the watch lock, leaves the first jobs to those who wait already. Returns `None` if no
    /// other one is there.
    async fn take(&self, is_first: bool) -> Result<Option<Job>> {
        let overtaken = || self.shared.overtaken.lock();
        let is_contended = overtaken().is_some_and(|at| at.elapsed() < SPREAD_LASTS);
        let spread = if is_contended { self.shared.spread.load(Ordering::Relaxed).max(1) } else { 1 };
        let mut ask = Ask { ticket: self.shared.draw_ticket(), is_first, spread, misses: 0 };
        let (mut next_spread, mut conflicts) = (spread / 2, 0_u32);
        while let Some(id) = self.pick(ask).await? {
            match self.claim(&id).await? {
                Claim::Won(job) => {
                    self.shared.spread.store(next_spread, Ordering::Relaxed);
                    return Ok(Some(*job));
                }
                Claim::PutAside => self.forget(&id),
                // A kept id may be old, so this is no sign of other workers that ask now.
                Claim::Gone if self.keeps_ids() => {
                    self.forget(&id);
                    ask.misses += 1;
                }
                Claim::Gone | Claim::Taken => {
                    // Others want the same job: each picks among more of them.
                    (ask.spread, ask.misses) = ((ask.spread * 2).min(SPREAD), 0);
                    (next_spread, *overtaken()) = (ask.spread, Some(Instant::now()));
                    conflicts += 1;
                    if conflicts % CONFLICTS_PER_LOOK == 0 {
                        ask.ticket = self.shared.draw_ticket();
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the id of a job to claim. Workers that ask at the same moment share one look at the store.
    async fn pick(&self, ask: Ask) -> Result<Option<Arc<str>>> {
        // The task ends when this is dropped.
        let (queue, mut task) = (self.clone(), JoinSet::new());
        let pick = async move { queue.shared.head.lock().await.pick(&queue, ask).await };
        task.spawn_on(pick.in_current_span(), self.kv.engine().runtime());
        task.join_next().await.and_then(|picked| picked.ok()).unwrap_or_else(|| Err(runtime_ended()))
    }

    /// Claims a job, or puts it aside if it was tried too often. The first request assumes that it was never tried.
    async fn claim(&self, id: &str) -> Result<Claim> {
        let key = |kind| self.key(kind, id);
        // No other job has this lease: whatever happens to this call, the claim goes with it.
        let mut lease = self.take_lease().await?;
        (lease.set_job)(Some(id));
        let _claiming = Arc::clone(&self.shared.claiming);
        let epoch = self.kv.engine().recovery().map_or(0, |recovery| recovery.epoch);
        let mut tries: Option<KvPair> = None;
        let outcome = loop {
            let tried: u32 = tries.as_ref().and_then(|tries| tries.text()?.parse().ok()).unwrap_or(0);
            if tried >= self.tries.unwrap_or(TRIES) {
                break self.put_aside(id, tries.as_ref()).await?;
            }
            let attempt = tried + 1;
            let reply = self
                .if_free(self.kv.txn(), id, tries.as_ref())
                .then(txn::put(key("claims"), "").lease(&lease.kept))
                .then(txn::put(key("tries"), attempt.to_string()))
                .then(txn::get(key("jobs")))
                .otherwise(txn::get(key("claims")))
                .otherwise(txn::get(key("tries")))
                .await?;
            let pair = |index: usize| reply.results.get(index).and_then(TxnResult::pair);
            match (reply.succeeded, pair(0), pair(1), pair(2)) {
                (true, Some(claim), _, Some(job)) => {
                    let (fence, value) = (self.kv.engine().fence(claim)?, job.value.clone());
                    let held_key = self.kv.engine().held_key(&lease.kept.id, &fence, epoch).await;
                    if held_key.is_lost() {
                        return Err(Error::new(ErrorKind::LockLost, "the store may have lost the claim"));
                    }
                    let job = Job::new(self, (id.to_owned(), value), attempt, lease, fence, held_key);
                    return Ok(Claim::Won(Box::new(job)));
                }
                (true, ..) => return Err(Error::new(ErrorKind::Internal, "the reply to a claim lacks the job")),
                (false, Some(_), ..) => break Claim::Taken,
                (false, None, Some(now), _) if tries.is_none() => tries = Some(now.clone()),
                (false, None, Some(now), _)
                    if tries.as_ref().is_some_and(|old| old.modified_index != now.modified_index) =>
                {
                    break Claim::Taken;
                }
                (false, ..) => break Claim::Gone,
            }
        };
        (lease.set_job)(None);
        self.shared.leases.lock().push(lease);
        Ok(outcome)
    }

    /// Returns a spare lease, or a new one.
    async fn take_lease(&self) -> Result<ClaimLease> {
        let spare = {
            let mut leases = self.shared.leases.lock();
            leases.retain(|lease| !lease.kept.is_lost());
            leases.pop()
        };
        if let Some(lease) = spare {
            return Ok(lease);
        }
        let kept = self.kv.lease(self.ttl).keep_alive().await?;
        Ok(ClaimLease { set_job: Box::new(self.kv.engine().sweep(&kept, &self.key("claims", "0"))?), kept })
    }

    /// Lets a transaction have no effect if the job is gone, or was claimed since `tries` was read.
    fn if_free<'a>(&self, all: TxnBuilder<'a, Handle>, id: &str, tries: Option<&KvPair>) -> TxnBuilder<'a, Handle> {
        let untried = match tries {
            Some(tries) => txn::modified(self.key("tries", id)).eq(tries.modified_index),
            None => txn::absent(self.key("tries", id)),
        };
        all.when(txn::absent(self.key("claims", id))).when(txn::present(self.key("jobs", id))).when(untried)
    }

    /// Whether the head keeps the ids of the backlog.
    fn keeps_ids(&self) -> bool {
        !self.kv.capabilities().contains(Capabilities::NATIVE_TXN)
    }

    /// Notes that a job has left the queue.
    fn forget(&self, id: &str) {
        if self.keeps_ids() {
            self.shared.finished.lock().push(id.to_owned());
        }
    }

    fn watch_lock_name(&self) -> String {
        format!("{}/turn", self.name)
    }

    fn key(&self, kind: &str, id: &str) -> String {
        format!("{}/{kind}/{id}", self.name)
    }
}

/// Returns why the watch lock of a worker ended.
async fn end_of(lock: &mut JoinSet<Error>) -> Error {
    match lock.join_next().await {
        Some(Ok(error)) => error,
        _ => runtime_ended(),
    }
}

fn runtime_ended() -> Error {
    Error::new(ErrorKind::Closed, "the runtime in which the store was opened has ended")
}

/// The outcome of a claim.
enum Claim {
    Won(Box<Job>),
    /// Another worker was faster.
    Taken,
    /// The job is finished or dead.
    Gone,
    /// The job was tried too often.
    PutAside,
}

fn id_of(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// An id that is greater than all earlier ones of this process, and than older ones of others as far as clocks agree.
fn new_id(random: &Generator) -> String {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
    let last = LAST.fetch_max(now, Ordering::Relaxed);
    let time = if last < now { now } else { LAST.fetch_add(1, Ordering::Relaxed) + 1 };
    format!("{time:016x}-{:08x}", random.within(0..=u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_rise() {
        let ids: Vec<String> = (0..1000).map(|_| new_id(&Generator::default())).collect();
        assert!(ids.is_sorted(), "{ids:?}");
    }
}
