//! The index: everything that a store publishes under one lock.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::{Bytes, Entry, Key, LeaseId, Revision};

use crate::leases::Leases;
use crate::mvcc::{Journaled, Meta, Mvcc, Payload, Version};
use crate::stage::{LeaseUpdate, Staged};
use crate::watchers::Watchers;

/// A version of a key that was found in the index, its value not loaded yet.
#[derive(Clone, Debug)]
pub struct Found<V> {
    /// The key.
    pub key: Key,
    /// Everything except the value.
    pub meta: Meta,
    /// What the index keeps of the value.
    pub value: V,
    /// The granted TTL of its lease, while the lease exists.
    pub ttl: Option<Duration>,
}

impl<V> Found<V> {
    /// The entry with its loaded value.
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
    /// The watches. Keep a clone outside of the lock, to call [`Watchers::wake`] after each [`Index::apply`].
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
        // Clones the caller's key, which is in the CPU cache, and not the equal one in the index.
        self.mvcc.head(key.as_bytes()).and_then(|(_, version)| self.found(key, version))
    }

    /// The version of a key as a result; `None` for a deletion.
    #[must_use]
    pub fn found(&self, key: &Key, version: &Version<V>) -> Option<Found<V>> {
        let value = version.state.clone()?;
        let ttl = version.meta.lease.and_then(|lease| self.leases.get(lease)).map(|(ttl, _)| ttl);
        Some(Found { key: key.clone(), meta: version.meta, value, ttl })
    }

    /// Publishes what was staged against exactly this state of the index, and marks the watches that it concerns.
    pub fn apply(&mut self, staged: Staged) {
        self.watchers.mark(&staged.rows);
        // New leases first: rows attach keys to them.
        for update in &staged.leases {
            if let LeaseUpdate::Set { id, ttl, deadline } = update {
                self.leases.set(*id, *ttl, *deadline);
            }
        }
        for row in staged.rows {
            let slot = row.slot.or_else(|| self.mvcc.find(row.key.as_bytes()));
            let before = slot.and_then(|id| self.mvcc.slot(id)).and_then(|slot| slot.chain.last.meta.lease);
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

/// Reading an index back from a file: [`Index::restore`], then each row, then [`Index::restored`].
impl<V: Payload> Index<V> {
    /// An index at the last revision and the compacted revision of a file, still without keys.
    #[must_use]
    pub fn restore(revision: Revision, compacted: Revision) -> Self {
        Self { mvcc: Mvcc { revision, compacted, floor: compacted, ..Mvcc::default() }, ..Self::default() }
    }

    /// Adds one row of the file, in the order of history. Returns the rows that are no longer needed: those overwritten
    /// at or below the compacted revision, and deletions there.
    pub fn restore_row(&mut self, key: Key, meta: Meta, state: Option<V>) -> Vec<(Revision, u32)> {
        let mvcc = &mut self.mvcc;
        let mut garbage = Vec::new();
        let version = Version { meta, state };
        let kept = meta.modified > mvcc.floor;
        let known = mvcc.find(key.as_bytes());
        let frees = mvcc.replaced_size(known);
        mvcc.revision = mvcc.revision.max(meta.modified);
        let id = match known {
            Some(id) => {
                let deleted = version.state.is_none();
                if let Some(Some(slot)) = mvcc.slots.get_mut(id) {
                    if kept {
                        slot.chain.push(version);
                    } else {
                        let before = std::mem::replace(&mut slot.chain.last, version);
                        garbage.push((before.meta.modified, before.meta.sub));
                    }
                }
                if !kept && deleted {
                    garbage.push((meta.modified, meta.sub));
                    mvcc.remove(id);
                }
                id
            }
            None if !kept && version.state.is_none() => {
                garbage.push((meta.modified, meta.sub));
                return garbage;
            }
            None => mvcc.insert_unordered(key, version),
        };
        if kept {
            mvcc.note(Journaled { revision: meta.modified, slot: id, frees });
        }
        garbage
    }

    /// Sorts the keys and attaches them to their leases, after the last row.
    ///
    /// Sorting a million keys at once takes a third of the time that inserting them one by one takes.
    pub fn restored(&mut self) {
        let slots = self.mvcc.slots.iter().enumerate();
        self.mvcc.order = slots.filter_map(|(id, slot)| Some((slot.as_ref()?.key.clone(), id))).collect();
        for slot in self.mvcc.slots.iter().flatten() {
            let last = &slot.chain.last;
            if let (Some(lease), Some(_)) = (last.meta.lease, &last.state) {
                self.leases.attach(lease, slot.key.clone());
            }
        }
    }
}
