//! Stores every known version of every key.
//!
//! Each key has a *slot*, which holds the *chain* of its versions. The *journal* lists changes in revision order. The
//! *floor* is the revision up to which old versions have been dropped.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use kvdb_core::backend::{Bytes, Key, KeyRange, Result, Revision, compacted, future_revision};
use slab::Slab;

use crate::compaction::Pins;
use crate::leases::LeaseNumber;
use crate::stage::Row;
use crate::table::Table;

/// A value as the index stores it: either the value itself, or the information needed to load it.
pub trait Payload: Clone + Send + Sync + 'static {
    /// Creates the payload for a newly written value.
    fn of(value: Bytes) -> Self;

    /// The size of the value in bytes.
    fn size(&self) -> usize;
}

impl Payload for Bytes {
    fn of(value: Bytes) -> Self {
        value
    }

    fn size(&self) -> usize {
        self.len()
    }
}

/// Everything about a version of a key except its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The revision that wrote this version.
    pub modified: Revision,
    /// Its position among the changes of that revision, from 0.
    pub sub: u32,
    /// The revision that created the key. For a deletion, this refers to the deleted key.
    pub created: Revision,
    /// Starts at 1 and increases with every write. It is 0 for a deletion.
    pub version: u64,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseNumber>,
    /// Whether this is a deletion caused by a lease's expiry.
    pub expired: bool,
}

/// One version of a key.
#[derive(Clone, Debug)]
pub struct Version<V> {
    /// Everything except the value.
    pub meta: Meta,
    /// The value; `None` is a deletion.
    pub state: Option<V>,
}

/// The known versions of one key. The latest is stored inline, so a key that was written once needs no `Vec` allocation.
#[derive(Debug)]
pub(crate) struct Chain<V> {
    pub(crate) last: Version<V>,
    pub(crate) older: Vec<Version<V>>,
}

impl<V> Chain<V> {
    /// Adds the newest version.
    pub(crate) fn push(&mut self, version: Version<V>) {
        if self.older.is_empty() {
            // Most keys are overwritten at most once within the history: reserve room for one version, not for four.
            self.older.reserve_exact(1);
        }
        self.older.push(std::mem::replace(&mut self.last, version));
    }

    /// The version at `revision`, which may be a deletion.
    fn at(&self, revision: Revision) -> Option<&Version<V>> {
        if self.last.meta.modified <= revision {
            return Some(&self.last);
        }
        let newer = self.older.partition_point(|version| version.meta.modified <= revision);
        newer.checked_sub(1).and_then(|index| self.older.get(index))
    }
}

#[derive(Debug)]
pub(crate) struct Slot<V> {
    pub(crate) key: Key,
    pub(crate) chain: Chain<V>,
}

/// One change in the journal, which watches and pruning read in order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Journaled {
    pub(crate) revision: Revision,
    pub(crate) slot: usize,
    /// About how many bytes are freed once this change leaves the history: the replaced version and this record.
    pub(crate) frees: u32,
}

/// Every known version of every key.
///
/// A hash table serves point lookups. An ordered map serves lists, and is updated only when a key is added or removed. A
/// journal of the retained changes serves watches and pruning. A key keeps its slot number while any of its versions is
/// known, so the journal does not need to store keys.
#[derive(derive_more::Debug)]
#[debug("Mvcc {{ revision: {revision}, known_keys: {}, .. }}", table.len())]
pub struct Mvcc<V> {
    pub(crate) revision: Revision,
    /// Reads and watches below this revision are refused.
    pub(crate) compacted: Revision,
    /// The revision up to which old versions were dropped. It is below `compacted` while a list or snapshot needs them.
    pub(crate) floor: Revision,
    pub(crate) table: Table,
    pub(crate) order: BTreeMap<Key, usize>,
    pub(crate) slots: Slab<Slot<V>>,
    pub(crate) journal: VecDeque<Journaled>,
    /// The sum of [`Journaled::frees`].
    pub(crate) history_bytes: u64,
    /// The sum of the lengths of the keys in `slots`.
    pub(crate) key_bytes: usize,
    /// The revisions that lists and snapshots still need.
    pub(crate) pins: Arc<Pins>,
}

