//! The state that all parts of the engine share: the backend, the domain, and whether the handle is open.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::ops::Bound;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use tokio::runtime;
use tokio::sync::oneshot;

use super::deadline::Deadline;
use super::domain::Domain;
use super::job_ids::JobIds;
use super::latch::Latch;
use crate::monitor::MonitorSlot;
use crate::random::Generator;
use crate::types::{Compat, Turns};
use crate::{
    Backend, Bytes, Capabilities, Error, ErrorKind, Feed, Info, Key, KeyRange, Limits, Operation, Read, Result, Retry,
    Revision, Target, WatchSpec,
};

/// One backend under one domain. The verbs on keys are methods of it, see [`super::keys`].
pub(crate) struct Core {
    pub(crate) name: &'static str,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) domain: Domain,
    pub(crate) compat: Compat,
    pub(crate) password_file: Option<std::path::PathBuf>,
    /// The time limit of calls without a timeout of their own.
    pub(crate) timeout: Duration,
    /// The runtime in which the store was opened. Timers, tasks and connections belong to it.
    pub(crate) runtime: runtime::Handle,
    lifecycle: Arc<Lifecycle>,
    /// Ends the task that watches the runtime.
    _alive: Option<oneshot::Sender<Infallible>>,
    /// The greatest revision in any reply, except those of [`crate::AtOnce`]: these are never lost.
    seen: AtomicU64,
    turns: Turns,
    pub(crate) random: Generator,
    pub(crate) monitor: Arc<MonitorSlot>,
    /// Replaces the wall clock in a simulation.
    pub(crate) clock: OnceLock<Box<dyn Fn() -> SystemTime + Send + Sync>>,
    pub(crate) job_ids: JobIds,
}

/// Whether the handle can be used.
#[derive(Debug, Default)]
struct Lifecycle {
    closed: Latch,
    runtime_ended: AtomicBool,
}

/// Closes the handle when its runtime ends, because the runtime then drops the task that owns this. Calls then return
/// `Closed`, watches end, and `LockGuard::lost` resolves.
struct RuntimeEnd(Arc<Lifecycle>);

impl Drop for RuntimeEnd {
    fn drop(&mut self) {
        self.0.runtime_ended.store(true, Ordering::Release);
        self.0.closed.set();
    }
}

impl Core {
    pub(crate) fn new(
        name: &'static str,
        backend: Arc<dyn Backend>,
        domain: Domain,
        timeout: Duration,
        runtime: runtime::Handle,
    ) -> Self {
        let lifecycle = Arc::new(Lifecycle::default());
        let end = RuntimeEnd(Arc::clone(&lifecycle));
        let (alive, dropped) = oneshot::channel();
        runtime.spawn(async move {
            let _end = end;
            let _: Result<Infallible, _> = dropped.await;
        });
        Self {
            name,
            backend,
            domain,
            compat: Compat::None,
            password_file: None,
            timeout,
            runtime,
            lifecycle,
            _alive: Some(alive),
            seen: AtomicU64::default(),
            turns: Turns::default(),
            monitor: Arc::default(),
            clock: OnceLock::new(),
            job_ids: JobIds::default(),
            random: Generator::of_thread(),
        }
    }

    /// The same domain over a backend that needs no runtime and outlives a close.
    pub(crate) fn over(&self, backend: Arc<dyn Backend>) -> Self {
        Self {
            name: self.name,
            backend,
            domain: self.domain.clone(),
            compat: self.compat,
            password_file: None,
            timeout: self.timeout,
            runtime: self.runtime.clone(),
            lifecycle: Arc::default(),
            _alive: None,
            seen: AtomicU64::default(),
            turns: Turns::default(),
            monitor: Arc::default(),
            clock: OnceLock::new(),
            job_ids: JobIds::default(),
            random: self.random.clone(),
        }
    }

    pub(crate) fn info(&self) -> Info {
        let info = Info::new(self.name, self.domain.name().to_owned(), self.backend.details(), self.turns.clone());
        Info { slashes: self.domain.slashes, compat: self.compat, ..info }
    }

    pub(crate) fn now(&self) -> SystemTime {
        self.clock.get().map_or_else(SystemTime::now, |clock| clock())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lifecycle.closed.is_set()
    }

    pub(crate) fn ensure_open(&self) -> Result<()> {
        if self.is_closed() { Err(closed_error()) } else { Ok(()) }
    }

    /// Marks the handle as closed. Returns false if it was closed before.
    pub(crate) fn close(&self) -> bool {
        self.lifecycle.closed.set()
    }

    /// Resolves when the handle is closed.
    pub(crate) async fn until_closed(&self) {
        self.lifecycle.closed.wait().await;
    }

    /// Runs a verb in the handle's runtime and adds operation, key and backend to its error.
    pub(crate) async fn call<T>(
        &self,
        operation: Operation,
        key: &str,
        timeout: Option<Duration>,
        verb: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.within_for(operation, timeout, verb).await.map_err(|error| self.explain(operation, key, error))
    }

    /// As [`Core::within_for`], for a read with the handle's timeout.
    pub(crate) fn within<T>(&self, future: impl Future<Output = Result<T>>) -> impl Future<Output = Result<T>> {
        self.within_for(Operation::Get, None, future)
    }

    /// Resolves when the handle's runtime has not run for the time of a timeout, while the caller has.
    pub(crate) async fn until_idle(&self, timeout: Option<Duration>) -> Error {
        super::idle::until_idle(&self.runtime, timeout.unwrap_or(self.timeout)).await
    }

