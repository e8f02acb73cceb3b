//! Changes that a mirror or a restore writes in one commit.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ext::expiry::Ttls;
use crate::{Bytes, Key, Limits, TxnOp};

/// The maximum number of writes in a commit, unless the store's limit is lower. After a crash, at most this many are
/// repeated.
const OPS: usize = 500;
/// The maximum size in bytes of a commit with several changes.
const BYTES: usize = 1 << 20;
/// How many bytes a position can grow by in one commit, excluding the last copied key.
const POSITION: usize = 256;

/// The capacity that a commit has for changes, after subtracting its conditions and the position.
#[derive(Clone, Debug)]
pub(super) struct Room {
    ops: usize,
    /// The bytes that the changes and the position share.
    bytes: usize,
    /// The size of the last position.
    pub(super) position: usize,
    /// The bytes that the domain adds to a key.
    domain: usize,
    /// How often a commit names each key: once in its write, and perhaps once in a condition.
    mentions: usize,
    /// Whether a commit may be as large as the store allows, rather than at most [`OPS`] and [`BYTES`].
    is_unbounded: bool,
}

impl Room {
    /// Computes the capacity for a store with these limits. `guards` are the keys in every commit's conditions, and `note`
    /// is the position's key.
    pub(super) fn new(limits: &Limits, domain: &str, guards: [&Key; 2], note: &Key) -> Self {
        let taken = guards.iter().map(|key| key.len()).sum::<usize>() + note.len();
        let all = Self::without_position(limits, domain);
        Self { ops: all.ops.saturating_sub(guards.len() + 1).max(1), bytes: all.bytes.saturating_sub(taken), ..all }
    }

    /// Computes the capacity of a commit that has nothing but changes.
    pub(super) fn without_position(limits: &Limits, domain: &str) -> Self {
        let bytes = limits.batch_bytes.saturating_sub(POSITION);
        Self { ops: limits.batch_ops, bytes, position: 0, domain: domain.len() + 1, mentions: 1, is_unbounded: false }
    }

    /// Lets a commit be as large as the store allows.
    pub(super) const fn unbounded(self) -> Self {
        Self { is_unbounded: true, ..self }
    }

    /// Leaves room for a condition on each changed key.
    pub(super) const fn with_conditions(self) -> Self {
        Self { mentions: 2, ..self }
    }

    fn bytes_of(&self, key: &str, value: Option<&Bytes>) -> usize {
        self.mentions * (self.domain + key.len()) + value.map_or(0, Bytes::len)
    }

    /// Returns whether so many changes fit. `longest` is the length of their longest key.
    fn fits(&self, changes: usize, bytes: usize, longest: usize) -> bool {
        let free = self.bytes.saturating_sub(self.position);
        let free = if changes == 1 || self.is_unbounded { free } else { free.min(BYTES) };
        let most = if self.is_unbounded { usize::MAX } else { OPS };
        changes <= (self.ops / self.mentions).clamp(1, most) && bytes + 6 * longest <= free
    }
}

/// Keys with their new values. `None` deletes a key. Each key occurs once.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    changes: BTreeMap<String, Option<Bytes>>,
    /// The TTLs of the keys that expire. Only [`Batch::push`] sets them.
    ttls: BTreeMap<String, Duration>,
    leases: Ttls,
    bytes: usize,
    /// The length of the longest key. The position may store that key as JSON, where a control character takes six bytes.
    longest: usize,
}

