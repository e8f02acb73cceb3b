//! A local copy of locks' keys, which a feed keeps up to date.

use std::collections::BTreeMap;

use super::queue::{Directory, Queue};
use crate::engine::core::Core;
use crate::engine::feed::Step;
use crate::{Capabilities, Change, Changes, Entry, Key, Revision};

/// The waiters and their reservations, built from the changes received so far.
#[derive(Default)]
pub(super) struct Replica(BTreeMap<Key, Entry>);

impl Replica {
    /// Applies a step of a feed, and returns the keys that may have changed.
    pub(super) fn apply(&mut self, core: &Core, Step { from, changes }: Step) -> Vec<Key> {
        let mut touched = Vec::new();
        match changes {
            Changes::Batch { changes, .. } => {
                // Without ORDERED_UPDATES, a batch is a diff against the state at `from`. It omits a waiter that has
                // come and gone since then, which we may have seen in a listing. Drop all newer waiters: the batch
                // re-adds those that remain.
                if !core.has(Capabilities::ORDERED_UPDATES) {
                    touched.extend(self.0.extract_if(.., |_, entry| entry.modified > from).map(|(key, _)| key));
                }
                for change in changes {
                    touched.push(change.key().clone());
                    match change {
                        Change::Put { entry, .. } => self.0.insert(entry.key.clone(), entry),
                        Change::Delete { key, .. } => self.0.remove(&key),
                    };
                }
            }
            Changes::Resync { present, .. } => {
                let present = present.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
                touched.extend(std::mem::replace(&mut self.0, present).into_keys());
                touched.extend(self.0.keys().cloned());
            }
            Changes::Progress(_) => {}
        }
        touched
    }

    pub(super) fn queue(&self, directory: &Directory) -> Queue {
        let entries = self.0.range(directory.range()).map(|(_, entry)| entry.clone());
        Queue::new(directory, entries.collect(), Revision::ZERO)
    }
}
