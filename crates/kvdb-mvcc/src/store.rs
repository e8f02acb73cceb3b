//! The trait that a store implements so that this crate can read it, and the reads of a single key or lease.

use std::time::Duration;

use kvdb_core::backend::{
    self, Bytes, Capabilities, Entry, Error, Fetched, Key, LeaseId, LeaseInfo, Limits, Read, Result,
};

use crate::clock::Clock;
use crate::index::{Found, Index};
use crate::leases::{TTL_MAX, TTL_MIN, TTL_SLACK, lease_number, not_found};
use crate::mvcc::{Meta, Payload};

/// The capabilities of every store on an [`Index`].
pub const CAPABILITIES: Capabilities = backend::MVCC_CAPABILITIES;

/// The limits of a store on an [`Index`] whose values have at most `value_bytes`.
#[must_use]
pub fn limits(value_bytes: usize) -> Limits {
    const KEY_BYTES: usize = 64 << 10;
    Limits {
        key_bytes: KEY_BYTES,
        value_bytes,
        batch_ops: 100_000,
        // A value of any allowed size must fit into a batch.
        batch_bytes: (16 << 20).max(value_bytes.saturating_add(KEY_BYTES)),
        leases_per_batch: 100_000,
        ttl_known: true,
        ttl_min: TTL_MIN,
        ttl_max: Some(TTL_MAX),
        ttl_granularity: TTL_MIN,
        ttl_slack: TTL_SLACK,
    }
}

/// A store whose keys are in an [`Index`]. [`get`], [`list()`](crate::list()), [`watch`](crate::watch()),
/// [`lease_info`] and [`pin`] read it.
pub trait Store: Send + Sync + 'static {
    /// A value as the index stores it.
    type Value: Payload;

    /// Where values are loaded from, such as a read transaction of a file. One page of a list keeps a clone.
    type View: Clone + Send + 'static;

    /// Calls `query` with the locked index and the matching view.
    ///
    /// # Errors
    /// Fails if the store can no longer be read.
    fn read<R>(&self, query: impl FnOnce(&Index<Self::Value>, &Self::View) -> R) -> Result<R>;

    /// Loads a version's value from the `view` that was obtained with it. The index is not locked during this call.
    ///
    /// # Errors
    /// Fails if the underlying storage cannot be read.
    fn load(&self, view: &Self::View, meta: &Meta, value: Self::Value) -> Result<Bytes>;

    /// The store's clock.
    fn clock(&self) -> &dyn Clock;

    /// How long an unfinished list keeps the history that it reads.
    fn list_life(&self) -> Duration;
}

/// Reads one key.
///
/// # Errors
/// Returns `Compacted` or `FutureRevision` if the requested revision is not in the history. Also fails if the store
/// cannot be read.
pub fn get<S: Store>(store: &S, key: &Key, read: &Read) -> Result<Fetched> {
    let (found, view, revision) = store.read(|index, view| {
        let (found, revision) = match read.at {
            None => (index.get(key), index.mvcc.revision()),
            Some(at) => {
                index.mvcc.check_readable(at)?;
                (index.mvcc.at(key.as_bytes(), at).and_then(|(key, version)| index.found(key, version)), at)
            }
        };
        Ok::<_, Error>((found, view.clone(), revision))
    })??;
    let entry = found.map(|found| load(store, &view, found)).transpose()?;
    Ok(Fetched { entry, revision })
}

pub(crate) fn load<S: Store>(store: &S, view: &S::View, found: Found<S::Value>) -> Result<Entry> {
    let value = store.load(view, &found.meta, found.value.clone())?;
    Ok(found.into_entry(value))
}

/// Returns the remaining time of a lease, and its keys.
///
/// # Errors
/// Returns `LeaseNotFound` if the lease does not exist or has expired. Also fails if the store cannot be read.
pub fn lease_info<S: Store>(store: &S, lease: &LeaseId) -> Result<LeaseInfo> {
    let number = lease_number(lease)?;
    let now = store.clock().now();
    store.read(|index, _| match index.leases.get(number) {
        Some((ttl, deadline)) if deadline > now => {
            let keys = index.leases.keys(number).map(Key::to_string).collect();
            Ok(LeaseInfo::new(ttl, deadline.saturating_sub(now), keys))
        }
        _ => Err(not_found(lease)),
    })?
}

/// Keeps the current revision readable until the pin is dropped; see [`backend::Backend::pin`].
pub fn pin<S: Store>(store: &S) -> Option<backend::Pin> {
    let pinned = store.read(|index, _| {
        let revision = index.mvcc.revision();
        backend::Pin { revision, hold: Box::new(index.mvcc.pins.hold(revision, Duration::MAX)) }
    });
    pinned.ok()
}
