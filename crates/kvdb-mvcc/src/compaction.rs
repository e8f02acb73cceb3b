//! Compaction: decides how much history a store keeps, and drops the rest.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::Revision;
use parking_lot::Mutex;

use crate::mvcc::{Chain, Mvcc, Payload};

/// The policy for automatic compaction.
#[derive(Debug)]
pub struct Retention {
    revisions: u64,
    age: Option<Duration>,
    bytes: u64,
    /// Samples of the current revision over time.
    samples: VecDeque<(Duration, Revision)>,
}

impl Retention {
    /// Keeps the last `revisions` (0: no limit) and everything younger than `age`. If both are set, the limit that
    /// drops more applies. Keeps at most `bytes` of replaced versions (0: no limit), whatever the other limits allow.
    #[must_use]
    pub fn new(revisions: u64, age: Option<Duration>, bytes: u64) -> Self {
        Self { revisions, age, bytes, samples: VecDeque::new() }
    }

    /// Returns the revision to compact to, once there is enough history to drop.
    ///
    /// Reading a clock costs more than a hash lookup, so `now` is called only if there is an age limit or a pin is
    /// delaying pruning.
    pub fn due<V: Payload>(&mut self, index: &Mvcc<V>, now: impl Fn() -> Duration) -> Option<Revision> {
        let mut target = index.compacted;
        let kept = index.revision.get().saturating_sub(index.compacted.get());
        // Compaction starts a tenth above the limit, so that many writes share the cost of one compaction.
        if self.revisions > 0 && kept > self.revisions.saturating_add(self.revisions / 10) {
            target = target.max(Revision::new(index.revision.get() - self.revisions));
        }
        if let Some(age) = self.age {
            target = target.max(self.older_than(age, index.revision, now()).unwrap_or_default());
        }
        // Pinned versions are kept regardless of their size. Skip the size limit while a pin is delaying pruning, because
        // every write would otherwise scan the history.
        if self.bytes > 0 && index.history_bytes > self.bytes && index.floor == index.compacted {
            target = target.max(index.within(self.bytes - self.bytes / 8));
        }
        let pruned_less = index.floor < index.compacted && index.floor < index.prune_limit(index.compacted, now());
        (target > index.compacted || pruned_less).then_some(target)
    }

    fn older_than(&mut self, age: Duration, revision: Revision, now: Duration) -> Option<Revision> {
        // Sample sixteen times per `age`, so that history is kept at most a sixteenth longer than configured.
        let due = self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= age / 16);
        if due {
            self.samples.push_back((now, revision));
        }
        let mut passed = None;
        while let Some((_, revision)) = self.samples.front().copied().filter(|(at, _)| now.saturating_sub(*at) > age) {
            passed = Some(revision);
            self.samples.pop_front();
        }
        passed
    }
}

/// The revisions that unfinished lists and snapshots still read. Nothing that they need is dropped.
///
/// Its lock is held only briefly. Take it after the lock of the index, never before it.
#[derive(Debug, Default)]
pub struct Pins(Mutex<PinTable>);

#[derive(Debug, Default)]
struct PinTable {
    next: u64,
    live: BTreeMap<u64, (Revision, Duration)>,
}

/// Retains the history from one revision onwards, until the pin is dropped or expires.
#[derive(Debug)]
pub struct Pin {
    pins: Arc<Pins>,
    id: u64,
}

impl Pins {
    /// Pins `revision` until `until`. Do not unlock the index between reading the revision and calling this.
    #[must_use]
    pub fn hold(self: &Arc<Self>, revision: Revision, until: Duration) -> Pin {
        let mut table = self.0.lock();
        let id = table.next;
        table.next += 1;
        table.live.insert(id, (revision, until));
        Pin { pins: Arc::clone(self), id }
    }

    /// Whether exactly this revision is pinned.
    pub(crate) fn has(&self, revision: Revision) -> bool {
        self.0.lock().live.values().any(|(pinned, _)| *pinned == revision)
    }

    /// The oldest revision that is pinned at `now`.
    fn oldest(&self, now: Duration) -> Option<Revision> {
        self.0.lock().live.values().filter(|(_, until)| *until > now).map(|(revision, _)| *revision).min()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.pins.0.lock().live.remove(&self.id);
    }
}

impl<V: Payload> Mvcc<V> {
    /// Refuses reads below `before` and drops old versions. Versions that are pinned now are dropped by a later call.
    pub fn compact(&mut self, before: Revision, now: Duration) {
        let floor = self.refuse_below(before, now);
        self.prune(floor);
    }

    /// Rejects later reads below `before`. Returns the floor to pass to [`Mvcc::prune`], which is never above the oldest pin.
    pub fn refuse_below(&mut self, before: Revision, now: Duration) -> Revision {
        self.compacted = self.compacted.max(before.min(self.revision));
        self.prune_limit(self.compacted, now)
    }

