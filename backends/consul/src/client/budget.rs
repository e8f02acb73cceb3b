//! The connections of a handle. Each open request takes one, and an agent allows 200 for all programs of a host.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb_net::locked;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Open calls to one agent.
pub(crate) const CALLS: usize = 12;
/// Further requests to one agent, which only keep-alives may use.
const KEEP_ALIVES: usize = 3;
/// Blocking queries that serve one watch each.
pub(crate) const OWN_QUERIES: usize = 8;
/// Blocking queries that serve all other watches.
pub(crate) const SHARED_QUERIES: usize = 4;
/// When an unused connection may be closed. Keep-alives of locks with the default TTL come more often.
pub(crate) const IDLE: Duration = Duration::from_secs(6);

/// The requests that wait for a connection to one agent, in the order of their arrival.
pub(crate) struct Queue {
    calls: Arc<Semaphore>,
    keep_alives: Arc<Semaphore>,
    /// When the last request left at its deadline.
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

    /// Takes a permit if no call waits for one.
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

    /// Notes that a request leaves at its deadline.
    pub(crate) fn note_overdue(&self) {
        *locked(&self.overdue) = Some(Instant::now());
    }

    /// Whether the queue was full after this deadline. The retry of such a call would have no time for its reply.
    pub(crate) fn was_full_after(&self, deadline: Instant) -> bool {
        *locked(&self.overdue) >= Some(deadline)
    }
}

/// Aborts a task when it is dropped.
#[derive(Debug)]
pub(crate) struct Task(pub(crate) AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