impl<V> Default for Mvcc<V> {
    /// Creates an empty index at revision 1, with nothing compacted.
    fn default() -> Self {
        Self {
            revision: Revision::new(1),
            compacted: Revision::ZERO,
            floor: Revision::ZERO,
            table: Table::default(),
            order: BTreeMap::new(),
            slots: Slab::new(),
            journal: VecDeque::new(),
            history_bytes: 0,
            key_bytes: 0,
            pins: Arc::default(),
        }
    }
}

impl<V: Payload> Mvcc<V> {
    /// The current revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The oldest revision that can be read; zero if nothing was compacted.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// The number of keys with any known version, including deleted keys that are still in the history.
    #[must_use]
    pub fn known_keys(&self) -> usize {
        self.table.len()
    }

    /// The sum of the lengths of the [known keys](Self::known_keys).
    #[must_use]
    pub fn known_key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// The size of all known versions: their keys, their values, and `overhead` bytes for each. Visits every key.
    #[must_use]
    pub fn known_bytes(&self, overhead: usize) -> u64 {
        let of_slot = |(_, slot): (usize, &Slot<V>)| {
            let versions = slot.chain.older.iter().chain([&slot.chain.last]);
            let sizes = versions.map(|version| overhead + slot.key.len() + version.state.as_ref().map_or(0, V::size));
            sizes.map(|bytes| bytes as u64).sum::<u64>()
        };
        self.slots.iter().map(of_slot).sum()
    }

    /// Returns a key's slot and its latest version, which may be a deletion.
    pub(crate) fn head(&self, key: &[u8]) -> Option<(usize, &Version<V>)> {
        let id = self.find(key)?;
        self.slots.get(id).map(|slot| (id, &slot.chain.last))
    }

    /// The slot of a key that has any known version.
    pub(crate) fn find(&self, key: &[u8]) -> Option<usize> {
        let is_it = |id| self.slots.get(id).is_some_and(|slot| slot.key.as_bytes() == key);
        self.table.find(self.table.tag(key), is_it)
    }

    /// The version of a key at `revision`, if the key existed then.
    #[must_use]
    pub fn at(&self, key: &[u8], revision: Revision) -> Option<(&Key, &Version<V>)> {
        let slot = self.slots.get(self.find(key)?)?;
        slot.chain.at(revision).filter(|version| version.state.is_some()).map(|version| (&slot.key, version))
    }

