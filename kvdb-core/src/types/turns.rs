//! The order in which the transactions of one handle run after a conflict (contract 4.11).

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::OwnedMutexGuard;

use super::Mutex;

/// The number of queues of all handles.
static QUEUES: AtomicUsize = AtomicUsize::new(0);

/// A queue for each key on which transactions have had a conflict. It exists while one of them runs or waits.
#[derive(Clone, Default)]
pub(crate) struct Turns(Arc<Mutex<HashMap<String, Weak<KeyQueue>>>>);

#[derive(Default)]
pub(crate) struct KeyQueue {
    /// Tokio's mutex is first come, first served.
    turn: Arc<tokio::sync::Mutex<()>>,
    taken: AtomicU64,
}

/// The turn at one key. It ends when this is dropped.
pub(crate) struct Turn {
    _guard: OwnedMutexGuard<()>,
    _queue: Arc<KeyQueue>,
}

impl Turns {
    /// Returns whether any handle has a queue. Asking a handle for its queues would add a tenth to a transaction on memory.
    pub(crate) fn exist() -> bool {
        QUEUES.load(Ordering::Relaxed) > 0
    }

    /// Returns whether one of these keys has a queue.
    pub(crate) fn is_contended(&self, keys: &BTreeSet<String>) -> bool {
        let all = self.0.lock();
        keys.iter().any(|key| all.get(key).is_some_and(|queue| queue.strong_count() > 0))
    }

    /// Returns the queue of a key.
    pub(crate) fn queue(&self, key: &str) -> Arc<KeyQueue> {
        let mut all = self.0.lock();
        all.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, queue| queue.strong_count() > 0);
            }
            let queue = Arc::default();
            QUEUES.fetch_add(1, Ordering::Relaxed);
            all.insert(key.to_owned(), Arc::downgrade(&queue));
            queue
        })
    }
}

impl KeyQueue {
    /// Waits for the turn.
    pub(crate) async fn take(self: Arc<Self>) -> Turn {
        let guard = Arc::clone(&self.turn).lock_owned().await;
        self.taken.fetch_add(1, Ordering::Relaxed);
        Turn { _guard: guard, _queue: self }
    }

    /// Returns how many turns have begun.
    pub(crate) fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }
}

impl Drop for KeyQueue {
    fn drop(&mut self) {
        QUEUES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// [`Info`](super::Info) carries the turns through wrappers. They are no part of what it describes.
impl PartialEq for Turns {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Turns {}

impl fmt::Debug for Turns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
