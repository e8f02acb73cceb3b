//! Selects the writes of a group that a store can run as a set, instead of one after another.

use std::collections::HashSet;

use kvdb_core::backend::Bytes;
use kvdb_core::{Batch, Guard, Key, Op};

/// A put without a lease that does not return the previous entry.
#[derive(Debug)]
pub struct PlainPut<'a> {
    /// The key to write.
    pub key: &'a Key,
    /// The value to write.
    pub value: &'a Bytes,
    /// The guard on `key`, if there is one.
    pub condition: Option<&'a Guard>,
}

/// Plain puts that have no key in common, so that none can change the outcome of another.
#[derive(Debug, Default)]
pub struct PutSet<'a> {
    /// The puts, in the order in which they were added.
    pub puts: Vec<PlainPut<'a>>,
    /// The other keys that the puts require to be absent, such as the key that cancels a create. These rarely exist, so if one does, a
    /// store can refuse the whole set.
    pub absent: Vec<&'a Key>,
    keys: HashSet<&'a Key>,
}

impl<'a> PutSet<'a> {
    /// Adds a batch if it is a plain put that is independent of the others, and returns whether it did.
    pub fn add(&mut self, batch: &'a Batch) -> bool {
        let [Op::Put { key, value, lease: None, previous: false }] = batch.ops.as_slice() else { return false };
        let condition = batch.guards.first().filter(|guard| guard.key() == key);
        let others = batch.guards.iter().skip(usize::from(condition.is_some()));
        let is_independent =
            |guard: &Guard| matches!(guard, Guard::Absent(other) if other != key && !self.keys.contains(other));
        if key.is_empty() || !others.clone().all(is_independent) || !self.keys.insert(key) {
            return false;
        }
        self.keys.extend(others.clone().map(Guard::key));
        self.absent.extend(others.map(Guard::key));
        self.puts.push(PlainPut { key, value, condition });
        true
    }
}
