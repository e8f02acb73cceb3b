//! The watch of a store without ORDERED_UPDATES.

use std::collections::{BTreeMap, BTreeSet};

use kvdb_core::{Change, Changes, Entry, Key, Result, Revision};

/// Joins consecutive batches of a feed as Consul and ZooKeeper do: one batch has the last state of every key, with the
/// deletions last and by name. `previous` is the entry before the first batch, because the reader gets no state in between.
#[must_use]
pub fn skip_states(steps: Vec<Result<Changes>>) -> Vec<Result<Changes>> {
    let mut out = Vec::new();
    let mut last: BTreeMap<Key, Change> = BTreeMap::new();
    let mut made: BTreeSet<Key> = BTreeSet::new();
    let mut at = Revision::ZERO;
    for step in steps {
        match step {
            Ok(Changes::Batch { revision, changes }) => {
                at = revision;
                for mut change in changes {
                    let key = change.key().clone();
                    let is_made = matches!(&change, Change::Put { entry, .. } if entry.created == entry.modified);
                    if is_made && !last.contains_key(&key) {
                        made.insert(key.clone());
                    }
                    if let Some(earlier) = last.get_mut(&key) {
                        *previous(&mut change) = previous(earlier).take();
                    }
                    // A key that was created and deleted within a batch is left out.
                    match change {
                        Change::Delete { .. } if made.remove(&key) => drop(last.remove(&key)),
                        change => drop(last.insert(key, change)),
                    }
                }
            }
            other => {
                out.extend(one_batch(std::mem::take(&mut last), at));
                made.clear();
                out.push(other);
            }
        }
    }
    out.extend(one_batch(last, at));
    out
}

fn previous(change: &mut Change) -> &mut Option<Entry> {
    let (Change::Put { previous, .. } | Change::Delete { previous, .. }) = change;
    previous
}

fn one_batch(last: BTreeMap<Key, Change>, at: Revision) -> Option<Result<Changes>> {
    let mut changes = Vec::from_iter(last.into_values());
    for change in &mut changes {
        if let Change::Delete { revision, expired, .. } = change {
            *revision = at;
            *expired = false;
        }
    }
    changes.sort_by_key(|change| match change {
        Change::Put { entry, .. } => (false, entry.modified),
        Change::Delete { revision, .. } => (true, *revision),
    });
    (!changes.is_empty()).then_some(Ok(Changes::Batch { revision: at, changes }))
}
