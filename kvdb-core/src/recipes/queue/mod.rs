//! A work queue: every job is done by one worker at a time, until one reports it as finished (contract 13.16).
//!
//! Keys below the name of the queue: `jobs/<id>` has the value of a job; ids are in the order of the puts. `claims/<id>` is
//! there while a worker has the job, attached to a lease of its own, so it goes with the worker. `tries/<id>` counts the
//! claims. `dead/<id>` is a job that was claimed too often without being finished.
//!
//! Timing: a worker takes the first free job at once, by a look at the head and a claim. If there is none, it queues up for the *watch lock*
//! `<name>/turn`. Its holder watches for jobs; the others send nothing meanwhile. Later workers leave the first free
//! jobs to those that wait. After a crash of a worker its job is free within the TTL plus the slack of the store, and so is
//! the watch lock within [`WATCH_LOCK_TTL`], if the worker had it. The same holds for a worker whose future is not polled.
//!
//! Loss: [`Job::lost`] reports it, and writes with the fence of a lost job are refused.

mod head;
mod stats;

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::Instrument;

use self::head::{Ask, Head};
pub use self::stats::QueueStats;
use super::KeptLease;
use crate::backend::Backoff;
use crate::types::reads_value;
use crate::{
    Capabilities, Error, ErrorKind, Fence, Handle, IntoValue, KvPair, Kvdb, KvdbExt, LockLayout, LockOptions, Result,
    TxnOp, TxnResult, builders::TxnBuilder, txn,
};

/// How often a job is claimed before it is put aside.
const TRIES: u32 = 5;

/// How long a job stays claimed after its worker has died.
const TTL: Duration = Duration::from_secs(16);

/// If the first waiting worker dies or is no longer polled, the other waiting workers get no job for this long.
const WATCH_LOCK_TTL: Duration = Duration::from_secs(5);

/// The layouts of other programs would take the queue's own keys for waiters.
const WATCH_LOCK_LAYOUT: LockLayout = LockLayout::Kvdb;

