//! A reader-writer lock (contract 13.14).
//!
//! Keys: those of the lock with the same name, `<domain>/_kvdb/lock/<name>/_kvdb/<unique id>`. Each reader and writer has
//! one while it holds the lock or waits for it, attached to the lease of its handle. A writer takes the plain lock, so
//! [`crate::KvdbExt::lock`] with the same name waits in the same queue. It always uses the layout of kvdb, independent of
//! the option `lock_layout`.
//!
//! Timing: taking a free one costs the same as a free lock. A waiter watches one key and sends nothing meanwhile: a reader
//! watches the last writer before it, a writer the last waiter before it. When that one leaves, it reads the queue again,
//! unless nobody else was before it. If a holder crashes, its lock is released within the TTL plus the slack and lock delay of the
//! store.
//!
//! Loss: as for any lock. [`crate::LockGuard::lost`] reports it, and writes with the fence of a lost lock are refused.

use crate::builders::Lock;
use crate::{Handle, KvdbExt, LockLayout, LockMode};

/// A lock that many readers can hold at the same time, or one writer. First come, first served: a reader waits for earlier
/// writers that are still waiting, so neither side can starve the other.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::RwLock;
///
/// let lock = RwLock::new(&kv, "config");
/// let (one, two) = (lock.read().await?, lock.read().await?);
/// assert!(lock.try_write().await.is_err());
/// one.release().await?;
/// two.release().await?;
/// let writer = lock.write().await?;
/// assert!(lock.try_read().await.is_err());
/// writer.release().await
/// # }
/// ```
///
/// All methods return a [`crate::LockGuard`] when awaited, with a fencing token and a fence. A handle can hold the lock
/// several times, as several readers.
#[derive(Clone, Debug)]
pub struct RwLock {
    kv: Handle,
    name: String,
}

impl RwLock {
    /// Returns the lock with this name. Sends nothing.
    #[must_use]
    pub fn new(kv: &Handle, name: &str) -> Self {
        Self { kv: kv.clone(), name: name.to_owned() }
    }

    /// Takes the lock as a reader. Set the wait, TTL and id as for any lock.
    ///
    /// # Errors
    /// The errors of a lock; `InvalidLock` if others use the name for a semaphore.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing is left that blocks others.
    pub fn read(&self) -> Lock<'_, Handle> {
        self.kv.lock(&self.name).layout(LockLayout::Kvdb).mode(LockMode::Shared)
    }

    /// Takes the lock as a writer. Set the wait, TTL and id as for any lock.
    ///
    /// # Errors
    /// The errors of a lock; `InvalidLock` if others use the name for a semaphore.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing is left that blocks others.
    pub fn write(&self) -> Lock<'_, Handle> {
        self.kv.lock(&self.name).layout(LockLayout::Kvdb)
    }

    /// Takes the lock as a reader if it is free. Otherwise returns `LockTimeout` immediately.
    ///
    /// # Errors
    /// As [`RwLock::read`].
    pub fn try_read(&self) -> Lock<'_, Handle> {
        self.kv.try_lock(&self.name).layout(LockLayout::Kvdb).mode(LockMode::Shared)
    }

    /// Takes the lock as a writer if it is free. Otherwise returns `LockTimeout` immediately.
    ///
    /// # Errors
    /// As [`RwLock::write`].
    pub fn try_write(&self) -> Lock<'_, Handle> {
        self.kv.try_lock(&self.name).layout(LockLayout::Kvdb)
    }
}
