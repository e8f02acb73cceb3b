//! Shows who holds and waits for each lock, and breaks a lock (contract 8.14). It writes no keys of its own.

use futures_core::stream::BoxStream;

use crate::types::LockState;
use crate::{AdminReply, AdminRequest, Error, ErrorKind, Handle, KvdbExt as _, Result, Revision};

/// All locks, elections and semaphores of a handle's domain.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # let _lock = kv.lock("nightly").id("web1").await?;
/// for lock in kvdb::recipes::LockInspector::new(&kv).list().await? {
///     println!("{}: {:?} holds it, {} wait", lock.name, lock.holders.first(), lock.waiters.len());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct LockInspector {
    kv: Handle,
}

impl LockInspector {
    /// Sends nothing.
    #[must_use]
    pub fn new(kv: &Handle) -> Self {
        Self { kv: kv.clone() }
    }

    /// Returns the locks that have a holder or waiter, or that Consul's lock delay keeps closed, sorted by name.
    ///
    /// Each domain has its own locks, see [`other_domains`](Self::other_domains). If the list is empty, show the
    /// [`scope`](Self::scope) with it.
    ///
    /// With `lock_layout=etcd` this reads the whole domain, because such locks are among its keys. With `lock_layout=portworx`,
    /// a lock of the Go library is returned only while a process of kvdb waits for it.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn list(&self) -> Result<Vec<LockState>> {
        locks(&self.kv, AdminRequest::ListLocks { name: None, is_set: false }).await
    }

    /// Returns the full names of the domains inside of this one that have locks, sorted. A list of keys shows the keys of
    /// such a domain, but [`list`](Self::list) does not return its locks. Locks in the layout `etcd` are not found.
    ///
    /// This reads the names of all keys of the domain.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn other_domains(&self) -> Result<Vec<String>> {
        match self.kv.admin(AdminRequest::ListLockDomains).await? {
            AdminReply::LockDomains(domains) => Ok(domains),
            _ => Err(changed_reply()),
        }
    }

    /// Returns a text for people that says where [`list`](Self::list) looks, and which locks it cannot show. Sends nothing.
    #[must_use]
    pub fn scope(&self) -> String {
        self.kv.engine().lock_scope()
    }

    /// Returns a stream with an item at its start, and after each change of a lock. It continues through outages.
    ///
    /// The end of a lock delay has no item. List again every second while [`LockState::delayed`] is not empty.
    #[must_use]
    pub fn changes(&self) -> BoxStream<'static, Result<()>> {
        self.kv.engine().lock_changes()
    }

    /// Removes the holder with this fencing token, and no other. Returns `false` if it has left already, or only waits.
    ///
    /// Its fenced writes fail from now on, and the next waiter gets the lock immediately. The old holder notices that a moment
    /// later, or never if it hangs. So its other work can overlap with that of the next holder.
    ///
    /// # Errors
    /// The errors of a deletion.
    pub async fn break_lock(&self, name: &str, token: Revision) -> Result<bool> {
        Ok(!locks(&self.kv, AdminRequest::BreakLock { name: name.to_owned(), token }).await?.is_empty())
    }
}

/// Sends a request about locks through the wrappers of the handle.
pub(super) async fn locks(kv: &Handle, request: AdminRequest) -> Result<Vec<LockState>> {
    match kv.admin(request).await? {
        AdminReply::Locks(locks) => Ok(locks),
        _ => Err(changed_reply()),
    }
}

fn changed_reply() -> Error {
    Error::new(ErrorKind::Internal, "a wrapper has changed the reply to a request about locks")
}
