//! The state that all parts of the engine share: the backend, the domain, and whether the handle is open.

use std::any::Any;
use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::ops::Bound;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::runtime;
use tokio::sync::oneshot;

use super::deadline::Deadline;
use super::domain::Domain;
use super::job_ids::JobIds;
use super::keys::RecentListings;
use super::lifecycle::{Lifecycle, RuntimeEnd};
use super::lock::HeldGoKeys;
use crate::backend::LockDelay;
use crate::monitor::MonitorSlot;
use crate::outage::Outages;
use crate::random::Generator;
use crate::types::{Compat, Turns};
use crate::{
    Backend, Bytes, Capabilities, Error, ErrorKind, Feed, Info, Key, KeyRange, Limits, Operation, Read, Result, Retry,
    Revision, Target, WatchSpec,
};

/// A backend scoped to one domain. [`super::keys`] adds the methods that read and write keys.
pub(crate) struct Core {
    pub(crate) name: &'static str,
    pub(crate) backend: Arc<dyn Backend>,
    /// Records the results of the requests that go through the backend's extras. The backend itself is already observed.
    pub(crate) outages: Arc<Outages>,
    pub(crate) domain: Domain,
    pub(crate) compat: Compat,
    pub(crate) password_file: Option<std::path::PathBuf>,
    /// The default timeout for calls.
    pub(crate) timeout: Duration,
    /// The runtime in which the store was opened. Timers, tasks and connections belong to it.
    pub(crate) runtime: runtime::Handle,
    lifecycle: Arc<Lifecycle>,
    /// Dropping this sender ends the task that owns [`RuntimeEnd`].
    _alive: Option<oneshot::Sender<!>>,
    /// The highest revision seen in any reply. [`crate::AtOnce`] replies are not tracked, because they cannot be lost.
    seen: AtomicU64,
    turns: Turns,
    pub(crate) random: Generator,
    pub(crate) monitor: Arc<MonitorSlot>,
    /// Replaces the wall clock in a simulation.
    pub(crate) clock: OnceLock<Box<dyn Fn() -> SystemTime + Send + Sync>>,
    pub(crate) job_ids: JobIds,
    /// See [`Engine::shared`](super::Engine::shared).
    pub(crate) shared: Mutex<HashMap<String, Weak<dyn Any + Send + Sync>>>,
    /// `None` if a watch can replay the store's history, or if the store cannot be watched.
    pub(crate) listings: Option<RecentListings>,
    /// `None` unless the `portworx` lock layout is a default that the application did not ask for.
    pub(crate) held_go_keys: Option<HeldGoKeys>,
}

impl Core {
    pub(crate) fn new(
        name: &'static str,
        backend: Arc<dyn Backend>,
        outages: Arc<Outages>,
        domain: Domain,
        timeout: Duration,
        runtime: runtime::Handle,
    ) -> Self {
        Self {
            name,
            listings: (!backend.capabilities().contains(Capabilities::WATCH_RESUME)).then(RecentListings::default),
            held_go_keys: None,
            backend,
            outages,
            domain,
            compat: Compat::None,
            password_file: None,
            timeout,
            runtime,
            lifecycle: Arc::default(),
            _alive: None,
            seen: AtomicU64::default(),
            turns: Turns::default(),
            monitor: Arc::default(),
            clock: OnceLock::new(),
            job_ids: JobIds::default(),
            shared: Mutex::default(),
            random: Generator::of_thread(),
        }
    }

    /// Makes the shutdown of the runtime close the handle.
    pub(crate) fn close_with_runtime(&mut self) {
        let end = RuntimeEnd(Arc::clone(&self.lifecycle));
        let (alive, dropped) = oneshot::channel();
        self._alive = Some(alive);
        self.runtime.spawn(async move {
            let _end = end;
            let _ = dropped.await;
        });
    }

    /// Returns a `Core` with the same domain for a backend that needs no runtime. Closing `self` doesn't close it.
    pub(crate) fn over(&self, backend: Arc<dyn Backend>) -> Self {
        let outages = Arc::clone(&self.outages);
        let core = Self::new(self.name, backend, outages, self.domain.clone(), self.timeout, self.runtime.clone());
        Self { listings: None, compat: self.compat, random: self.random.clone(), ..core }
    }

    pub(crate) fn info(&self) -> Info {
        let info = Info::new(self.name, self.domain.name().to_owned(), self.backend.details());
        Info { slashes: self.domain.slashes, compat: self.compat, turns: self.turns.clone(), ..info }
    }

    pub(crate) fn now(&self) -> SystemTime {
        self.clock.get().map_or_else(SystemTime::now, |clock| clock())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lifecycle.is_closed()
    }

    pub(crate) fn ensure_open(&self) -> Result<()> {
        if self.is_closed() { Err(closed_error()) } else { Ok(()) }
    }

    /// Marks the handle as closed. Returns false if it was closed before.
    pub(crate) fn close(&self) -> bool {
        self.lifecycle.close()
    }

    /// Resolves when the handle is closed.
    pub(crate) async fn until_closed(&self) {
        self.lifecycle.closed.cancelled().await;
    }

