//! The sessions that leases share, and the limit on their number.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Leases;
use crate::connection::Client;
use crate::state::leases::ephemerals::Ephemerals;

/// The limit on lease sessions per handle. Including its other connections, a handle opens at most 32 per server.
const SESSIONS: usize = 28;

/// Enforces [`SESSIONS`]: each session holds one permit.
pub(crate) struct Permits(Arc<Semaphore>);

impl Default for Permits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SESSIONS)))
    }
}

impl Permits {
    pub(crate) fn take(&self) -> Result<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            let message = format!(
                "the leases of this handle have {SESSIONS} connections, and the rest of ZooKeeper's `maxClientCnxns` is \
                 left to other programs; use fewer different TTLs or fewer leased keys"
            );
            Error::new(ErrorKind::Unavailable, message)
        })
    }
}

/// A session shared by leases with the same TTL, because servers accept only 60 connections per host by default.
pub(crate) struct TtlSession {
    pub(crate) client: Client,
    pub(crate) ephemerals: Ephemerals,
    pub(crate) _permit: OwnedSemaphorePermit,
}

pub(crate) type Slot = Arc<tokio::sync::Mutex<Weak<TtlSession>>>;

impl Leases {
    pub(crate) fn slot(&self, ttl: Duration) -> Slot {
        let mut slots = self.slots.lock();
        // Remove unused slots, which have no session and no call opening one.
        slots.retain(|_, slot| {
            Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|session| session.strong_count() > 0)
        });
        Arc::clone(slots.entry(ttl).or_default())
    }
}
