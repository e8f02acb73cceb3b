//! Leader election (contract 13.13).
//!
//! Keys: those of the lock with the same name, `<domain>/_kvdb/lock/<name>/_kvdb/<unique id>`. Each candidate has one,
//! attached to the lease of its handle. It contains the candidate's id and value. The leader is the candidate whose key was
//! created first. So one key elects the leader, shows it and fences its writes: on every store, the record of a leader
//! exists exactly as long as it leads.
//!
//! Timing: each candidate watches only the one before it, and sends nothing meanwhile. If a leader resigns or is dropped,
//! the next one leads at once. If it crashes, the next one leads within the TTL (16 s unless set) plus the slack and lock delay of the
//! store. A leader considers itself lost when the store reports it, or when one TTL has passed since it sent its last
//! successful keep-alive. That is before the next one can lead.
//!
//! Loss: the campaign returns `Lost`. After it was read, the candidate enters the queue again, as the last one. A process
//! that was suspended notices the loss late. So use the fence for everything that only the leader may write.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use futures_core::Stream;
use futures_core::stream::BoxStream;
use futures_util::StreamExt;
use tracing::Instrument as _;

use super::lock_inspector::locks;
use super::supervisor::{DEFAULT_DRAIN, OnFailure};
use crate::backend::Backoff;
use crate::monitor::Report;
use crate::types::reads_value;
use crate::{
    AdminRequest, Bytes, CallOptions, Error, ErrorKind, Fence, Handle, IntoValue, Kvdb, LockHolder, LockOptions,
    Result, Revision,
};

mod campaign;
mod term;

pub use campaign::{Campaign, ElectionEvent};
pub use term::Term;

/// Elects one leader among any number of candidates. The first candidate leads; the others follow in their order. A
/// candidate that dies keeps its position until its TTL is over, even if it was only waiting.
///
/// Every replica of a service calls [`run_until`](Self::run_until). It runs the work while this process leads, and campaigns
/// again after a failure or a loss:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # let stop = kvdb::recipes::wait_for(&kv, "schedule", kvdb::recipes::Condition::Exists);
/// use kvdb::recipes::{Election, Term};
///
/// async fn lead(kv: &Handle, term: Term) -> kvdb::Result<()> {
///     kv.put("schedule", "12:00").fenced_by(&term).await?; // refused if another process leads
///     term.leaving().await; // an app works until then
///     Ok(())
/// }
///
/// let election = Election::new(&kv, "scheduler").address("10.0.0.7:80");
/// election.run_until(stop, |term| lead(&kv, term)).await?;
/// assert_eq!(election.leader().await?, None); // it has resigned
/// # Ok(()) }
/// ```
///
/// [`run`](Self::run) leads for one piece of work, and returns its result. [`campaign`](Self::campaign) shows each step.
///
/// An election uses the exclusive lock with its name, so a holder of that lock is the leader, too. With the option
/// `lock_layout=etcd`, `etcdctl elect` and Go's `concurrency.Election` take part. The value of a candidate is then stored
/// without encoding, and its id only if it has no value.
#[derive(Clone, Debug)]
pub struct Election {
    kv: Handle,
    name: String,
    /// What `id` and `ttl` have set.
    defaults: ElectionOptions,
    address: String,
    drain: Duration,
    on_failure: OnFailure<Revision>,
}

/// Options of a candidate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectionOptions {
    /// The id that others see. `None`: a random one.
    pub id: Option<String>,
    /// How long it takes until another one leads after a crash of the leader. `None`: the TTL of the handle's locks (16 s).
    pub ttl: Option<Duration>,
    /// How long each round trip may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
}

impl ElectionOptions {
    /// Makes options with a random id, and the handle's TTL and timeout.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the id that others see.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Sets how long it takes until another one leads after a crash of the leader.
    #[must_use]
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long each round trip may take. A candidate waits without a limit until it leads.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    fn lock(self, value: Bytes) -> LockOptions {
        LockOptions {
            id: self.id,
            ttl: self.ttl,
            timeout: self.timeout,
            value,
            wait: Some(Duration::MAX),
            // There is no limit to how long one leads.
            hold: Some(Duration::ZERO),
            purpose: crate::types::LockPurpose::Election,
            ..LockOptions::default()
        }
    }
}

