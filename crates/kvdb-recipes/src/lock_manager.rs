//! Locks that share a root directory and a value (contract 13.10).
//!
//! Keys: each holder and waiter has a key in the lock `<root>/<name>`, that is,
//! `<domain>/_kvdb/lock/<root>/<name>/_kvdb/<unique id>`. The key holds the manager's value. A handle's locks share one
//! lease per TTL. If that lease is lost, the next lock gets a new one.
//!
//! Timing: if a holder crashes, its lock is released within the TTL plus the store's slack and lock delay.
//!
//! Loss: [`LockLoss`] is notified before any cleanup. A lock is lost when the store reports it, or one TTL after the
//! last successful keep-alive was sent. On `unlock` or drop, the notification comes before the key is deleted. If the
//! handle is closed, it comes while the lease is being revoked.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use kvdb_core::for_recipes::{Requeue, with};
use kvdb_core::{Error, ErrorKind, Fence, Handle, IntoValue, Kvdb, LockGuard, LockOptions, Operation, Result};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// Creates locks that share a root directory and a value.
///
/// Other processes see the value in [`LockHolder::value`](kvdb_core::LockHolder::value).
///
/// A manager and its clones count as a single owner. While one of its locks is holding or waiting for a name, another
/// attempt to acquire that name fails immediately with `LockHeld`. If tasks need to wait for each other, give each task
/// its own manager.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::LockManager;
///
/// let manager = LockManager::new(&kv, "workspaces", "node-7", std::time::Duration::from_secs(10))?;
/// let lock = manager.create("42");
/// let loss = lock.acquire().await?;
/// tokio::select! {
///     () = loss.lost() => println!("stop working: the lock was lost"),
///     () = async { println!("working") } => lock.unlock().await?,
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct LockManager {
    kv: Handle,
    root: String,
    options: LockOptions,
    used_names: Arc<UsedNames>,
}

impl LockManager {
    /// Creates a manager for the locks under `root`, without contacting the store.
    ///
    /// `ttl` is how long a lock stays held after its holder crashes.
    ///
    /// # Errors
    /// Returns `InvalidArgument` or `TooLarge` if the store doesn't accept the root or value, and `TtlNotSupported` if
    /// it doesn't support the TTL. Returns `Unsupported` if the store lacks `LEASES`, and `Closed` if the handle has
    /// been closed.
    pub fn new(kv: &Handle, root: &str, value: impl IntoValue, ttl: Duration) -> Result<Self> {
        let options = with!(
            LockOptions::default(),
            ttl = Some(ttl),
            wait = Some(Duration::MAX),
            value = value.into_value(),
            requeue = Some(Requeue::UnlessFailingFast)
        );
        kv.engine().check_lock(&format!("{root}/name"), options.clone())?;
        Ok(Self { kv: kv.clone(), root: root.to_owned(), options, used_names: Arc::default() })
    }

    /// Creates a [`ManagedLock`] with the given name, without acquiring it or contacting the store.
    #[must_use]
    pub fn create(&self, name: &str) -> ManagedLock {
        ManagedLock { manager: self.clone(), name: format!("{}/{name}", self.root), held: Mutex::default() }
    }
}

/// The names that the lock objects of one manager hold or wait for.
#[derive(Debug, Default)]
struct UsedNames(Mutex<HashMap<String, Weak<NameUse>>>);

/// Exists while a `ManagedLock` is holding or waiting for a name. It refers to the guard once the lock has been acquired.
#[derive(Debug, Default)]
struct NameUse(OnceLock<Weak<LockGuard>>);

impl UsedNames {
    /// Takes a name. Returns `None` if another lock object holds it or waits for it.
    fn take(&self, name: &str) -> Option<Arc<NameUse>> {
        let mut used_names = self.0.lock();
        used_names.retain(|_, name_use| name_use.upgrade().is_some_and(|name_use| name_use.is_valid()));
        if used_names.contains_key(name) {
            return None;
        }
        let name_use = Arc::default();
        used_names.insert(name.to_owned(), Arc::downgrade(&name_use));
        Some(name_use)
    }
}

impl NameUse {
    /// Returns `false` after the lock was lost or released.
    fn is_valid(&self) -> bool {
        self.0.get().is_none_or(|lock| lock.upgrade().is_some_and(|lock| lock.is_held()))
    }
}