    /// Runs a future as if it were awaited in the handle's runtime: calls work on any thread, also outside of a runtime.
    pub(crate) async fn within_for<T>(
        &self,
        operation: Operation,
        timeout: Option<Duration>,
        future: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut idle = pin!(self.until_idle(timeout));
        let (mut future, mut begun) = (pin!(future), false);
        poll_fn(|context| {
            // A runtime that ends wakes all of its timers, and each call has one. So this check is reached.
            if self.lifecycle.runtime_ended.load(Ordering::Acquire) {
                let error = closed_error();
                return Poll::Ready(Err(if begun { error.with_retry(Retry::Ambiguous) } else { error }));
            }
            begun = true;
            let entered = self.runtime.enter();
            let polled = future.as_mut().poll(context);
            drop(entered);
            if polled.is_ready() {
                return polled;
            }
            // A task of the runtime may send the write when it runs again.
            let retry = if operation.writes() { Retry::Ambiguous } else { Retry::Safe };
            idle.as_mut().poll(context).map(|error| Err(error.with_retry(retry)))
        })
        .await
    }

    /// Adds the operation, the key and the backend to an error.
    pub(crate) fn explain(&self, operation: Operation, key: &str, error: Error) -> Error {
        let error = error.with_password_hint(self.password_file.as_deref());
        let error = error.with_operation(operation).with_backend(self.name);
        if key.is_empty() { error } else { error.with_key(key) }
    }

    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Deadline {
        Deadline::new(timeout.unwrap_or(self.timeout))
    }

    pub(crate) fn has(&self, capability: Capabilities) -> bool {
        self.backend.capabilities().contains(capability)
    }

    pub(crate) fn require(&self, capability: Capabilities) -> Result<()> {
        if self.has(capability) { Ok(()) } else { Err(Error::unsupported(capability)) }
    }

    /// The range of a target. A key that bounds it must not be too long either (contract 1.7).
    pub(crate) fn target_range(&self, target: Target<'_>) -> Result<KeyRange> {
        self.checked_range(self.domain.range(target)?)
    }

    /// Returns the range if the store accepts the size of its bounds.
    pub(crate) fn checked_range(&self, range: KeyRange) -> Result<KeyRange> {
        if let Some(key) = range.as_single() {
            self.check_key_size(key)?;
            return Ok(range);
        }
        for bound in [&range.start, &range.end] {
            if let Bound::Included(key) | Bound::Excluded(key) = bound {
                self.check_key_size(key)?;
            }
        }
        Ok(range)
    }

    pub(crate) fn check_key_size(&self, key: &Key) -> Result<()> {
        check_key_size(key, &self.backend.limits())
    }

    pub(crate) fn check_put_size(&self, key: &Key, value: &Bytes) -> Result<()> {
        check_put_size(key, value, &self.backend.limits())
    }

    /// Notes the revision of a reply.
    pub(crate) fn saw(&self, revision: Revision) {
        self.seen.fetch_max(revision.get(), Ordering::Relaxed);
    }

    /// The greatest revision in any reply so far.
    pub(crate) fn last_seen(&self) -> Revision {
        Revision::new(self.seen.load(Ordering::Relaxed))
    }

    /// Registers a watch. A cluster member that lags behind the others refuses to begin at a revision that they have
    /// reached; that is `Unavailable` and not `FutureRevision`, because the next attempt may succeed.
    pub(crate) async fn open_feed(&self, spec: &WatchSpec) -> Result<Feed> {
        let opened = self.backend.watch(spec).await;
        if let (Err(error), Some(after)) = (&opened, spec.after)
            && matches!(error.kind(), ErrorKind::FutureRevision { .. })
            && self.backend.get(&key_inside(&spec.range), &Read::default()).await?.revision >= after
        {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "the member that was asked to watch lags behind the others",
            ));
        }
        opened
    }
}

/// A key inside a range. Reading it returns the store's revision, and needs no permission outside of the range.
pub(crate) fn key_inside(range: &KeyRange) -> Key {
    match &range.start {
        Bound::Included(start) | Bound::Excluded(start) if start.as_bytes().ends_with(b"/") => {
            Key::new([start.as_bytes(), b"_".as_slice()].concat())
        }
        Bound::Included(start) | Bound::Excluded(start) => start.clone(),
        Bound::Unbounded => Key::from("_"),
    }
}

pub(crate) fn closed_error() -> Error {
    Error::new(
        ErrorKind::Closed,
        "the handle was closed, or the runtime in which it was opened has ended; open a new one",
    )
}

fn check_key_size(key: &Key, limits: &Limits) -> Result<()> {
    let limit = limits.key_bytes;
    if key.len() > limit {
        return Err(Error::new(
            ErrorKind::TooLarge { limit },
            format!("the key has {} bytes with its domain, the store takes {limit}", key.len()),
        ));
    }
    Ok(())
}

pub(super) fn check_put_size(key: &Key, value: &Bytes, limits: &Limits) -> Result<()> {
    check_key_size(key, limits)?;
    let refuse = |what: &str, size: usize, limit: usize| {
        Err(Error::new(ErrorKind::TooLarge { limit }, format!("{what} has {size} bytes, the store takes {limit}")))
    };
    if value.len() > limits.value_bytes {
        return refuse("the value", value.len(), limits.value_bytes);
    }
    if key.len() + value.len() > limits.batch_bytes {
        return refuse("the write", key.len() + value.len(), limits.batch_bytes);
    }
    Ok(())
}
