//! A flag that is set once.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// A flag that tasks can wait for. It wakes them in the order of their arrival; tokio's `watch` wakes them in a random
/// order, which a simulated run could not repeat.
#[derive(Debug, Default)]
pub(crate) struct Latch {
    is_set: AtomicBool,
    waiters: Notify,
}

impl Latch {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Sets the flag. Returns false if it was set before.
    pub(crate) fn set(&self) -> bool {
        let was_set = self.is_set.swap(true, Ordering::SeqCst);
        self.waiters.notify_waiters();
        !was_set
    }

    /// Resolves when the flag is set.
    pub(crate) async fn wait(&self) {
        let woken = self.waiters.notified();
        if !self.is_set() {
            woken.await;
        }
    }
}
