use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;

use crate::{Change, Changes, Entry, Key, Revision};

/// The last known entries in a watched range.
///
/// If a store cannot report what has changed, you can list the range and compare the result with these entries.
#[derive(Debug)]
pub struct Known {
    /// Each entry is stored with a hash of its value, because after a restore the same revision can have a different value.
    entries: BTreeMap<Key, (Entry, u64)>,
    values: bool,
}

impl Known {
    /// Creates an empty set of entries. Values are kept only if `values` is `true`, so set it if the watch needs
    /// previous entries.
    #[must_use]
    pub fn new(values: bool) -> Self {
        Self { entries: BTreeMap::new(), values }
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.keys()
    }

    /// Adds or replaces an entry.
    pub fn put(&mut self, entry: &Entry) {
        self.insert(entry);
    }

    /// Adds or replaces an entry, and returns the hash of its value.
    fn insert(&mut self, entry: &Entry) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(&entry.value);
        let hash = hasher.finish();
        let mut entry = entry.clone();
        if !self.values {
            entry.value = Bytes::new();
        }
        self.entries.insert(entry.key.clone(), (entry, hash));
        hash
    }

    /// Applies the changes in a feed's `Batch` item. Other items are ignored.
    pub(crate) fn follow(&mut self, changes: &Changes) {
        if let Changes::Batch { changes, .. } = changes {
            for change in changes {
                match change {
                    Change::Put { entry, .. } => self.put(entry),
                    Change::Delete { key, .. } => drop(self.entries.remove(key)),
                }
            }
        }
    }

    /// Advances the known entries from revision `at` to `revision`, and returns the changes that it applied.
    ///
    /// `differences` leads from the state at `from` to the state at `revision`. Because `from` is older than `at`, the
    /// known entries already reflect some of it.
    ///
    /// The result lists the writes after `at`, each with its known previous entry, followed by the deletions of known keys
    /// in key order. A known key that was created after `from` and then deleted does not appear in `differences`, but its
    /// deletion is returned too.
    pub(crate) fn rest(
        &mut self,
        differences: &[Change],
        from: Revision,
        at: Revision,
        revision: Revision,
    ) -> Vec<Change> {
        let is_newer = |entry: &&Entry| entry.modified > from;
        let mut gone: BTreeSet<Key> =
            self.entries.values().map(|(entry, _)| entry).filter(is_newer).map(|entry| entry.key.clone()).collect();
        let mut rest = Vec::new();
        for change in differences {
            match change {
                Change::Put { entry, .. } => {
                    gone.remove(&entry.key);
                    if entry.modified > at {
                        let previous = self.entries.get(&entry.key).filter(|_| self.values).map(|(old, _)| old.clone());
                        rest.push(Change::Put { entry: entry.clone(), previous });
                        self.put(entry);
                    }
                }
                Change::Delete { key, .. } => drop(gone.insert(key.clone())),
            }
        }
        let deleted = gone.into_iter().filter_map(|key| {
            let previous = Some(self.entries.remove(&key)?.0);
            Some(Change::Delete { key, revision, expired: false, previous })
        });
        rest.extend(deleted);
        rest
    }

    /// Replaces the known entries with `present` and returns the differences ([contract 7.6](crate::contract#7.6)).
    ///
    /// Writes come first, ordered by modification revision. Deletions follow in key order, and are reported at
    /// `revision`. A deleted entry includes its value only if values are being kept.
    pub fn differences(&mut self, present: &[Entry], revision: Revision) -> Vec<Change> {
        let mut before = std::mem::take(&mut self.entries);
        let mut changes = Vec::new();
        for entry in present {
            let old = before.remove(&entry.key);
            let hash = self.insert(entry);
            if old.as_ref().is_none_or(|(old, old_hash)| old.modified != entry.modified || *old_hash != hash) {
                let previous = old.filter(|_| self.values).map(|(old, _)| old);
                changes.push(Change::Put { entry: entry.clone(), previous });
            }
        }
        changes.sort_by_key(|change| match change {
            Change::Put { entry, .. } => entry.modified,
            Change::Delete { revision, .. } => *revision,
        });
        changes.extend(before.into_iter().map(|(key, (old, _))| Change::Delete {
            key,
            revision,
            expired: false,
            previous: Some(old),
        }));
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, modified: u64) -> Entry {
        let revision = Revision::new(modified);
        Entry {
            key: Key::from(key),
            value: Bytes::from_static(b"v"),
            created: revision,
            modified: revision,
            version: None,
            lease: None,
            ttl: None,
        }
    }

    #[test]
    fn differences_name_every_write_and_every_deletion() {
        let mut known = Known::new(true);
        for (key, revision) in [("a", 2), ("b", 3), ("c", 4)] {
            known.put(&entry(key, revision));
        }
        let present = [entry("b", 3), entry("c", 9), entry("d", 8)];
        let changes = known.differences(&present, Revision::new(10));
        let names: Vec<String> = changes.iter().map(|change| change.key().to_string()).collect();
        assert_eq!(names, ["d", "c", "a"]);
        assert!(matches!(&changes[2], Change::Delete { revision, previous: Some(old), .. }
            if *revision == 10 && old.modified == 2));
        assert!(known.differences(&present, Revision::new(11)).is_empty());
    }

    #[test]
    fn another_value_at_a_known_revision_is_a_difference() {
        let mut known = Known::new(false);
        known.put(&entry("a", 2));
        let restored = [Entry { value: Bytes::from_static(b"w"), ..entry("a", 2) }];
        assert_eq!(known.differences(&restored, Revision::new(3)).len(), 1);
        assert!(known.differences(&restored, Revision::new(3)).is_empty());
    }

    #[test]
    fn a_deleted_entry_keeps_its_created_index_without_its_value() {
        let mut known = Known::new(false);
        known.put(&entry("a", 2));
        let changes = known.differences(&[], Revision::new(3));
        let [Change::Delete { previous: Some(old), .. }] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!((old.created, old.value.len()), (Revision::new(2), 0));
    }

    #[test]
    fn only_changes_after_the_known_state_are_returned() {
        let put = |key: &str, modified| Change::Put { entry: entry(key, modified), previous: None };
        let delete = |key: &str| Change::Delete {
            key: Key::from(key),
            revision: Revision::new(20),
            expired: false,
            previous: None,
        };
        // These are the differences between revisions 5 and 20; the entries are those at 10.
        let mut known = Known::new(true);
        for (key, modified) in [("fleeting", 8), ("gone", 3), ("old", 2), ("seen", 7), ("written", 6)] {
            known.put(&entry(key, modified));
        }
        let differences = [put("seen", 7), put("new", 12), put("written", 13), delete("gone"), delete("never")];
        let rest = known.rest(&differences, Revision::new(5), Revision::new(10), Revision::new(20));
        let changes = rest.iter().map(|change| match change {
            Change::Put { entry, previous } => (entry.key.to_string(), previous.as_ref().map(|old| old.modified.get())),
            Change::Delete { key, previous, .. } => {
                (format!("-{key}"), previous.as_ref().map(|old| old.modified.get()))
            }
        });
        let expected = [("new", None), ("written", Some(6)), ("-fleeting", Some(8)), ("-gone", Some(3))]
            .map(|(key, old)| (key.to_owned(), old));
        assert_eq!(changes.collect::<Vec<_>>(), expected);
        let present = [entry("new", 12), entry("old", 2), entry("seen", 7), entry("written", 13)];
        assert!(known.differences(&present, Revision::new(20)).is_empty());
    }
}