/// The leader of an election, or a candidate as the leader that it will be.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// Its id.
    pub id: String,
    /// The value of its campaign, such as its address.
    pub value: Bytes,
    /// Its fencing token. Every later leader has a greater one.
    pub token: Revision,
    /// When it became a candidate, by its own clock. `None` for other programs, see [`crate::LockLayout::Etcd`].
    pub since: Option<SystemTime>,
}

reads_value!(Leader, value, id);

impl From<LockHolder> for Leader {
    fn from(holder: LockHolder) -> Self {
        Self { id: holder.id, value: holder.value, token: holder.token, since: holder.since }
    }
}

impl Election {
    /// Returns the election with this name. Sends nothing.
    #[must_use]
    pub fn new(kv: &Handle, name: &str) -> Self {
        Self {
            kv: kv.clone(),
            name: name.to_owned(),
            defaults: ElectionOptions::new(),
            address: String::new(),
            drain: DEFAULT_DRAIN,
            on_failure: OnFailure::default(),
        }
    }

    fn span(&self) -> tracing::Span {
        tracing::info_span!("leader", election = self.name)
    }

    fn lock_options(&self, mut options: ElectionOptions, value: Bytes) -> Result<LockOptions> {
        options.id = options.id.or_else(|| self.defaults.id.clone());
        options.ttl = options.ttl.or(self.defaults.ttl);
        let options = options.lock(value);
        self.kv.engine().monitor().report(&self.name, Report::Campaigns);
        self.kv.engine().check_lock(&self.name, options.clone()).map(|()| options)
    }

    /// Becomes a candidate. It leads after all earlier candidates have left, until it resigns or the campaign is dropped.
    ///
    /// Use [`Election::run_until`] unless the process must see each step, for example to work while it does not lead.
    /// This call does not wait until it leads; [`Campaign::elected`] does. Others see `value`, such as the address of the leader.
    ///
    /// # Errors
    /// `InvalidArgument` or `TooLarge` for a name or value that the store does not take; `TtlNotSupported`; `Unsupported`
    /// without LEASES; `Closed`.
    #[allow(clippy::unused_async, reason = "all calls that take something at the store are async")]
    pub async fn campaign(&self, value: impl IntoValue, options: ElectionOptions) -> Result<Campaign> {
        let options = self.lock_options(options, value.into_value())?;
        Ok(Campaign::start(&self.kv, &self.name, options))
    }

    /// Like [`Election::run`], but only for work that returns `kvdb::Result`. It repeats the work after each `LockLost`.
    ///
    /// # Errors
    /// The errors of `work`, except `LockLost`; those of [`Election::campaign`]. `Closed` after the handle was closed.
    #[deprecated(since = "0.1.3", note = "use `run`, or `run_until` in a service")]
    pub async fn lead<T, W: IntoFuture<Output = Result<T>>>(
        &self,
        value: impl IntoValue,
        options: ElectionOptions,
        work: impl FnMut(Fence) -> W,
    ) -> Result<T> {
        self.repeat_after_losses(value.into_value(), options, work).await
    }

    /// Runs `work` in one term after another, until it ends in time with a result other than `LockLost`.
    async fn repeat_after_losses<T, W: IntoFuture<Output = Result<T>>>(
        &self,
        value: Bytes,
        options: ElectionOptions,
        mut work: impl FnMut(Fence) -> W,
    ) -> Result<T> {
        let mut backoff = Backoff::new();
        loop {
            let mut campaign = self.campaign(value.clone(), options.clone()).await?;
            let fence = campaign.elected().await?;
            let Some(lock) = campaign.lock() else { continue };
            let done = tokio::select! {
                biased;
                // After it was elected, the next event is the loss, or the error that ended the campaign.
                lost = campaign.next() => {
                    lost.transpose()?;
                    continue;
                }
                done = lock.while_held(work(fence).into_future().instrument(self.span())) => done,
            };
            let Ok(done) = done else { continue };
            // Work that blocks the runtime also blocks the task that reports the loss.
            let is_late = done.is_ok() && !campaign.is_leader();
            // If the store does not reply, the candidate's key is removed in the background.
            let _ = campaign.resign().await;
            if !is_late && !done.as_ref().is_err_and(|error| *error == ErrorKind::LockLost) {
                return done;
            }
            // Another lock of `work` may be the lost one.
            backoff.pause().await;
        }
    }

