//! The lifecycle that every `run_until` shares (contract 13.28 to 13.31).
//!
//! A recipe acquires a lock or a job, and passes the app's work to the [`Supervisor`]. On shutdown, which begins when the
//! `stop` future resolves, the supervisor *drains* the work: it asks the work to return, and allows it a limited time. If
//! ownership is lost, it cancels the work. It also decides which store errors end the call.

mod attempt;
mod ownership;
mod retry;
mod turns;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select;
use kvdb_core::backend::Backoff;
use kvdb_core::for_recipes::{Remedy, sleep, with};
use kvdb_core::{Cancellation, Error, ErrorKind, Handle, Kvdb as _, LockOptions, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

pub(crate) use self::attempt::JobTimeout;
pub(crate) use self::ownership::{Order, Owned, Ownership, Tenure, has_tenure, until};
pub(crate) use self::retry::RetryDelay;
use self::turns::Turns;

/// An error from the app's work.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) const DEFAULT_DRAIN: Duration = Duration::from_secs(10);

/// How long a shutdown waits for the store after the drain time. During an outage, a shutdown can take 35 s with the
/// default drain, because `close` also waits for the store.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// If `PermissionDenied` occurs this soon after the store's first reply and before any work has started, the user is
/// assumed to be read-only and the call fails.
const FIRST_WRITE_WINDOW: Duration = Duration::from_secs(2);

/// The minimum interval between warnings about a persistent store error or about blocking work.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The callback of `on_failure`. `T` identifies the work.
#[derive(Clone, derive_more::Debug)]
#[debug("..")]
pub(crate) struct OnFailure<T>(pub(crate) Arc<dyn Fn(T, Failure) + Send + Sync>);

impl<T> Default for OnFailure<T> {
    fn default() -> Self {
        Self(Arc::new(|_, _| ()))
    }
}

/// How supervised work has ended.
pub(crate) enum Ended {
    Done,
    /// The work returned an error, panicked, or exceeded its job timeout or the drain time.
    Failed(Failure),
    Lost,
}

/// Which kinds of request have succeeded so far. This determines which errors count as misconfiguration.
#[derive(Clone, Copy)]
enum Contact {
    None,
    Read(Instant),
    Written,
}

/// The state of one call of `run_until`.
pub(crate) struct Supervisor<'a> {
    kv: &'a Handle,
    name: &'a str,
    drain: Duration,
    is_stopping: watch::Sender<bool>,
    /// Wakes work in FIFO order. The random order of a `watch` channel would make a simulation differ between runs.
    stop: Notify,
    contact: Mutex<Contact>,
    logged_at: Mutex<Option<Instant>>,
    /// When blocking work was last logged.
    blocked_at: Mutex<Option<Instant>>,
    turns: Turns,
}

impl<'a> Supervisor<'a> {
    pub(crate) fn new(kv: &'a Handle, name: &'a str, drain: Duration) -> Self {
        Self {
            kv,
            name,
            drain,
            is_stopping: watch::Sender::new(false),
            stop: Notify::new(),
            contact: Mutex::new(Contact::None),
            logged_at: Mutex::default(),
            blocked_at: Mutex::default(),
            turns: Turns::new(),
        }
    }

    /// Runs a recipe's main loop. Once `stop` resolves, the loop has a limited time to return. After that, it is dropped
    /// and its releases continue in the background.
    pub(crate) async fn run(&self, stop: impl Future, recipe: impl Future<Output = Result<()>>) -> Result<()> {
        let overdue = stop.map(drop).then(|()| {
            self.is_stopping.send_replace(true);
            self.stop.notify_waiters();
            sleep(self.drain.saturating_add(RELEASE_TIMEOUT))
        });
        tokio::select! {
            biased;
            () = overdue => Ok(()),
            result = recipe => result,
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    /// Returns a signal that cancels a lock wait on shutdown. If the wait were dropped instead, it would leave the lock's
    /// queue only after `run_until` had returned.
    pub(crate) fn cancellation(&self) -> Cancellation {
        Cancellation::by(self.is_stopping.subscribe())
    }

    pub(crate) async fn stopped(&self) {
        let stop = self.stop.notified();
        if !self.is_stopping() {
            stop.await;
        }
    }

    /// Sleeps for `time`, or until shutdown begins or the handle is closed.
    pub(crate) async fn pause(&self, time: Duration) -> Result<()> {
        tokio::select! {
            biased;
            () = self.stopped() => {}
            () = self.kv.engine().until_closed() => self.kv.engine().ensure_open(kvdb_core::Operation::Lock, self.name)?,
            () = sleep(time) => {}
        }
        Ok(())
    }

    /// Retries `read` until the store's first successful reply. Returns `None` on shutdown.
    pub(crate) async fn start<T, F: Future<Output = Result<T>>>(&self, read: impl FnMut() -> F) -> Result<Option<T>> {
        let Some(read) = self.unless_stopped(self.retry(read)).await else { return Ok(None) };
        read.inspect(|_| self.note_reply())
    }

    /// Runs `step`. On shutdown, cancels it and returns `None`.
    pub(crate) async fn unless_stopped<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stopped() => None,
            result = step => Some(result),
        }
    }