/// Workers that want the same job choose among more jobs, at most this many.
const SPREAD: usize = 64;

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
/// A job that was dropped because its work failed comes again after the TTL, 16 s by default. So a short outage of something
/// that the work needs does not use up all tries. [`Job::give_back`] lets another worker have it at once.
///
/// A job that hangs stays with its worker: use `tokio::time::timeout` for the work. If a worker is killed while it waits for a
/// job, the others that wait get none for about 5 s; on Consul it takes longer.
///
/// Keep the queue, and give clones of it to the tasks of a process: they share what they have read. On Consul and ZooKeeper a new
/// `Queue` reads the ids of all jobs for its first one.
///
/// Jobs that were tried too often are put aside, until somebody decides about them:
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
    tries: u32,
    ttl: Duration,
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
        std::mem::take(&mut self.finished.lock().unwrap_or_else(PoisonError::into_inner))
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
            tries: TRIES,
            ttl,
            shared: Arc::default(),
        }
    }

    /// Sets how often a job is tried before it is put aside as dead. 5 by default; `u32::MAX` never gives up. Only workers need
    /// this: the one that claims the job decides.
    #[must_use]
    pub fn tries(mut self, tries: u32) -> Self {
        self.tries = tries.max(1);
        self
    }

    /// Sets after what time a job comes again if its worker died or dropped it. 16 s by default. Only workers need this.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        // The leases of the old clones have another TTL.
        (self.ttl, self.shared) = (ttl, Arc::default());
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
    pub async fn put(&self, value: impl IntoValue + Send) -> Result<String> {
        let (id, value) = (new_id(), value.into_value());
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

    /// Waits for a job and claims it. Several workers that wait get jobs in the order in which they came. They can also be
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
    /// If the future is dropped, no job stays claimed. A job that was being claimed has used up one try.
    pub async fn next(&self) -> Result<Job> {
        let mut backoff = Backoff::new();
        loop {
            match self.try_next().await {
                Err(error)
                    if super::follow::is_temporary(&error)
                        || matches!(error.kind(), ErrorKind::LockLost | ErrorKind::LeaseNotFound) =>
                {
                    tracing::debug!(%error, queue = self.name, "looking for a job again");
                    backoff.pause().await;
                }
                result => return result,
            }
        }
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

    /// Returns the jobs that were claimed too often without being finished. The keys are their ids.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn dead(&self) -> Result<Vec<KvPair>> {
        let directory = self.key("dead", "");
        let mut dead = self.kv.list(&directory).await?;
        for pair in &mut dead {
            pair.key.drain(..directory.len());
        }
        Ok(dead)
    }

    /// Puts a dead job back into the queue, as if it had never been tried. On Consul and ZooKeeper up to 1/64 of the backlog can
    /// pass it at each worker.
    ///
    /// # Errors
    /// `NotFound` if no dead job has this id.
    pub async fn revive(&self, id: &str) -> Result<()> {
        let dead = self.key("dead", id);
        loop {
            let Some(job) = self.kv.get(&dead).await? else {
                return Err(Error::new(ErrorKind::NotFound, "no dead job has this id").with_key(dead));
            };
            let moved = self
                .kv
                .txn()
                .when(txn::modified(&*dead).eq(job.modified_index))
                .then(txn::delete(&*dead))
                .then(txn::put(self.key("jobs", id), job.value));
            if moved.await?.succeeded {
                return Ok(());
            }
        }
    }

    async fn try_next(&self) -> Result<Job> {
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
            layout: Some(WATCH_LOCK_LAYOUT),
            ttl: Some(ttl),
            hold: Some(Duration::ZERO),
            wait: Some(Duration::MAX),
            skips_delay: true,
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
            tokio::select! {
                biased;
                error = end_of(lock) => return Err(error),
                change = changes.next() => drop(change.transpose()?),
            }
        }
    }

    /// Claims the first free job. Without the watch lock, leaves the first jobs to those who wait already. Returns `None` if no
    /// other one is there.
    async fn take(&self, is_first: bool) -> Result<Option<Job>> {
        let spread = self.shared.spread.load(Ordering::Relaxed).max(1);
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
                    next_spread = ask.spread;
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
        let spare = {
            let mut leases = self.leases();
            leases.retain(|lease| !lease.kept.is_lost());
            leases.pop()
        };
        let mut lease = match spare {
            Some(lease) => lease,
            None => {
                let kept = self.kv.lease(self.ttl).keep_alive().await?;
                ClaimLease { set_job: Box::new(self.kv.engine().sweep(&kept, &key("claims"))?), kept }
            }
        };
        (lease.set_job)(Some(id));
        let mut tries: Option<KvPair> = None;
        let outcome = loop {
            let tried: u32 = tries.as_ref().and_then(|tries| tries.text()?.parse().ok()).unwrap_or(0);
            if tried >= self.tries {
                break self.put_aside(id, tries.as_ref()).await?;
            }
            let attempt = tried + 1;
            let reply = self
                .if_free(id, tries.as_ref())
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
                    // If the job is dropped, the claim stays until the lease has expired.
                    lease.kept.revoke_on_drop(false);
                    let job = Job { id: id.to_owned(), value, attempt, queue: self.clone(), lease, fence };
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
        self.leases().push(lease);
        Ok(outcome)
    }

    /// Puts a job aside that was tried too often.
    async fn put_aside(&self, id: &str, tries: Option<&KvPair>) -> Result<Claim> {
        let Some(job) = self.kv.get(&self.key("jobs", id)).await? else { return Ok(Claim::Gone) };
        let ended = ["jobs", "tries"].map(|kind| txn::delete(self.key(kind, id)));
        let all = ended.into_iter().fold(self.if_free(id, tries), |all, op| all.then(op));
        let moved = all.then(txn::put(self.key("dead", id), job.value)).await?;
        tracing::debug!(id, moved.succeeded, queue = self.name, "the job was tried too often");
        Ok(if moved.succeeded { Claim::PutAside } else { Claim::Taken })
    }

    /// A transaction that has no effect if the job is gone, or was claimed since `tries` was read.
    fn if_free(&self, id: &str, tries: Option<&KvPair>) -> TxnBuilder<'_, Handle> {
        let untried = match tries {
            Some(tries) => txn::modified(self.key("tries", id)).eq(tries.modified_index),
            None => txn::absent(self.key("tries", id)),
        };
        self.kv.txn().when(txn::absent(self.key("claims", id))).when(txn::present(self.key("jobs", id))).when(untried)
    }

    /// Whether the head keeps the ids of the backlog.
    fn keeps_ids(&self) -> bool {
        !self.kv.capabilities().contains(Capabilities::NATIVE_TXN)
    }

    /// Notes that a job has left the queue.
    fn forget(&self, id: &str) {
        if self.keeps_ids() {
            self.shared.finished.lock().unwrap_or_else(PoisonError::into_inner).push(id.to_owned());
        }
    }

    fn watch_lock_name(&self) -> String {
        format!("{}/turn", self.name)
    }

    fn leases(&self) -> MutexGuard<'_, Vec<ClaimLease>> {
        self.shared.leases.lock().unwrap_or_else(PoisonError::into_inner)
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

