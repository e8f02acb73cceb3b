//! The watches that wait for a shared blocking query.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio_util::task::AbortOnDropHandle;

use crate::connection::budget::SHARED_QUERIES;

/// The shared queries of a handle, and the watches that wait for them.
#[derive(Debug)]
pub(crate) struct SharedQueries {
    state: Mutex<Waiters>,
    pub(crate) permits: Arc<Semaphore>,
    /// Set if the token may not list a common prefix (`acl.enable_key_list_policy`). The watches then poll instead.
    pub(crate) denied: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// Keyed by prefix and a unique number.
    pub(crate) waiters: BTreeMap<(String, u64), Arc<Waiter>>,
    pub(crate) numbers: u64,
    /// Keyed by prefix. No key is a prefix of another.
    pub(crate) queries: BTreeMap<String, Query>,
}

#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) joined: Arc<Notify>,
    pub(crate) task: AbortOnDropHandle<()>,
}

#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) prefix: String,
    pub(crate) empty: bool,
    /// The watch has all changes up to this index.
    pub(crate) seen: AtomicU64,
    pub(crate) woken: Notify,
}

impl Waiter {
    pub(crate) fn wake(&self) {
        self.seen.store(u64::MAX, Relaxed);
        self.woken.notify_one();
    }
}

impl SharedQueries {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::default(), permits: Arc::new(Semaphore::new(SHARED_QUERIES)), denied: false.into() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, Waiters> {
        self.state.lock()
    }

    pub(crate) fn wake_all(&self, prefix: &str) {
        self.state().below(prefix).for_each(|waiter| waiter.wake());
    }

    /// Returns whether any watch that is still waiting below `prefix` has a non-empty range.
    pub(crate) fn has_keys(&self, prefix: &str) -> bool {
        self.state().below(prefix).any(|waiter| !waiter.empty && waiter.seen.load(Relaxed) != u64::MAX)
    }

    /// Aborts the query of a prefix if no watch waits for it.
    pub(crate) fn end_if_unused(&self, prefix: &str) {
        let mut state = self.state();
        if state.below(prefix).next().is_none() {
            state.queries.remove(prefix);
        }
    }
}

impl Waiters {
    pub(crate) fn below(&self, prefix: &str) -> impl Iterator<Item = &Arc<Waiter>> {
        let from = self.waiters.range((prefix.to_owned(), 0)..).map(|(_, waiter)| waiter);
        from.take_while(move |waiter| waiter.prefix.starts_with(prefix))
    }
}
