//! Limits a handle's connections. Each request in flight uses one, and an agent allows only 200 per client host.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The maximum number of concurrent calls to one agent.
pub(crate) const CALLS: usize = 12;
/// Additional connections to each agent that are reserved for keep-alives.
const KEEP_ALIVES: usize = 3;
/// The maximum number of watches that run their own blocking query.
pub(crate) const OWN_QUERIES: usize = 8;
/// The maximum number of blocking queries shared by the remaining watches.
pub(crate) const SHARED_QUERIES: usize = 4;
/// How long a connection may be idle before it is closed. Locks with the default TTL send keep-alives more often than this.
pub(crate) const IDLE: Duration = Duration::from_secs(6);

/// A FIFO queue of requests waiting for a connection to one agent.
pub(crate) struct Queue {
    calls: Arc<Semaphore>,
    keep_alives: Arc<Semaphore>,
    /// When a request last reached its deadline while still queued.
    overdue: Mutex<Option<Instant>>,
}

impl Queue {
    pub(crate) fn new() -> Self {
        Self {
            calls: Semaphore::new(CALLS).into(),
            keep_alives: Semaphore::new(KEEP_ALIVES).into(),
            overdue: Mutex::default(),
        }
    }

    /// Takes a permit if one is available without waiting.
    pub(crate) fn try_enter(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.calls).try_acquire_owned().ok()
    }

    /// Waits until a request may be sent.
    pub(crate) async fn enter(&self, keep_alive: bool) -> Option<OwnedSemaphorePermit> {
        tokio::select! {
            permit = Arc::clone(&self.keep_alives).acquire_owned(), if keep_alive => permit.ok(),
            permit = Arc::clone(&self.calls).acquire_owned() => permit.ok(),
        }
    }

    pub(crate) fn note_overdue(&self) {
        *self.overdue.lock() = Some(Instant::now());
    }

    /// Returns whether a queued request timed out at or after `deadline`. If so, retrying a call with this deadline
    /// would leave no time for the reply.
    pub(crate) fn was_full_after(&self, deadline: Instant) -> bool {
        *self.overdue.lock() >= Some(deadline)
    }
}
