//! The leases of keys that are written again and again with a TTL (contract 6.11).
//!
//! Each write has a new lease, and the one before stays until it expires. But every reader of the key has seen its id and
//! may use it. So a lease is only revoked several writes later, and only if the store shows that it is unused.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use tokio::time::Instant;

use super::Leases;
use crate::engine::deadline::later;
use crate::types::Mutex;
use crate::{Backend, Capabilities, KvPair, LeaseId, Result, Revision};

/// How many leases of a key stay untouched: the present one and eight before it.
const KEPT: usize = 9;

/// How many keys a generation has. A key is forgotten after one to two times as many others were written.
const KEYS: usize = 16_384;

/// How far the clocks of store and client may differ before a lease counts as renewed.
const TOLERANCE: Duration = Duration::from_millis(100);

/// A lease that was granted for a write with a TTL.
#[derive(Debug)]
pub(super) struct TtlLease {
    id: LeaseId,
    written: Revision,
    /// It has no time left then, unless somebody renews it.
    until: Instant,
}

impl TtlLease {
    /// Revokes the lease unless it has a key or was renewed.
    pub(super) async fn revoke_if_unused(&self, backend: &dyn Backend) -> Result<()> {
        let expected = self.until.saturating_duration_since(Instant::now()).saturating_add(TOLERANCE);
        let info = backend.lease_info(&self.id).await?;
        if info.keys.is_empty() && info.remaining <= expected { backend.revoke(&self.id).await } else { Ok(()) }
    }
}

/// The last leases of the keys that were written last, by the hash of the key. Two keys with one hash do no harm, because
/// the store is asked before a revoke. The lock is never held across an await.
#[derive(Debug, Default)]
pub(super) struct TtlLeases {
    hasher: RandomState,
    /// The young generation and the old one.
    generations: Mutex<[HashMap<u64, Vec<TtlLease>>; 2]>,
}

impl TtlLeases {
    /// Notes a lease of a key. Returns the key's oldest lease if it has too many now.
    fn push(&self, key: &str, lease: TtlLease) -> Option<TtlLease> {
        let key = self.hasher.hash_one(key);
        let mut generations = self.generations.lock();
        let [young, old] = &mut *generations;
        if young.len() >= KEYS {
            *old = std::mem::take(young);
        }
        let leases = young.entry(key).or_insert_with(|| old.remove(&key).unwrap_or_else(|| Vec::with_capacity(1)));
        // Concurrent writes return in any order.
        leases.insert(leases.partition_point(|other| other.written < lease.written), lease);
        (leases.len() > KEPT).then(|| leases.remove(0))
    }
}

impl Leases {
    /// Notes that a key was written with a lease that was granted for its TTL.
    pub(super) fn note_ttl_write(&self, pair: &KvPair) {
        let (Some(id), Some(ttl)) = (&pair.lease, pair.ttl) else { return };
        if !self.core.has(Capabilities::LEASE_INFO) {
            return;
        }
        let lease = TtlLease { id: id.clone(), written: pair.modified_index, until: later(ttl) };
        if let Some(oldest) = self.ttl_leases.push(&pair.key, lease).filter(|oldest| oldest.until > Instant::now()) {
            self.cleanup.revoke_if_unused(oldest);
        }
    }
}
