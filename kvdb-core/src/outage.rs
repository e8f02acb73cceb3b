//! Detects outages by observing the results of a handle's calls to the store.
//!
//! An outage starts with a call that goes unanswered, and ends with the next reply from the store. It is reported as
//! `Began` only once it has lasted for `REPORT_AFTER`, and as `Over` only if `Began` was reported.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::backend::Gate;
use crate::engine::deadline::later;
use crate::monitor::{MonitorSlot, Report};
use crate::{Error, ErrorKind, Result};

/// How long a store must be unreachable before the outage is reported. A leader election takes less time than this.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// How often a pending call is checked. A call that is cancelled before its first check does not count as unanswered.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// An event passed to the [`Options::on_outage`](crate::Options::on_outage) callback.
///
/// Each outage produces one `Began` event, followed by one `Over` event when it ends. `Display` formats an event as a
/// log message.
#[derive(Clone, Copy, Debug, derive_more::Display)]
#[non_exhaustive]
pub enum Outage<'a> {
    /// Requests to the store have gone unanswered for at least a second.
    #[non_exhaustive]
    #[display("the store has been unreachable for {lasted:.1?}: {error}")]
    Began {
        /// How long the store has been unreachable.
        lasted: Duration,
        /// How much longer kvdb will retry a call that started when the outage began. Watches and lock keep-alives are
        /// retried for longer.
        left: Duration,
        /// Why the last call failed.
        error: &'a Error,
    },
    /// The store is responding again.
    #[non_exhaustive]
    #[display("the store is back after {lasted:.1?}")]
    Over {
        /// How long the store was unreachable.
        lasted: Duration,
    },
}

