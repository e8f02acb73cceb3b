use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::outage::Outages;
use crate::{Error, ErrorKind, Options, Result};

/// Tracks whether a handle is open. Closing a gate ends that handle's calls and watches, but no other handle's.
#[derive(Debug, Default)]
pub struct Gate {
    closed: AtomicBool,
    signal: watch::Sender<bool>,
    outages: OnceLock<Arc<Outages>>,
}

impl Gate {
    /// Checks that the handle is still open.
    ///
    /// # Errors
    /// Returns `Closed` if [`Gate::close`] has been called.
    pub fn check(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) { Err(Self::closed_error()) } else { Ok(()) }
    }

    /// Marks the handle as closed and wakes all subscribers. It is safe to call this more than once.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.signal.send_replace(true);
    }

    /// Sets up outage reporting from the handle's options. [`Gate::note`] has no effect until you call this.
    pub fn observe(&self, options: &Options) {
        if let Some(outages) = &options.outages {
            // `set` fails only on a second call, and a handle is opened only once.
            let _ = self.outages.set(Arc::clone(outages));
        }
    }

    /// Records the result of a request that started at `began`, so that [`Options::on_outage`] can report outages.
    ///
    /// You only need to call this from a watch that reconnects by itself. The engine sees all other results.
    pub fn note<T>(&self, began: Instant, result: &Result<T>) {
        if let Some(outages) = self.outages.get() {
            outages.note(began, result.as_ref().map(|_| ()));
        }
    }

    /// Says that the backend will itself hold calls back for at most `pause` from now, so that this time counts towards no outage.
    /// Each call replaces the last, so a zero pause ends one early.
    pub fn expect_pause(&self, pause: Duration) {
        if let Some(outages) = self.outages.get() {
            outages.expect_pause(pause);
        }
    }

    /// Returns the `Closed` error that calls on a closed handle should fail with.
    #[must_use]
    pub fn closed_error() -> Error {
        Error::new(ErrorKind::Closed, "open the store again")
    }

    /// Returns a receiver whose value becomes `true` when the handle is closed.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        self.signal.subscribe()
    }
}