impl Batch {
    pub(super) fn of(key: String, value: Option<Bytes>, room: &Room) -> Self {
        let mut batch = Self::default();
        batch.set(key, value, room);
        batch
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns whether the batch fits in one commit.
    pub(super) fn fits(&self, room: &Room) -> bool {
        room.fits(self.changes.len(), self.bytes, self.longest)
    }

    /// Adds a change, replacing any earlier change to the same key.
    pub(super) fn set(&mut self, key: String, value: Option<Bytes>, room: &Room) {
        self.bytes += room.bytes_of(&key, value.as_ref());
        self.longest = self.longest.max(key.len());
        if let Some(Some(old)) = self.changes.insert(key, value) {
            self.bytes = self.bytes.saturating_sub(old.len());
        }
    }

    /// Adds a change to a new key if the batch is empty or has room for it, and returns whether it did.
    pub(super) fn push(&mut self, key: &str, value: Option<&Bytes>, ttl: Option<Duration>, room: &Room) -> bool {
        let bytes = self.bytes + room.bytes_of(key, value);
        let fits = self.is_empty() || room.fits(self.changes.len() + 1, bytes, self.longest.max(key.len()));
        if !fits || !self.leases.admit(ttl) {
            return false;
        }
        self.set(key.to_owned(), value.cloned(), room);
        self.ttls.extend(ttl.map(|ttl| (key.to_owned(), ttl)));
        true
    }

    /// Adds the newer changes in `more` if this batch is empty or both fit in one commit. Otherwise, returns `more` as
    /// the error.
    pub(super) fn merge(&mut self, more: Self, room: &Room) -> Result<(), Self> {
        let bytes = self.bytes + more.bytes;
        let longest = self.longest.max(more.longest);
        let ops = self.changes.len() + more.changes.len();
        if !self.is_empty() && !more.is_empty() && !room.fits(ops, bytes, longest) {
            return Err(more);
        }
        self.changes.extend(more.changes);
        self.bytes = bytes;
        self.longest = longest;
        Ok(())
    }

    /// Splits the batch, in key order, into parts that each fit in a commit. An oversized change gets its own part.
    pub(super) fn parts(self, room: &Room) -> Vec<Self> {
        if self.fits(room) {
            return vec![self];
        }
        let mut parts = vec![Self::default()];
        for (key, value) in self.changes {
            let one = Self::of(key, value, room);
            let rest = match parts.last_mut() {
                Some(last) => last.merge(one, room).err(),
                None => Some(one),
            };
            parts.extend(rest);
        }
        parts
    }

    /// Removes a change that is not going to be written.
    pub(super) fn skip(&mut self, key: &str) {
        self.changes.remove(key);
    }

    pub(super) fn into_changes(self) -> impl Iterator<Item = (String, Option<Bytes>)> {
        self.changes.into_iter()
    }

    pub(super) fn ops(&self) -> Vec<TxnOp> {
        let op = |(key, value): (&String, &Option<Bytes>)| match value {
            Some(value) => {
                TxnOp::Put { key: key.clone(), value: value.clone(), ttl: self.ttls.get(key).copied(), lease: None }
            }
            None => TxnOp::Delete { key: key.clone() },
        };
        self.changes.iter().map(op).collect()
    }

    /// Returns the number of written keys, the number of deleted keys, and the bytes of the written ones.
    pub(super) fn counts(&self) -> (u64, u64, u64) {
        self.changes.iter().fold((0, 0, 0), |(written, deleted, bytes), (key, value)| match value {
            Some(value) => (written + 1, deleted, bytes + (key.len() + value.len()) as u64),
            None => (written, deleted + 1, bytes),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(ops: usize, bytes: usize) -> Room {
        Room { ops, bytes, position: 0, domain: 0, mentions: 1, is_unbounded: false }
    }

    fn batch(keys: &[&str], room: &Room) -> Batch {
        let mut batch = Batch::default();
        keys.iter().for_each(|key| batch.set((*key).to_owned(), Some(Bytes::from_static(b"12345678")), room));
        batch
    }

    #[test]
    fn a_batch_is_cut_only_where_it_does_not_fit() {
        let room = room(3, 100);
        assert_eq!(batch(&["a", "b", "c"], &room).parts(&room).len(), 1);
        let parts = batch(&["a", "b", "c", "d", "e", "f", "g"], &room).parts(&room);
        assert_eq!(parts.iter().map(|part| part.ops().len()).collect::<Vec<_>>(), [3, 3, 1]);
        assert!(parts.iter().all(|part| part.fits(&room)));
        // A change that is too long for any commit stands alone.
        let mut long = batch(&["a", "c"], &room);
        long.set("b".to_owned(), Some(Bytes::from(vec![0; 300])), &room);
        let parts = long.parts(&room);
        assert_eq!(parts.iter().map(|part| part.fits(&room)).collect::<Vec<_>>(), [true, false, true]);
        assert_eq!(parts[1].ops().iter().map(TxnOp::key).collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn a_later_change_replaces_an_earlier_one() {
        let room = room(3, 100);
        let mut first = batch(&["a", "b"], &room);
        first.merge(Batch::of("a".to_owned(), None, &room), &room).unwrap();
        assert_eq!(first.counts(), (1, 1, 9));
        let refused = first.merge(batch(&["x", "y"], &room), &room).unwrap_err();
        assert_eq!((refused.ops().len(), first.ops().len()), (2, 2));
    }
}