/// A callback that is notified of outages. See [`Options::on_outage`](crate::Options::on_outage).
pub type OutageCallback = Arc<dyn Fn(&Outage<'_>) + Send + Sync>;

/// One handle's outage detector.
#[derive(derive_more::Debug)]
#[debug("Outages(..)")]
pub(crate) struct Outages {
    store: &'static str,
    callback: Option<OutageCallback>,
    pub(crate) monitor: OnceLock<Arc<MonitorSlot>>,
    /// How long a call is retried.
    timeout: Duration,
    /// Locked briefly, and never while the callback runs.
    state: Mutex<Reachability>,
    /// Starts a task that probes the store until it replies.
    probe: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Set if connecting fails during a reported outage, so that the next connect with the same options continues that outage.
    goes_on: Arc<AtomicBool>,
}

/// What the detector knows about the store's replies, and what it has reported.
struct Reachability {
    /// The time of the last reply.
    replied: Instant,
    /// The end of the last pause that the backend has [announced](Gate::expect_pause).
    paused_until: Instant,
    /// When the current outage began.
    since: Option<Instant>,
    reported: bool,
    /// Whether the callback is currently handling `Began`.
    reporting: bool,
    /// The outage's duration, if it ended while the callback was handling `Began`. `Over` is reported once the callback returns.
    ended: Option<Duration>,
}

impl Outages {
    /// Creates a detector. If `goes_on` is set, an earlier connect has reported an outage that is not over, so the detector
    /// starts in that outage.
    pub(crate) fn new(
        store: &'static str,
        callback: Option<OutageCallback>,
        timeout: Duration,
        goes_on: Arc<AtomicBool>,
    ) -> Self {
        let now = Instant::now();
        let reported = goes_on.swap(false, Ordering::AcqRel);
        let state = Reachability {
            replied: now,
            paused_until: now,
            since: reported.then_some(now),
            reported,
            reporting: false,
            ended: None,
        };
        Self {
            store,
            callback,
            monitor: OnceLock::new(),
            timeout,
            state: Mutex::new(state),
            probe: OnceLock::new(),
            goes_on,
        }
    }

    /// Sets the function that probes the store during an outage. Without a probe, the end of an outage would go unnoticed
    /// if the app makes no calls, for example because it receives no requests while it is not ready.
    pub(crate) fn set_probe(&self, probe: impl Fn() + Send + Sync + 'static) {
        // `set` fails only on a second call, and a handle is opened only once.
        let _ = self.probe.set(Box::new(probe));
        if self.is_ongoing() {
            self.probe_until_reachable();
        }
    }

    fn probe_until_reachable(&self) {
        let is_observed = self.callback.is_some() || self.monitor.get().is_some_and(|monitor| monitor.is_filled());
        if let Some(probe) = self.probe.get().filter(|_| is_observed) {
            probe();
        }
    }

    /// Observes a connect. Success does not count as a reply, because a backend may not contact a server until its first call.
    pub(crate) async fn connecting<T>(&self, connect: impl Future<Output = Result<T>>) -> Result<T> {
        let result = self.check_while_pending(connect).await;
        if let Err(error) = &result {
            self.note(Instant::now(), Err(error));
            if self.is_ongoing() {
                self.goes_on.store(true, Ordering::Release);
            }
        }
        result
    }

    pub(crate) async fn call<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let began = Instant::now();
        let result = self.check_while_pending(call).await;
        self.note(began, result.as_ref().map(|_| ()));
        result
    }

    /// Awaits `call`. Once it has been pending for `REPORT_AFTER`, every check counts it as unanswered.
    async fn check_while_pending<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let now = Instant::now();
        let mut pending = Pending { outages: self, since: now, checked: now, replied: false };
        let mut call = pin!(call);
        loop {
            if let Ok(result) = timeout(CHECK_INTERVAL, &mut call).await {
                pending.replied = true;
                return result;
            }
            pending.check();
        }
    }

    /// Evaluates the result of a call that started at `began`.
    pub(crate) fn note(&self, began: Instant, result: Result<(), &Error>) {
        match result {
            Ok(()) => self.replied(),
            Err(error) => match error.kind() {
                ErrorKind::Unavailable | ErrorKind::NoQuorum | ErrorKind::Timeout => self.unanswered(began, error),
                // These errors prove that a server replied. Other errors may have been raised without contacting a server.
                ErrorKind::LeaseNotFound
                | ErrorKind::Compacted { .. }
                | ErrorKind::FutureRevision { .. }
                | ErrorKind::PermissionDenied => self.replied(),
                _ => {}
            },
        }
    }

    pub(crate) fn expect_pause(&self, pause: Duration) {
        self.state.lock().paused_until = later(pause);
    }

    /// Returns whether an outage was reported and has not ended.
    pub(crate) fn is_ongoing(&self) -> bool {
        self.state.lock().reported
    }

    fn replied(&self) {
        let over = {
            let mut state = self.state.lock();
            state.replied = Instant::now();
            let since = state.since.take();
            let over = since.filter(|_| std::mem::take(&mut state.reported)).map(|since| since.elapsed());
            if state.reporting {
                state.ended = over.or(state.ended);
                return;
            }
            over
        };
        if let Some(lasted) = over {
            self.report(&Outage::Over { lasted });
        }
    }

    /// Records that a call which started at `began` got no reply, and reports the outage if it has lasted long enough.
    fn unanswered(&self, began: Instant, error: &Error) {
        let lasted = {
            let mut state = self.state.lock();
            let replied = state.replied;
            let lasted = state.since.get_or_insert(began.max(replied)).elapsed();
            if state.reported || lasted < REPORT_AFTER {
                return;
            }
            state.reported = true;
            state.reporting = true;
            lasted
        };
        self.probe_until_reachable();
        self.report(&Outage::Began { lasted, left: self.timeout.saturating_sub(lasted), error });
        let ended = {
            let mut state = self.state.lock();
            state.reporting = false;
            state.ended.take()
        };
        if let Some(lasted) = ended {
            self.report(&Outage::Over { lasted });
        }
    }

    fn report(&self, outage: &Outage<'_>) {
        let store = self.store;
        match outage {
            Outage::Began { error, .. } => {
                tracing::warn!(event = "outage_began", store, %error, "the store is unreachable")
            }
            Outage::Over { lasted } => {
                tracing::info!(event = "outage_ended", store, ?lasted, "the store is reachable again")
            }
        }
        if let Some(monitor) = self.monitor.get() {
            monitor.report("", Report::Reachable(matches!(outage, Outage::Over { .. })));
        }
        let Some(callback) = &self.callback else { return };
        // A panic in the callback must not fail the call on the store.
        if catch_unwind(AssertUnwindSafe(|| callback(outage))).is_err() {
            tracing::error!("the callback for outages panicked");
        }
    }
}

/// Tracks a call that is waiting for its reply. If the caller drops the call after its first check, it counts as timed out.
struct Pending<'a> {
    outages: &'a Outages,
    /// The start of the caller's uninterrupted wait.
    since: Instant,
    checked: Instant,
    replied: bool,
}

impl Pending<'_> {
    fn check(&mut self) {
        if !self.is_awaited() {
            self.since = Instant::now();
        }
        if let Some(progressed) = Gate::last_progress().filter(|progressed| *progressed > self.since) {
            self.since = progressed;
            self.outages.replied();
        }
        self.checked = Instant::now();
        self.since = self.outages.state.lock().paused_until.clamp(self.since, self.checked);
        if self.since.elapsed() >= REPORT_AFTER {
            self.note();
        }
    }

    /// Returns whether the caller is still polling the call. For example, the next page of a listing is not polled while
    /// the app processes the previous page, and that gap does not mean that the store is unreachable.
    fn is_awaited(&self) -> bool {
        self.checked.elapsed() < 2 * CHECK_INTERVAL
    }

    fn note(&self) {
        self.outages.unanswered(self.since, &Error::new(ErrorKind::Timeout, "the store does not reply"));
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if !self.replied && self.is_awaited() && self.checked - self.since >= CHECK_INTERVAL {
            self.note();
        }
    }
}