    /// Calls `visit` for the keys of a range that existed at `revision`, in order, until it breaks.
    pub fn scan<B>(
        &self,
        range: &KeyRange,
        revision: Revision,
        reverse: bool,
        mut visit: impl FnMut(&Key, &Version<V>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if range.is_empty() {
            return ControlFlow::Continue(());
        }
        if let Some(key) = range.as_single() {
            return match self.at(key.as_bytes(), revision) {
                Some((key, version)) => visit(key, version),
                None => ControlFlow::Continue(()),
            };
        }
        let bounds: (Bound<&[u8]>, Bound<&[u8]>) =
            (range.start.as_ref().map(Key::as_bytes), range.end.as_ref().map(Key::as_bytes));
        let mut one = |(key, id): (&Key, &usize)| match self.slots.get(*id).and_then(|slot| slot.chain.at(revision)) {
            Some(version) if version.state.is_some() => visit(key, version),
            _ => ControlFlow::Continue(()),
        };
        let mut keys = self.order.range::<[u8], _>(bounds);
        if reverse { keys.rev().try_for_each(&mut one) } else { keys.try_for_each(&mut one) }
    }

    /// Checks whether `revision` can be read. A pinned revision stays readable even after compaction.
    ///
    /// # Errors
    /// Returns `Compacted` if the revision's history is gone, or `FutureRevision` if it is above the current revision.
    pub fn check_readable(&self, revision: Revision) -> Result<()> {
        if revision < self.compacted && !(revision >= self.floor && self.pins.has(revision)) {
            return Err(compacted(self.compacted));
        }
        self.check_not_future(revision)
    }

    /// Checks that `revision` is not in the future.
    ///
    /// # Errors
    /// Returns `FutureRevision` if it is above the current revision.
    pub fn check_not_future(&self, revision: Revision) -> Result<()> {
        if revision > self.revision {
            return Err(future_revision(self.revision));
        }
        Ok(())
    }

    /// Publishes one row. Rows must be pushed in revision order.
    pub(crate) fn push(&mut self, row: Row) {
        let Row { key, meta, value, slot } = row;
        let known = slot.or_else(|| self.find(key.as_bytes()));
        let id = self.append(&key, known, Version { meta, state: value.map(V::of) });
        if known.is_none() {
            self.order.insert(key, id);
        }
        self.revision = meta.modified;
    }

    /// Adds a key's newest version to its chain and to the journal, and returns the key's slot. `known` is that slot if
    /// the key already has one. A new key is not inserted into `order`.
    pub(crate) fn append(&mut self, key: &Key, known: Option<usize>, version: Version<V>) -> usize {
        let revision = version.meta.modified;
        let mut frees = size_of::<Version<V>>() + size_of::<Journaled>();
        let slot = if let Some(id) = known
            && let Some(slot) = self.slots.get_mut(id)
        {
            frees += slot.chain.last.state.as_ref().map_or(0, V::size);
            slot.chain.push(version);
            id
        } else {
            self.insert_unordered(key.clone(), version)
        };
        let frees = u32::try_from(frees).unwrap_or(u32::MAX);
        self.history_bytes += u64::from(frees);
        self.journal.push_back(Journaled { revision, slot, frees });
        slot
    }

    /// Adds a new key without inserting it into `order`, and returns its slot.
    pub(crate) fn insert_unordered(&mut self, key: Key, version: Version<V>) -> usize {
        let tag = self.table.tag(key.as_bytes());
        self.key_bytes += key.len();
        let id = self.slots.insert(Slot { key, chain: Chain { last: version, older: Vec::new() } });
        self.table.insert(tag, id);
        id
    }

    /// Removes a key with all of its versions, and returns them.
    pub(crate) fn remove(&mut self, id: usize) -> Option<Chain<V>> {
        let Slot { key, chain } = self.slots.try_remove(id)?;
        self.table.remove(self.table.tag(key.as_bytes()), id);
        self.order.remove(key.as_bytes());
        self.key_bytes -= key.len();
        Some(chain)
    }

    /// Returns the changes in `range` after `cursor`, in order, and the revision up to which they are complete. A
    /// revision is never split.
    ///
    /// Stops after about `max` changes or `bytes` of values, at the end of a revision.
    pub(crate) fn changes_after(
        &self,
        cursor: Revision,
        range: &KeyRange,
        max: usize,
        bytes: usize,
    ) -> (Vec<KeyChange<V>>, Revision) {
        /// How many journal entries one call reads. This keeps the index locked for tens of microseconds at most.
        const SCAN: usize = 4096;
        let start = self.journal.partition_point(|entry| entry.revision <= cursor);
        let mut found: Vec<KeyChange<V>> = Vec::new();
        let mut reached = cursor;
        let mut size = 0;
        for (read, entry) in self.journal.range(start..).enumerate() {
            if entry.revision != reached {
                if reached != cursor && (found.len() >= max || size >= bytes || read >= SCAN) {
                    return (found, reached);
                }
                reached = entry.revision;
            }
            if let Some(change) = self.change(entry.slot, entry.revision, range) {
                size += change.version.state.as_ref().map_or(0, V::size);
                found.push(change);
            }
        }
        (found, self.revision.max(cursor))
    }

    fn change(&self, slot: usize, revision: Revision, range: &KeyRange) -> Option<KeyChange<V>> {
        let slot = self.slots.get(slot)?;
        if !range.contains(slot.key.as_bytes()) {
            return None;
        }
        let version = slot.chain.at(revision)?.clone();
        let before = revision.get().checked_sub(1).and_then(|earlier| slot.chain.at(Revision::new(earlier)));
        let before = before.and_then(|before| Some((before.meta, before.state.clone()?)));
        Some(KeyChange { key: slot.key.clone(), version, before })
    }
}

/// One change of a key.
#[derive(Clone, Debug)]
pub(crate) struct KeyChange<V> {
    pub(crate) key: Key,
    pub(crate) version: Version<V>,
    /// The previous version, if the key existed.
    pub(crate) before: Option<(Meta, V)>,
}
