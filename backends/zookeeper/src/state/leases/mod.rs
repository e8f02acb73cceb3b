//! The table of a handle's leases, which reads and writes of keys consult. `crate::lease` grants and ends the leases.

mod attribution;
pub(crate) mod ephemerals;
pub(crate) mod session;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvdb_core::{LeaseId, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, RwLockReadGuard};
use tokio::time::Instant;

use self::attribution::LeaseTable;
use self::session::{Permits, Slot, TtlSession};
use crate::connection::{Client, Sessions};
use crate::error::lease_gone;

/// A lease ends exactly once: at its deadline, on `revoke`, or when its session ends.
pub(crate) struct Lease {
    pub(crate) number: i64,
    pub(crate) ttl: Duration,
    pub(crate) session: Arc<TtlSession>,
    pub(crate) deadline: Mutex<Instant>,
    pub(crate) ended: AtomicBool,
    /// Read-locked while something is written under the lease, and write-locked while its keys are deleted.
    pub(crate) writing: RwLock<()>,
    /// The value nodes that may be attached to the lease. For each, counts the lease's writes that may still be in effect.
    pub(crate) keys: Mutex<HashMap<String, u64>>,
}

/// A handle's leases. `table` is never locked across an await, and is locked before any lease's locks. Each TTL has a slot,
/// which stays locked while its session is being opened so that concurrent grants share the session.
#[derive(Default)]
pub(crate) struct Leases {
    pub(crate) table: Mutex<LeaseTable>,
    /// Wakes the reaper: a new lease may have an earlier deadline.
    pub(crate) changed: Notify,
    /// Read-locked while keys of an ended lease are being deleted.
    pub(crate) deleting: Arc<RwLock<()>>,
    slots: Mutex<HashMap<Duration, Slot>>,
    pub(crate) permits: Permits,
}

impl Lease {
    /// Waits for the session's connection. While the returned guard is held, this handle does not end the lease.
    ///
    /// # Errors
    /// `LeaseNotFound` if the lease has ended; `Unavailable`, safe to repeat.
    pub(crate) async fn begin_write(&self) -> Result<RwLockReadGuard<'_, ()>> {
        let guard = self.writing.read().await;
        self.client().reconnected().await?;
        match self.is_over() || self.client().has_ended() {
            true => Err(lease_gone()),
            false => Ok(guard),
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.session.client
    }

    /// Records that these keys may become attached to the lease. The caller must hold the guard while writing them.
    ///
    /// # Errors
    /// `TooLarge` if the session has no room for them.
    pub(crate) async fn reserve(&self, sessions: &Sessions, value_nodes: &[String]) -> Result<RwLockReadGuard<'_, ()>> {
        let reserved = self.session.ephemerals.reserve(sessions, self.client(), value_nodes).await?;
        let mut keys = self.keys.lock();
        for value_node in value_nodes {
            *keys.entry(value_node.clone()).or_default() += 1;
        }
        Ok(reserved)
    }

    /// Decrements a value node's write count, and forgets the node at zero.
    pub(crate) fn release(&self, value_node: &str) {
        let mut keys = self.keys.lock();
        match keys.get_mut(value_node) {
            Some(writes) if *writes > 1 => *writes -= 1,
            _ => drop(keys.remove(value_node)),
        }
    }

    fn is_over(&self) -> bool {
        self.ended.load(Ordering::Acquire) || *self.deadline.lock() <= Instant::now()
    }
}

impl Leases {
    /// # Errors
    /// `LeaseNotFound`.
    pub(crate) fn find(&self, lease: &LeaseId) -> Result<Arc<Lease>> {
        let found = lease.number().and_then(|number| self.table.lock().leases.get(&number).cloned());
        found.filter(|lease| !lease.is_over()).ok_or_else(lease_gone)
    }

    /// Removes a lease, so that no call finds it any more. Returns `None` if it was removed before.
    pub(crate) fn take(&self, number: i64) -> Option<Arc<Lease>> {
        let lease = self.table.lock().leases.remove(&number)?;
        lease.ended.store(true, Ordering::Release);
        Some(lease)
    }

    /// Waits until the keys of all ended leases are deleted.
    pub(crate) async fn deleted(&self) {
        drop(self.deleting.write().await);
    }

    /// Ends every lease by ending its session.
    pub(crate) fn close(&self) {
        let leases: Vec<i64> = self.table.lock().leases.keys().copied().collect();
        leases.into_iter().for_each(|number| drop(self.take(number)));
    }
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = self.table.lock();
        let mut shown = f.debug_struct("Leases");
        shown.field("leases", &table.leases.len()).field("attached", &table.attached.len()).finish_non_exhaustive()
    }
}
