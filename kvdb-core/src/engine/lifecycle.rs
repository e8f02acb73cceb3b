//! Whether a handle can be used, and what must end before it is torn down.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long a runtime's shutdown waits for calls that other threads are polling. A poll takes microseconds.
const LONGEST_POLL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    /// Every call reads this, and `closed` would take a mutex for that.
    is_closed: AtomicBool,
    /// Wakes tasks in the order of their arrival. tokio's `watch` wakes them in a random order, which a simulated run could not repeat.
    pub(super) closed: CancellationToken,
    runtime_ended: AtomicBool,
    /// How many calls are being polled at this moment.
    polls: AtomicUsize,
    /// How many of the application's closures are running under a lock or a job's claim.
    work: watch::Sender<usize>,
}

impl Lifecycle {
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Marks the handle as closed. Returns false if it was closed before.
    pub(super) fn close(&self) -> bool {
        let was_closed = self.is_closed.swap(true, Ordering::SeqCst);
        self.closed.cancel();
        !was_closed
    }

    /// Keeps the runtime's timers and sockets usable until the result is dropped. Returns `None` if it is too late.
    pub(super) fn begin_poll(&self) -> Option<impl Sized> {
        self.polls.fetch_add(1, Ordering::SeqCst);
        let polling = DropGuard::new(&self.polls, |polls| _ = polls.fetch_sub(1, Ordering::SeqCst));
        (!self.runtime_ended.load(Ordering::SeqCst)).then_some(polling)
    }

    /// Keeps `close` from releasing any lock until the result is dropped. Check that the lock is held after this call.
    pub(super) fn begin_work(&self) -> impl Send + Sync {
        self.work.send_modify(|count| *count += 1);
        DropGuard::new(&self.work, |work| work.send_modify(|count| *count -= 1))
    }

    pub(super) async fn until_no_work(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.work.subscribe().wait_for(|count| *count == 0).await;
    }
}

/// Closes the handle when dropped. A task owns this value, so a runtime shutdown drops it. Calls then return `Closed`,
/// watches end, and `LockGuard::lost` resolves.
pub(super) struct RuntimeEnd(pub(super) Arc<Lifecycle>);

impl Drop for RuntimeEnd {
    fn drop(&mut self) {
        self.0.runtime_ended.store(true, Ordering::SeqCst);
        self.0.close();
        // tokio shuts its timers down after dropping its tasks, and a timer that is polled after that panics.
        let began = Instant::now();
        while self.0.polls.load(Ordering::SeqCst) > 0 && began.elapsed() < LONGEST_POLL {
            std::thread::yield_now();
        }
    }
}