reads_value!(Job, value, id);

/// A job that this worker has. Returned by [`Queue::next`].
///
/// If it is dropped without [`Job::finish`], it comes again after the TTL of the queue. After too many tries it is put aside.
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
///             Err(_) => job.fail(), // it comes again after the TTL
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
#[must_use = "the job comes again when this is dropped"]
pub struct Job {
    /// Its id. It stays the same at every try.
    pub id: String,
    /// Its value.
    pub value: Bytes,
    /// 1 for the first try, 2 for the second.
    pub attempt: u32,
    queue: Queue,
    lease: ClaimLease,
    fence: Fence,
}

impl Job {
    /// Removes the job from the queue.
    ///
    /// # Errors
    /// `LockLost` if the job was lost: another worker may have it. If the outcome is unknown, the job may be done again.
    ///
    /// # Cancel safety
    /// If the future is dropped, the job is removed or comes again.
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
    /// one transaction, see `kv.limits()`. After any error the job comes again.
    pub async fn finish_with(self, results: impl IntoIterator<Item = TxnOp>) -> Result<()> {
        let ended = ["jobs", "tries", "claims"].map(|kind| txn::delete(self.queue.key(kind, &self.id)));
        let all = ended.into_iter().chain(results).fold(self.queue.kv.txn(), |all, op| all.then(op));
        all.fenced_by(&self).await?.or_err()?;
        self.queue.forget(&self.id);
        let mut lease = self.lease;
        lease.kept.revoke_on_drop(true);
        (lease.set_job)(None);
        self.queue.leases().push(lease);
        Ok(())
    }

    /// Ends this try, because the work failed. The job comes again after the TTL of the queue. The same as dropping it.
    pub fn fail(self) {}

    /// Gives the job to another worker at once, without counting this try: for a worker that shuts down.
    ///
    /// # Errors
    /// `LockLost` if the job was lost. If the store cannot be reached, another worker gets the job when it is back, and the
    /// try counts.
    pub async fn give_back(self) -> Result<()> {
        let key = |kind| self.queue.key(kind, &self.id);
        let earlier = txn::put(key("tries"), (self.attempt - 1).to_string());
        self.queue.kv.txn().fenced_by(&self).then(earlier).then(txn::delete(key("claims"))).await?.or_err()?;
        self.lease.kept.close().await
    }

    /// Resolves when another worker may get the job, because the store was out of reach for too long.
    pub async fn lost(&self) {
        self.lease.kept.lost().await;
    }

    /// Returns the earliest moment at which the claim of the job can expire: one TTL after the last successful keep-alive was
    /// sent. `None` once the job is lost. Work that needs time to stop watches this, as with
    /// [`LockGuard::valid_until`](crate::LockGuard::valid_until). A job has no lock delay on Consul.
    #[must_use]
    pub fn valid_until(&self) -> Option<std::time::Instant> {
        self.lease.kept.valid_until()
    }

    /// Returns a fence for writes that must not happen after the job was lost: `kv.put(..).fenced_by(&job)`.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.fence.clone()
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

fn id_of(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// An id that is greater than all earlier ones of this process, and than older ones of others as far as clocks agree.
fn new_id() -> String {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
    let last = LAST.fetch_max(now, Ordering::Relaxed);
    let time = if last < now { now } else { LAST.fetch_add(1, Ordering::Relaxed) + 1 };
    format!("{time:016x}-{:08x}", crate::random::within(0..=u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_rise() {
        let ids: Vec<String> = (0..1000).map(|_| new_id()).collect();
        assert!(ids.is_sorted(), "{ids:?}");
    }
}