    /// Tries to acquire a lock without waiting, and releases it. This makes `run_until` fail at startup if the server
    /// rejects the TTL or a permission is missing, even if there is nothing to write yet.
    pub(crate) async fn check_writes(&self, lock: &str, options: LockOptions) -> Result<()> {
        let options = with!(options, wait = Some(Duration::ZERO));
        let try_lock = || async {
            match self.kv.lock_opts(lock, options.clone()).await {
                Ok(lock) => drop(lock.release().await),
                Err(error) if error == ErrorKind::PermissionDenied => return Ok(Err(error)),
                Err(error) if error.is_lock_busy() || matches!(error.kind(), ErrorKind::Recovering { .. }) => {}
                Err(error) => return Err(error),
            }
            Ok(Ok(()))
        };
        self.retry(try_lock).await?.unwrap_or(Ok(()))
    }

    pub(crate) fn note_reply(&self) {
        let mut contact = self.contact.lock();
        if matches!(*contact, Contact::None) {
            *contact = Contact::Read(Instant::now());
        }
    }

    /// Logs a store error and returns `Ok` if it is transient. Otherwise, returns the error.
    pub(crate) fn tolerate(&self, error: Error) -> Result<()> {
        if self.may_retry(&error) { Ok(()) } else { Err(error) }
    }

    /// Returns whether a store error is transient, and logs it if so.
    fn may_retry(&self, error: &Error) -> bool {
        if is_interruption(error) {
            tracing::debug!(%error, name = self.name, "waiting for the store");
            return true;
        }
        let is_tolerated = match (error.kind(), *self.contact.lock()) {
            (_, Contact::None) => false,
            (ErrorKind::PermissionDenied, Contact::Read(at)) => at.elapsed() > FIRST_WRITE_WINDOW,
            (ErrorKind::Serialization, _) => true,
            _ => can_pass(self.kv, error),
        };
        let mut logged_at = self.logged_at.lock();
        if is_tolerated && logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(event = "call_refused", %error, name = self.name, "the store refused a call; retrying");
        }
        is_tolerated
    }

    /// Retries `step` as long as its errors are transient. Returns `None` on shutdown.
    pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(
        &self,
        mut step: impl FnMut() -> F,
    ) -> Result<Option<T>> {
        let mut backoff = Backoff::new();
        while !self.is_stopping() {
            let error = match step().await {
                Ok(value) => return Ok(Some(value)),
                Err(_) if self.is_stopping() => break,
                Err(error) => error,
            };
            let pause = backoff.next_after(&error);
            self.tolerate(error)?;
            self.pause(pause).await?;
        }
        Ok(None)
    }

    /// Retries the fenced write that records finished work, so that a transient error does not cause the work to run again.
    pub(crate) async fn record<F: Future<Output = Result<()>>>(
        &self,
        owned: &impl Owned,
        write: impl Fn() -> F,
    ) -> Ended {
        let writing = Backoff::retry(write, |error| *error != ErrorKind::LockLost && self.may_retry(error));
        tokio::select! {
            biased;
            written = writing => match written {
                Ok(()) => Ended::Done,
                Err(error) if error == ErrorKind::LockLost => Ended::Lost,
                Err(error) => Ended::Failed(error.into()),
            },
            () = owned.lost() => Ended::Lost,
        }
    }

    /// Runs work until it ends, its drain time is over, or its ownership is lost.
    pub(crate) async fn supervise(
        &self,
        ownership: &Ownership<impl Owned>,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Ended {
        *self.contact.lock() = Contact::Written;
        if self.logged_at.lock().take_if(|at| at.elapsed() >= RetryDelay::DEFAULT.first).is_some() {
            tracing::info!(event = "work_resumed", name = self.name, "the store accepts calls again");
        }
        // Declared first, so that it outlives the work.
        let _working = self.kv.engine().begin_work();
        let tenure = ownership.tenure();
        let mut work = pin!(self.turns.run(&tenure, work));
        // Check ownership before each poll. After the process was suspended, the work can wake before the task that
        // reports the loss.
        let checked = poll_fn(|context| match tenure.valid_until() {
            Some(_) => work.as_mut().poll(context).map(|result| result.map_or_else(Ended::Failed, |()| Ended::Done)),
            None => Poll::Ready(Ended::Lost),
        });
        let drained = async {
            tokio::select! {
                biased;
                () = self.stopped() => ownership.drain(),
                () = tenure.leaving() => {}
            }
            sleep(self.drain).await;
            Ended::Failed(format!("the work was dropped at the end of the drain time of {:?}", self.drain).into())
        };
        // Busy work can exhaust the task's coop budget, which would stall these futures and `tokio::select!`. Use
        // `unconstrained` and a plain `select` instead.
        let lost = pin!(unconstrained(ownership.lost().map(|()| Ended::Lost)));
        let drained = pin!(unconstrained(drained));
        let running = select(checked, drained).map(|either| either.factor_first().0);
        let ended = select(lost, running).await.factor_first().0;
        if matches!(ended, Ended::Lost) {
            ownership.owned.mark_lost();
        }
        ended
    }
}

/// Returns whether an error is transient, given that the store has worked before. That covers outages, and rejections
/// that an operator can fix.
pub(crate) fn can_pass(kv: &Handle, error: &Error) -> bool {
    let available = if kv.engine().is_embedded() { Remedy::Restart } else { Remedy::Repair };
    available.ends(error)
}

/// Returns whether an error comes from an outage, or from a lock or lease that was lost and can be acquired again.
pub(crate) fn is_interruption(error: &Error) -> bool {
    Remedy::Restart.ends(error) || matches!(error.kind(), ErrorKind::LockLost | ErrorKind::LeaseNotFound)
}