    fn prune_limit(&self, target: Revision, now: Duration) -> Revision {
        self.pins.oldest(now).map_or(target, |pinned| pinned.min(target))
    }

    /// The revision to compact to, so that the history has at most `bytes`. The last change always stays, because
    /// watches are about to read it.
    fn within(&self, bytes: u64) -> Revision {
        let mut left = self.history_bytes;
        let mut to = self.compacted;
        for change in self.journal.iter().take_while(|change| change.revision < self.revision) {
            if left <= bytes && change.revision > to {
                break;
            }
            left -= u64::from(change.frees);
            to = change.revision;
        }
        to
    }

    /// Returns the versions that [`Mvcc::prune`] would drop for `floor`, unsorted. Each is identified by its revision and
    /// its position within that revision.
    #[must_use]
    pub fn prunable(&self, floor: Revision) -> Vec<(Revision, u32)> {
        let mut seen = HashSet::new();
        let mut rows = Vec::new();
        for entry in self.journal.iter().take_while(|entry| entry.revision <= floor) {
            if !seen.insert(entry.slot) {
                continue;
            }
            let Some(slot) = self.slots.get(entry.slot) else { continue };
            let Pruned { older, last } = slot.chain.pruned(floor);
            let gone = slot.chain.older.iter().take(older).chain(last.then_some(&slot.chain.last));
            rows.extend(gone.map(|version| (version.meta.modified, version.meta.sub)));
        }
        rows
    }

    /// Drops the versions that no read at `floor` or above needs: those overwritten at or below it, and deletions.
    pub fn prune(&mut self, floor: Revision) {
        while let Some(entry) = self.journal.front().copied().filter(|entry| entry.revision <= floor) {
            self.journal.pop_front();
            self.history_bytes -= u64::from(entry.frees);
            let Some(slot) = self.slots.get_mut(entry.slot) else { continue };
            let Pruned { older, last } = slot.chain.pruned(floor);
            if last {
                self.remove(entry.slot);
            } else if older > 0 {
                slot.chain.older.drain(..older);
                if slot.chain.older.is_empty() {
                    slot.chain.older = Vec::new();
                }
            }
        }
        self.floor = self.floor.max(floor);
    }
}

/// The versions that pruning removes from a chain. `older` counts the oldest versions to remove, and `last` is set if
/// only a deletion would remain.
struct Pruned {
    older: usize,
    last: bool,
}

impl<V> Chain<V> {
    fn pruned(&self, floor: Revision) -> Pruned {
        if self.last.meta.modified <= floor {
            return Pruned { older: self.older.len(), last: self.last.state.is_none() };
        }
        let below = self.older.partition_point(|version| version.meta.modified <= floor);
        // The newest one at or below the floor is the state at the floor: it stays, unless it is a deletion.
        let newest = below.checked_sub(1).and_then(|index| self.older.get(index));
        let older = if newest.is_some_and(|version| version.state.is_some()) { below - 1 } else { below };
        Pruned { older, last: false }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::backend::{Bytes, Key};

    use super::*;
    use crate::{Meta, Row};

    fn put(index: &mut Mvcc<Bytes>, revision: u64, bytes: usize) {
        let revision = Revision::new(revision);
        let meta = Meta { modified: revision, sub: 0, created: revision, version: 1, lease: None, expired: false };
        index.push(Row::new(Key::from("a"), meta, Some(vec![0; bytes].into())));
    }

    #[test]
    fn history_is_bounded_by_the_bytes_of_replaced_values() {
        const LIMIT: u64 = 64_000;
        let mut index: Mvcc<Bytes> = Mvcc::default();
        let mut retention = Retention::new(10_000, None, LIMIT);
        for revision in 2..3_000 {
            put(&mut index, revision, 1_000);
            if let Some(before) = retention.due(&index, || Duration::ZERO) {
                index.compact(before, Duration::ZERO);
            }
            assert!(index.history_bytes <= LIMIT + 2_000, "{}", index.history_bytes);
        }
        assert!(index.check_readable(Revision::new(2_960)).is_ok(), "some of it is kept");
        // Watches are about to read the last change, whatever its size.
        for revision in 3_000..3_010 {
            put(&mut index, revision, 100_000);
            if let Some(before) = retention.due(&index, || Duration::ZERO) {
                index.compact(before, Duration::ZERO);
            }
            assert!(index.check_readable(Revision::new(revision - 1)).is_ok());
            assert_eq!(index.journal.back().map(|change| change.revision), Some(Revision::new(revision)));
        }
        index.compact(Revision::new(3_009), Duration::ZERO);
        assert_eq!(index.history_bytes, 0);
    }
}
