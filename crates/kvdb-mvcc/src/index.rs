//! The index: everything that a store publishes under one lock.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::{Bytes, Entry, Key, LeaseId, Revision};

use crate::leases::Leases;
use crate::mvcc::{Meta, Mvcc, Payload, Version};
use crate::stage::{LeaseUpdate, Staged};
use crate::watchers::Watchers;

/// A version of a key that was found in the index. Its value may still have to be loaded.
#[derive(Clone, Debug)]
pub struct Found<V> {
    /// The key.
    pub key: Key,
    /// Everything except the value.
    pub meta: Meta,
    /// The value's payload.
    pub value: V,
    /// The granted TTL of its lease, while the lease exists.
    pub ttl: Option<Duration>,
}

impl<V> Found<V> {
    /// Builds an entry from this version and its loaded value.
    #[must_use]
    pub fn into_entry(self, value: Bytes) -> Entry {
        Entry {
            key: self.key,
            value,
            created: self.meta.created,
            modified: self.meta.modified,
            version: Some(self.meta.version),
            lease: self.meta.lease.map(|lease| LeaseId::Number(lease.get())),
            ttl: self.ttl,
        }
    }
}

/// Everything that a store publishes under one lock: keys with their history, leases, and the changes that watches have
/// not read yet.
#[derive(Debug)]
pub struct Index<V> {
    /// The keys.
    pub mvcc: Mvcc<V>,
    /// The leases.
    pub leases: Leases,
    /// The watches. Keep a clone outside the lock, to call [`Watchers::wake`] after each [`Index::apply`].
    pub watchers: Arc<Watchers>,
}

impl<V> Default for Index<V> {
    fn default() -> Self {
        Self { mvcc: Mvcc::default(), leases: Leases::default(), watchers: Arc::default() }
    }
}

impl<V: Payload> Index<V> {
    /// The current version of a key.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<Found<V>> {
        // Clone the caller's key rather than the index's copy, because the caller's is already in the CPU cache.
        self.mvcc.head(key.as_bytes()).and_then(|(_, version)| self.found(key, version))
    }

    /// Converts a version into a [`Found`], or returns `None` if it is a deletion.
    #[must_use]
    pub fn found(&self, key: &Key, version: &Version<V>) -> Option<Found<V>> {
        let value = version.state.clone()?;
        let ttl = version.meta.lease.and_then(|lease| self.leases.get(lease)).map(|(ttl, _)| ttl);
        Some(Found { key: key.clone(), meta: version.meta, value, ttl })
    }

    /// Publishes staged writes, and marks the affected watches. The index must not have changed since the writes were staged.
    pub fn apply(&mut self, staged: Staged) {
        self.watchers.mark(&staged.rows);
        // Add new leases first, because the rows attach keys to them.
        for update in &staged.leases {
            if let LeaseUpdate::Set { id, ttl, deadline } = update {
                self.leases.set(*id, *ttl, *deadline);
            }
        }
        for row in staged.rows {
            let slot = row.slot.or_else(|| self.mvcc.find(row.key.as_bytes()));
            let before = slot.and_then(|id| self.mvcc.slots.get(id)).and_then(|slot| slot.chain.last.meta.lease);
            if before != row.meta.lease {
                if let Some(lease) = before {
                    self.leases.detach(lease, &row.key);
                }
                if let Some(lease) = row.meta.lease {
                    self.leases.attach(lease, row.key.clone());
                }
            }
            self.mvcc.push(row);
        }
        for update in &staged.leases {
            if let LeaseUpdate::Remove(id) = update {
                self.leases.remove(*id);
            }
        }
    }
}

/// To load an index from a file, call [`Index::restore`], then [`Index::restore_row`] for each row, and then
/// [`Index::restored`].
impl<V: Payload> Index<V> {
    /// Creates an empty index with a file's latest revision and compacted revision.
    #[must_use]
    pub fn restore(revision: Revision, compacted: Revision) -> Self {
        Self { mvcc: Mvcc { revision, compacted, floor: compacted, ..Mvcc::default() }, ..Self::default() }
    }

    /// Adds one row from the file. Rows must be added in revision order. Returns the rows that are no longer needed,
    /// because their key was overwritten or deleted at or below the compacted revision. This includes the deletion rows.
    pub fn restore_row(&mut self, key: Key, meta: Meta, state: Option<V>) -> Vec<(Revision, u32)> {
        let mvcc = &mut self.mvcc;
        let version = Version { meta, state };
        let known = mvcc.find(key.as_bytes());
        mvcc.revision = mvcc.revision.max(meta.modified);
        if meta.modified > mvcc.floor {
            mvcc.append(&key, known, version);
            return Vec::new();
        }
        // The history ends at the floor, so this row replaces the key's previous one.
        let replaced = known.and_then(|id| mvcc.remove(id)).map(|chain| chain.last.meta);
        let deletion = version.state.is_none().then_some(meta);
        if deletion.is_none() {
            mvcc.insert_unordered(key, version);
        }
        replaced.into_iter().chain(deletion).map(|row| (row.modified, row.sub)).collect()
    }

    /// Sorts the keys and attaches them to their leases, after the last row.
    ///
    /// Sorting a million keys in bulk takes a third as long as inserting them one by one.
    pub fn restored(&mut self) {
        self.mvcc.order = self.mvcc.slots.iter().map(|(id, slot)| (slot.key.clone(), id)).collect();
        for (_, slot) in &self.mvcc.slots {
            let last = &slot.chain.last;
            if let (Some(lease), Some(_)) = (last.meta.lease, &last.state) {
                self.leases.attach(lease, slot.key.clone());
            }
        }
    }
}