    /// Marks the application's work as running under a lock or a claim. `close` releases nothing until it has stopped.
    pub(crate) fn begin_work(&self) -> impl Send + Sync {
        self.lifecycle.begin_work()
    }

    pub(crate) async fn until_no_work(&self) {
        self.lifecycle.until_no_work().await;
    }

    /// Runs a call in the handle's runtime if the handle is open, and adds the operation, key and backend to any error.
    pub(crate) async fn call<T>(
        &self,
        operation: Operation,
        key: &str,
        timeout: Option<Duration>,
        verb: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let explain = |error| self.explain(operation, key, error);
        self.ensure_open().map_err(explain)?;
        self.within_for(operation, timeout, verb).await.map_err(explain)
    }

    /// Same as [`Core::within_for`], for a read with the default timeout.
    pub(crate) fn within<T>(&self, future: impl Future<Output = Result<T>>) -> impl Future<Output = Result<T>> {
        self.within_for(Operation::Get, None, future)
    }

    /// Resolves once the handle's runtime has been idle for a whole timeout while the caller kept running.
    pub(crate) async fn until_idle(&self, timeout: Option<Duration>) -> Error {
        super::idle::until_idle(&self.runtime, timeout.unwrap_or(self.timeout)).await
    }

    /// Polls a future in the context of the handle's runtime, so that calls work on any thread, even without a runtime.
    pub(crate) async fn within_for<T>(
        &self,
        operation: Operation,
        timeout: Option<Duration>,
        future: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut idle = pin!(self.until_idle(timeout));
        let mut future = pin!(future);
        let mut begun = false;
        poll_fn(|context| {
            // Every call has a timer, and a runtime wakes all its timers on shutdown, so this check is always reached.
            let Some(_polling) = self.lifecycle.begin_poll() else {
                let error = closed_error();
                return Poll::Ready(Err(if begun { error.with_retry(Retry::Ambiguous) } else { error }));
            };
            begun = true;
            let entered = self.runtime.enter();
            let polled = future.as_mut().poll(context);
            drop(entered);
            if polled.is_ready() {
                return polled;
            }
            // A background task may still send the write once the runtime resumes.
            let retry = if operation.writes() { Retry::Ambiguous } else { Retry::Safe };
            idle.as_mut().poll(context).map(|error| Err(error.with_retry(retry)))
        })
        .await
    }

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

    /// Returns the longest lock delay, if the store has such delays.
    pub(crate) fn lock_delay(&self) -> Option<Duration> {
        self.backend.extras().lock_delay.map(LockDelay::longest_delay)
    }

    /// Returns whether a deleted key's lock delay is still in effect.
    pub(crate) async fn is_delayed(&self, key: &Key) -> Result<bool> {
        let Some(store) = self.backend.extras().lock_delay else { return Ok(false) };
        self.outages.call(store.is_delayed(key)).await
    }

    /// Returns a target's range, after checking its bounds against the key size limit (contract 1.7).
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

    /// Fails if a read or a deletion names the Go library's key of a lock that this handle holds, by a default layout.
    pub(crate) fn check_go_keys(&self, operation: Operation, target: Target<'_>) -> Result<()> {
        let Some(held) = &self.held_go_keys else { return Ok(()) };
        // The call itself reports an invalid name.
        let Ok(range) = self.domain.range(target) else { return Ok(()) };
        held.check(&range).map_err(|error| self.explain(operation, target.name(), error))
    }

    pub(crate) fn check_put(&self, key: &Key, value: &Bytes) -> Result<()> {
        if let Some(held) = &self.held_go_keys {
            held.check(&KeyRange::single(key.clone()))?;
        }
        check_put_size(key, value, &self.backend.limits())
    }

    /// Records the revision of a reply.
    pub(crate) fn saw(&self, revision: Revision) {
        self.seen.fetch_max(revision.get(), Ordering::Relaxed);
    }

    /// The greatest revision in any reply so far.
    pub(crate) fn last_seen(&self) -> Revision {
        Revision::new(self.seen.load(Ordering::Relaxed))
    }

    /// Opens a watch on the backend. A lagging cluster member rejects a start revision that the other members have
    /// already reached. This is reported as `Unavailable` rather than `FutureRevision`, because a retry may succeed.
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

/// Returns a key for reading the store's revision without needing permissions outside `range`.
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
    check_size("the key", key.len(), "bytes with its domain", limits.key_bytes)
}

pub(super) fn check_put_size(key: &Key, value: &Bytes, limits: &Limits) -> Result<()> {
    check_key_size(key, limits)?;
    check_size("the value", value.len(), "bytes", limits.value_bytes)?;
    check_size("the write", key.len() + value.len(), "bytes", limits.batch_bytes)
}

/// Fails with `TooLarge` if `subject` has more than `limit` of `unit`.
pub(super) fn check_size(subject: &str, size: usize, unit: &str, limit: usize) -> Result<()> {
    if size > limit {
        let message = format!("{subject} has {size} {unit}, the store takes {limit}");
        return Err(Error::new(ErrorKind::TooLarge { limit }, message));
    }
    Ok(())
}
