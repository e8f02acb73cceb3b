//! What the stores with a history of revisions have in common.

use crate::{Capabilities, Error, ErrorKind, Revision};

/// The capabilities of a store with etcd's data model: a history of revisions, leases, and transactions.
pub const MVCC_CAPABILITIES: Capabilities = Capabilities::LEASES
    .union(Capabilities::SHARED_LEASES)
    .union(Capabilities::TTL)
    .union(Capabilities::ORDERED_UPDATES)
    .union(Capabilities::WATCH_RESUME)
    .union(Capabilities::REVISION_READS)
    .union(Capabilities::ATOMIC_LIST)
    .union(Capabilities::LINEARIZABLE_READS)
    .union(Capabilities::DELETE_RANGE)
    .union(Capabilities::NATIVE_TXN)
    .union(Capabilities::COMPACT)
    .union(Capabilities::KEY_VERSION)
    .union(Capabilities::LEASE_INFO);

/// Returns the error for a revision that the store has not reached.
#[must_use]
pub fn future_revision(current: Revision) -> Error {
    Error::new(ErrorKind::FutureRevision { current }, format!("the store is at revision {current}"))
}

/// Returns the error for a revision that is no longer in the store's history.
#[must_use]
pub fn compacted(oldest: Revision) -> Error {
    Error::new(ErrorKind::Compacted { oldest }, format!("the oldest revision that can be read is {oldest}"))
}