/// A lock created by a [`LockManager`]. Dropping it releases the lock in the background.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use std::time::Duration;
/// let manager = kvdb::recipes::LockManager::new(&kv, "workspaces", "node-7", Duration::from_secs(10))?;
/// let lock = manager.create("42");
/// let loss = lock.acquire().await?;
/// if let Some(fence) = lock.fence() {
///     kv.put("workspaces/42/state", "open").fenced_by(fence).await?; // fails if the lock was lost
/// }
/// lock.unlock().await?;
/// assert!(!lock.is_locked() && loss.is_lost());
/// # Ok(()) }
/// ```
#[derive(derive_more::Debug)]
#[debug("ManagedLock {{ name: {name:?}, locked: {}, .. }}", self.is_locked())]
pub struct ManagedLock {
    manager: LockManager,
    name: String,
    held: Mutex<Option<Held>>,
}

/// A held lock. Dropping it reports the loss, then releases the lock in the background.
struct Held {
    /// Comes first, so that the task is aborted before the guard is dropped.
    _task: AbortOnDropHandle<()>,
    lock: Arc<LockGuard>,
    is_lost: watch::Sender<bool>,
    _name_use: Arc<NameUse>,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.is_lost.send_replace(true);
    }
}

async fn report_loss(lock: Arc<LockGuard>, is_lost: watch::Sender<bool>) {
    lock.lost().await;
    is_lost.send_replace(true);
}

impl ManagedLock {
    /// Acquires the lock, and returns a [`LockLoss`] that reports when it is no longer held.
    ///
    /// This method waits indefinitely for the lock, even through an outage. To stop waiting, drop the future.
    ///
    /// # Errors
    /// Returns `LockHeld` if this or another lock from the same manager is already holding or waiting for the name, and
    /// `InvalidLock` if the name is in use as a semaphore. See [`lock_opts`](kvdb_core::Kvdb::lock_opts) for other errors.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request and leaves nothing behind that blocks other waiters.
    pub async fn acquire(&self) -> Result<LockLoss> {
        let LockManager { kv, options, used_names, .. } = &self.manager;
        let name_use = used_names.take(&self.name).ok_or_else(|| {
            Error::new(ErrorKind::LockHeld, "this lock manager holds the lock or waits for it already; unlock it first")
                .with_operation(Operation::Lock)
                .with_key(&self.name)
        })?;
        let lock = Arc::new(kv.lock_opts(&self.name, options.clone()).await?);
        name_use.0.get_or_init(|| Arc::downgrade(&lock));
        let is_lost = watch::Sender::new(false);
        let loss = LockLoss { is_lost: is_lost.subscribe(), lock: Arc::downgrade(&lock) };
        let reporting = report_loss(Arc::clone(&lock), is_lost.clone());
        let task = AbortOnDropHandle::new(kv.engine().runtime().spawn(reporting));
        // Any guard that this replaces has already lost its lock.
        drop(self.held.lock().replace(Held { _task: task, lock, is_lost, _name_use: name_use }));
        Ok(loss)
    }

    /// Notifies the [`LockLoss`] and then releases the lock. Unlocking a lock that is not held is not an error.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if the release fails, for example because the store is
    /// unreachable. The lock is then either released in the background when the store comes back, or expires with its
    /// lease.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the lock is released even if you drop the future.
    pub async fn unlock(&self) -> Result<()> {
        let Some(held) = self.held.lock().take() else { return Ok(()) };
        held.is_lost.send_replace(true);
        held.lock.release().await
    }

    /// Returns whether this object holds the lock, as far as this process knows.
    ///
    /// The answer can be out of date, because the clock stops while the machine is suspended.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        self.held.lock().as_ref().is_some_and(|held| held.lock.is_held())
    }

    /// Returns the lock's fence, or `None` if the lock is not held.
    ///
    /// A write that uses the fence fails with `LockLost` if the lock has since been lost.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        self.held.lock().as_ref().filter(|held| held.lock.is_held()).map(|held| held.lock.fence())
    }
}

/// Reports when a [`ManagedLock`] has been lost or unlocked. All clones track the same lock.
#[derive(Clone, Debug)]
pub struct LockLoss {
    is_lost: watch::Receiver<bool>,
    lock: Weak<LockGuard>,
}

impl LockLoss {
    /// Waits until the lock is no longer held.
    ///
    /// # Cancel safety
    /// You can drop the future and call `lost` again without missing the loss.
    pub async fn lost(&self) {
        // If the sender is gone, the lock was dropped.
        let _ = self.is_lost.clone().wait_for(|lost| *lost).await;
    }

    /// Returns whether the lock is no longer held.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        *self.is_lost.borrow() || self.lock.upgrade().is_none_or(|lock| !lock.is_held())
    }
}
