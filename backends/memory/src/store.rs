//! The state that a store's handles share, and the thread that expires leases.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use kvdb_core::backend::{Batch, Bytes, Error, ErrorKind, Limits, Op, Outcome, Result, Revision};
use kvdb_mvcc::{Clock, Found, Index, Meta, Retention, Stage, Store, SystemClock, Watchers};
use parking_lot::{Mutex, RwLock};

use crate::config::MemoryConfig;

/// A memory store, shared by its handles.
///
/// `contents` is the only lock that protects data. `alarm` is held only briefly, and never together with `contents`.
#[derive(derive_more::Debug)]
#[debug("MemoryStore({:?})", contents.read().index.mvcc)]
pub(crate) struct MemoryStore {
    contents: RwLock<Contents>,
    watchers: Arc<Watchers>,
    clock: Arc<dyn Clock>,
    /// Wakes the expiry thread early, or is `None` until that thread runs. Dropping the sender wakes the thread, too.
    alarm: Mutex<Option<SyncSender<()>>>,
    pub(crate) limits: Limits,
    list_life: Duration,
    /// A random number that identifies this store.
    pub(crate) id: u64,
}

struct Contents {
    index: Index<Bytes>,
    retention: Retention,
}

/// This process's named stores.
static NAMED: LazyLock<Mutex<HashMap<String, Weak<MemoryStore>>>> = LazyLock::new(Mutex::default);

impl MemoryStore {
    pub(crate) fn new(config: &MemoryConfig, clock: Arc<dyn Clock>) -> Arc<Self> {
        let index = Index::default();
        let retention = Retention::new(config.history_revisions, config.history_age, config.history_bytes);
        let store = Arc::new(Self {
            watchers: Arc::clone(&index.watchers),
            contents: RwLock::new(Contents { index, retention }),
            clock,
            alarm: Mutex::default(),
            limits: kvdb_mvcc::limits(config.max_value_bytes),
            list_life: config.list_life,
            // Each `RandomState` has its own keys, so this hash is a random number.
            id: RandomState::new().hash_one(()),
        });
        let weak = Arc::downgrade(&store);
        store.clock.on_change(Box::new(move || {
            if let Some(store) = weak.upgrade()
                && let Some(alarm) = &*store.alarm.lock()
            {
                let _ = alarm.try_send(());
            }
        }));
        store
    }

    /// Returns the store with this name, creating it if it doesn't exist.
    pub(crate) fn named(name: &str, config: &MemoryConfig) -> Arc<Self> {
        let mut named = NAMED.lock();
        named.retain(|_, store| store.strong_count() > 0);
        let existing = named.get(name).and_then(Weak::upgrade);
        let store = existing.unwrap_or_else(|| Self::new(config, Arc::new(SystemClock::default())));
        named.insert(name.to_owned(), Arc::downgrade(&store));
        if config.keep {
            // This reference is never dropped, so the store lives as long as the process.
            std::mem::forget(Arc::clone(&store));
        }
        store
    }

    pub(crate) fn commit(&self, batch: &Batch) -> Result<Outcome> {
        // Reading the clock costs as much as the rest of a small put, and only leases need the time.
        let is_leased = batch.ops.iter().any(|op| matches!(op, Op::Put { lease: Some(_), .. }));
        let now = if is_leased { self.clock.now() } else { Duration::ZERO };
        self.write_at(now, |stage| stage.commit(batch))
    }

    /// Runs `request` under the write lock, applies the writes that it staged, and wakes the watchers.
    pub(crate) fn write<R>(&self, request: impl FnOnce(&mut Stage<'_, Bytes>) -> Result<R>) -> Result<R> {
        self.write_at(self.clock.now(), request)
    }

    fn write_at<R>(&self, now: Duration, request: impl FnOnce(&mut Stage<'_, Bytes>) -> Result<R>) -> Result<R> {
        let mut guard = self.contents.write();
        let Contents { index, retention } = &mut *guard;
        let mut stage = Stage::new(index, now, &|found: &Found<Bytes>| Ok(found.value.clone()));
        let result = request(&mut stage)?;
        let staged = stage.finish();
        if !staged.is_empty() {
            index.apply(staged);
            if let Some(before) = retention.due(&index.mvcc, || self.clock.now()) {
                index.mvcc.compact(before, self.clock.now());
            }
            drop(guard);
            self.watchers.wake();
        }
        Ok(result)
    }

    pub(crate) fn compact(&self, before: Revision) -> Result<()> {
        let now = self.clock.now();
        let mut guard = self.contents.write();
        guard.index.mvcc.check_not_future(before)?;
        guard.index.mvcc.compact(before, now);
        Ok(())
    }

    /// Starts the expiry thread, or wakes it so that it reads the lease deadlines again.
    ///
    /// # Errors
    /// Returns `Unavailable` if the thread cannot be spawned.
    pub(crate) fn watch_deadlines(self: &Arc<Self>) -> Result<()> {
        let mut alarm = self.alarm.lock();
        if let Some(alarm) = &*alarm {
            // If the channel is full, the thread is about to wake up anyway.
            let _ = alarm.try_send(());
            return Ok(());
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        let store = Arc::downgrade(self);
        let thread = std::thread::Builder::new().name("kvdb-mem-expiry".to_owned());
        if let Err(source) = thread.spawn(move || expire_leases(&store, &receiver)) {
            return Err(Error::new(ErrorKind::Unavailable, "no thread for the expiry of leases").with_source(source));
        }
        *alarm = Some(sender);
        Ok(())
    }

    /// Ends expired leases. Returns the time until the next deadline.
    fn expire(&self) -> Option<Duration> {
        let now = self.clock.now();
        let next = || self.contents.read().index.leases.next_deadline();
        if next().is_some_and(|deadline| deadline <= now) {
            // Staging an expiry cannot fail.
            let _ = self.write_at(now, |stage| {
                stage.expire();
                Ok(())
            });
        }
        next().map(|deadline| deadline.saturating_sub(now))
    }
}

impl Store for MemoryStore {
    type Value = Bytes;
    type View = ();

    fn read<R>(&self, query: impl FnOnce(&Index<Bytes>, &()) -> R) -> Result<R> {
        Ok(query(&self.contents.read().index, &()))
    }

    fn load(&self, (): &(), _: &Meta, value: Bytes) -> Result<Bytes> {
        Ok(value)
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    fn list_life(&self) -> Duration {
        self.list_life
    }
}

/// Deletes the keys of expired leases until the store is dropped.
///
/// This is a thread and not a task, because a store outlives the runtimes that use it.
fn expire_leases(store: &Weak<MemoryStore>, alarm: &Receiver<()>) {
    while let Some(wait) = store.upgrade().map(|store| store.expire()) {
        // A timer may fire a little early. Then nothing is expired yet, and the thread sleeps again.
        let _ = alarm.recv_timeout(wait.unwrap_or(Duration::MAX).max(Duration::from_micros(100)));
    }
}
