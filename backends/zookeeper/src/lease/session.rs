//! The sessions that leases share, and the limit on their number.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{Call, locked};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use zookeeper::Error as Cause;

use super::Leases;
use crate::budget::Client;
use crate::client::{Sessions, reconnected};
use crate::ephemerals::Ephemerals;
use crate::error::{explain, lease_gone, silent};

/// The limit on lease sessions per handle. Including its other connections, a handle opens at most 32 per server.
const SESSIONS: usize = 28;

/// Enforces [`SESSIONS`]: each session holds one permit.
pub(super) struct Permits(Arc<Semaphore>);

impl Default for Permits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SESSIONS)))
    }
}

impl Permits {
    pub(super) fn take(&self) -> Result<OwnedSemaphorePermit> {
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
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) id: i64,
    pub(super) ephemerals: Ephemerals,
    pub(super) _permit: OwnedSemaphorePermit,
}

pub(super) type Slot = Arc<tokio::sync::Mutex<Weak<Session>>>;

impl Leases {
    pub(super) fn slot(&self, ttl: Duration) -> Slot {
        let mut slots = locked(&self.slots);
        // Remove unused slots, which have no session and no call opening one.
        slots.retain(|_, slot| {
            Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|session| session.strong_count() > 0)
        });
        Arc::clone(slots.entry(ttl).or_default())
    }
}

/// Proves with a round trip that the session is alive. A read or a `sync` is not enough: a server that has lost the quorum
/// still replies to them for a few seconds, while a new leader lets the session expire.
pub(super) async fn prove_alive(sessions: &Sessions, client: &Client, until: Instant) -> Result<()> {
    let dial_timeout = sessions.settings.dial_timeout;
    let asking = async {
        reconnected(client, dial_timeout).await?;
        match sessions.catch_up(client).await {
            Ok(()) => Ok(()),
            Err(Cause::SessionExpired | Cause::ClientClosed | Cause::AuthFailed) => Err(lease_gone()),
            Err(cause) => Err(explain(Call::Read, cause)),
        }
    };
    timeout_at(until, asking).await.map_err(|_| silent(dial_timeout))?
}