    /// Runs `work` while this process leads, and returns its result. Others see `value`, such as the address of the leader.
    ///
    /// `work` gets the fence for its writes. It is dropped as soon as another process may lead, and called again when this
    /// process leads again. Tasks that it has started are not stopped. When it ends, also with an error, the next candidate
    /// leads; a service uses [`Election::run_until`], which campaigns again. Its error can be the app's own type.
    ///
    /// An error of `work` is returned, unless the store shows that this process no longer leads. In that case the loss may
    /// have caused the error, and `work` runs again when this process leads again.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> anyhow::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use kvdb::recipes::{Election, ElectionOptions};
    /// let election = Election::new(&kv, "scheduler");
    /// let led = election.run("10.0.0.7:80", ElectionOptions::new(), async |fence| {
    ///     let hour: u8 = "12".parse()?;
    ///     kv.put_value("schedule", &hour).fenced_by(&fence).await?;
    ///     anyhow::Ok(())
    /// });
    /// led.await
    /// # }
    /// ```
    ///
    /// # Errors
    /// The errors of `work` and of [`Election::campaign`]. `Closed` after the handle was closed.
    ///
    /// # Cancel safety
    /// If the future is dropped, `work` is dropped, and the next candidate leads.
    pub async fn run<T, E: From<Error>, W: IntoFuture<Output = Result<T, E>>>(
        &self,
        value: impl IntoValue,
        options: ElectionOptions,
        mut work: impl FnMut(Fence) -> W,
    ) -> Result<T, E> {
        let led = self.repeat_after_losses(value.into_value(), options, |fence: Fence| {
            let done = work(fence.clone()).into_future();
            async move {
                let done = done.await;
                let is_gone = |now: Option<(Bytes, Revision)>| now.is_none_or(|(_, written)| written != fence.written);
                let engine = self.kv.engine();
                if done.is_err() && engine.within(engine.peek(&fence.key)).await.is_ok_and(is_gone) {
                    return Err(Error::new(ErrorKind::LockLost, "this process no longer leads"));
                }
                Ok(done)
            }
        });
        led.await?
    }

    /// Returns the current leader, or `None`. For a moment, this may be a candidate that is just leaving.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use kvdb::recipes::Election;
    /// assert_eq!(Election::new(&kv, "scheduler").leader().await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The errors of a read; `InvalidLock` if something else uses the lock with this name.
    pub async fn leader(&self) -> Result<Option<Leader>> {
        Ok(self.kv.lock_holder_opts(&self.name, CallOptions::default()).await?.map(Leader::from))
    }

    /// Returns all candidates in the order in which they will lead, so the leader comes first. During Consul's lock delay
    /// the first one does not lead yet.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn candidates(&self) -> Result<Vec<Leader>> {
        let locks = locks(&self.kv, AdminRequest::ListLocks { name: Some(self.name.clone()) }).await?;
        Ok(locks.into_iter().flat_map(|lock| [lock.holders, lock.waiters]).flatten().map(Leader::from).collect())
    }

    /// Watches who leads. It asks the store once at the start, so that an unreachable store is an error immediately.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use kvdb::recipes::Election;
    /// let mut leaders = Election::new(&kv, "scheduler").observe().await?;
    /// match leaders.next().await.transpose()?.flatten() {
    ///     Some(leader) => println!("{} leads", leader.id),
    ///     None => println!("nobody leads"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Election::leader`].
    pub async fn observe(&self) -> Result<LeaderWatch> {
        self.leader().await?;
        let holders = self.kv.engine().holders(&self.name)?;
        Ok(LeaderWatch(holders.map(|holder| Ok(holder?.map(Leader::from))).boxed()))
    }
}

/// The leaders of an election over time, starting with the current one. `None` means that nobody leads.
///
/// A slow reader gets only the newest one. While the store is unreachable nothing is returned. An error is the last item.
#[must_use = "the watch must be read with `next`"]
pub struct LeaderWatch(BoxStream<'static, Result<Option<Leader>>>);

impl LeaderWatch {
    /// Waits for the next leader. `None` inside of the result means that nobody leads.
    ///
    /// # Errors
    /// Only errors that waiting does not solve, such as `Closed`. It is the last item.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing is lost.
    pub async fn next(&mut self) -> Option<Result<Option<Leader>>> {
        self.0.next().await
    }
}

impl Stream for LeaderWatch {
    type Item = Result<Option<Leader>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for LeaderWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LeaderWatch(..)")
    }
}
