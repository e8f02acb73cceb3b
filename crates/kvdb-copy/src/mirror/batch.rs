//! Changes that a mirror means to write in one commit, together with their position.

use std::collections::BTreeMap;

use kvdb_core::for_recipes::Value;
use kvdb_core::{Key, Limits};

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
}

impl Room {
    /// Computes the capacity for a store with these limits. `guards` are the keys in every commit's conditions, and `note`
    /// is the position's key.
    pub(super) fn new(limits: &Limits, domain: &str, guards: [&Key; 2], note: &Key) -> Self {
        let taken = guards.iter().map(|key| key.len()).sum::<usize>() + note.len();
        Self {
            ops: limits.batch_ops.saturating_sub(guards.len() + 1).max(1),
            bytes: limits.batch_bytes.saturating_sub(POSITION + taken),
            position: 0,
            domain: domain.len() + 1,
            mentions: 1,
        }
    }

    /// Leaves room for a condition on each changed key.
    pub(super) const fn with_conditions(self) -> Self {
        Self { mentions: 2, ..self }
    }

    fn bytes_of(&self, key: &str, value: Option<&Value>) -> usize {
        self.mentions * (self.domain + key.len()) + value.map_or(0, |value| value.bytes.len())
    }

    /// Returns whether so many changes fit. `longest` is the length of their longest key.
    fn fits(&self, changes: usize, bytes: usize, longest: usize) -> bool {
        let free = self.bytes.saturating_sub(self.position);
        let free = if changes == 1 { free } else { free.min(BYTES) };
        changes <= (self.ops / self.mentions).clamp(1, OPS) && bytes + 6 * longest <= free
    }
}

/// Keys with their new values. `None` deletes a key. Each key occurs once.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    changes: BTreeMap<String, Option<Value>>,
    bytes: usize,
    /// The length of the longest key. The position may store that key as JSON, where a control character takes six bytes.
    longest: usize,
}

impl Batch {
    pub(super) fn of(key: String, value: Option<Value>, room: &Room) -> Self {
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

    /// Returns whether the batch takes more than half of a commit.
    pub(super) fn is_large(&self, room: &Room) -> bool {
        !room.fits(2 * self.changes.len(), 2 * self.bytes, self.longest)
    }

    /// Adds a change, replacing any earlier change to the same key.
    pub(super) fn set(&mut self, key: String, value: Option<Value>, room: &Room) {
        self.bytes += room.bytes_of(&key, value.as_ref());
        self.longest = self.longest.max(key.len());
        if let Some(Some(old)) = self.changes.insert(key, value) {
            self.bytes = self.bytes.saturating_sub(old.bytes.len());
        }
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
        let mut parts = Vec::new();
        let mut part = Self::default();
        for (key, value) in self.changes {
            if let Err(next) = part.merge(Self::of(key, value, room), room) {
                parts.push(std::mem::replace(&mut part, next));
            }
        }
        parts.push(part);
        parts
    }

    /// Removes a change that is not going to be written.
    pub(super) fn skip(&mut self, key: &str) {
        self.changes.remove(key);
    }

    pub(super) fn into_changes(self) -> impl Iterator<Item = (String, Option<Value>)> {
        self.changes.into_iter()
    }

    pub(super) const fn changes(&self) -> &BTreeMap<String, Option<Value>> {
        &self.changes
    }

    /// Lets the caller change when keys end, or turn puts into deletions.
    pub(super) fn changes_mut(&mut self) -> impl Iterator<Item = (&String, &mut Option<Value>)> {
        self.changes.iter_mut()
    }

    /// Returns the number of written keys, the number of deleted keys, and the bytes of the written ones.
    pub(super) fn counts(&self) -> (u64, u64, u64) {
        self.changes.iter().fold((0, 0, 0), |(written, deleted, bytes), (key, value)| match value {
            Some(value) => (written + 1, deleted, bytes + (key.len() + value.bytes.len()) as u64),
            None => (written, deleted + 1, bytes),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(ops: usize, bytes: usize) -> Room {
        Room { ops, bytes, position: 0, domain: 0, mentions: 1 }
    }

    fn batch(keys: &[&str], room: &Room) -> Batch {
        let mut batch = Batch::default();
        keys.iter().for_each(|key| batch.set((*key).to_owned(), Some(Value::permanent("12345678".into())), room));
        batch
    }

    #[test]
    fn a_batch_is_cut_only_where_it_does_not_fit() {
        let room = room(3, 100);
        assert_eq!(batch(&["a", "b", "c"], &room).parts(&room).len(), 1);
        let parts = batch(&["a", "b", "c", "d", "e", "f", "g"], &room).parts(&room);
        assert_eq!(parts.iter().map(|part| part.changes.len()).collect::<Vec<_>>(), [3, 3, 1]);
        assert!(parts.iter().all(|part| part.fits(&room)));
        // A change that is too long for any commit stands alone.
        let mut long = batch(&["a", "c"], &room);
        long.set("b".to_owned(), Some(Value::permanent(vec![0; 300].into())), &room);
        let parts = long.parts(&room);
        assert_eq!(parts.iter().map(|part| part.fits(&room)).collect::<Vec<_>>(), [true, false, true]);
        assert_eq!(parts[1].changes.keys().collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn a_later_change_replaces_an_earlier_one() {
        let room = room(3, 100);
        let mut first = batch(&["a", "b"], &room);
        first.merge(Batch::of("a".to_owned(), None, &room), &room).unwrap();
        assert_eq!(first.counts(), (1, 1, 9));
        let refused = first.merge(batch(&["x", "y"], &room), &room).unwrap_err();
        assert_eq!((refused.changes.len(), first.changes.len()), (2, 2));
    }
}
