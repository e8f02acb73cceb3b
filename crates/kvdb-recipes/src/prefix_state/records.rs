//! The records below a directory, sorted by key.

use std::collections::BTreeMap;

use kvdb_core::Revision;

use super::PrefixState;
use super::tree::Tree;

/// The decoded value of a key, or the error text.
pub(super) type Record<K, V> = Result<(K, V), String>;

/// A decoded change.
pub(super) struct Change<K, V> {
    pub(super) key: String,
    pub(super) revision: Revision,
    /// `None` for a deletion.
    pub(super) record: Option<Record<K, V>>,
}

/// The directory's records, indexed by their key in the store. This way, a deletion does not need the old value, and
/// two keys that decode to the same `K` do not replace each other.
pub(super) struct Records<K, V> {
    valid: BTreeMap<String, (Revision, K, V)>,
    /// The errors of the keys that cannot be decoded.
    invalid: BTreeMap<String, String>,
    /// What readers see. It has fewer records than `valid` if some decode to the same `K`.
    tree: Tree<K, V>,
    revision: Revision,
}

impl<K, V> Default for Records<K, V> {
    fn default() -> Self {
        Self { valid: BTreeMap::new(), invalid: BTreeMap::new(), tree: Tree::default(), revision: Revision::ZERO }
    }
}

impl<K: Ord + Clone, V: Clone> Records<K, V> {
    /// Sets the revision up to which all changes are included.
    pub(super) fn reach(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// Stores the new record of a key. Returns the old one, if it was valid. The tree stays as it is, so call
    /// [`Records::build`] after the last record of the initial state.
    pub(super) fn replace(&mut self, Change { key, revision, record }: Change<K, V>) -> Option<(Revision, K, V)> {
        self.reach(revision);
        self.invalid.remove(&key);
        match record {
            Some(Ok((k, v))) => self.valid.insert(key, (revision, k, v)),
            Some(Err(error)) => {
                let old = self.valid.remove(&key);
                self.invalid.insert(key, error);
                old
            }
            None => self.valid.remove(&key),
        }
    }

    pub(super) fn state(&self, resynced: bool) -> PrefixState<K, V> {
        let invalid = self.invalid.iter().map(|(key, error)| (key.clone(), error.clone())).collect();
        PrefixState { tree: self.tree.share(), invalid, revision: self.revision, resynced }
    }

    /// Rebuilds the tree from all records.
    pub(super) fn build(&mut self) {
        let mut newest: BTreeMap<&K, (Revision, &V)> = BTreeMap::new();
        for (revision, k, v) in self.valid.values() {
            let place = newest.entry(k).or_insert((*revision, v));
            if *revision > place.0 {
                *place = (*revision, v);
            }
        }
        self.tree = newest.into_iter().map(|(k, (_, v))| (k.clone(), v.clone())).collect();
    }

    /// Applies a change to the records and to the tree.
    pub(super) fn apply(&mut self, change: Change<K, V>) {
        let new = change.record.as_ref().and_then(|record| record.as_ref().ok()).cloned();
        let mut shares = self.valid.len() > self.tree.len();
        let old = self.replace(change).map(|(_, k, _)| k);
        if !shares {
            if let Some(old) = old.filter(|old| new.as_ref().is_none_or(|(k, _)| k != old)) {
                self.tree.apply((old, None));
            }
            if let Some((k, v)) = new {
                self.tree.apply((k, Some(v)));
            }
            // Check whether the change has made two keys decode to the same `K`.
            shares = self.valid.len() > self.tree.len();
        }
        if shares {
            self.build();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_keys_with_one_name_the_newer_one_is_shown_until_it_is_deleted() {
        let mut records = Records::default();
        records.apply(Change { key: "b".to_owned(), revision: 3.into(), record: Some(Ok(("name", 3))) });
        records.apply(Change { key: "a".to_owned(), revision: 4.into(), record: Some(Ok(("name", 4))) });
        assert_eq!(*records.state(false).tree, BTreeMap::from([("name", 4)]));
        records.apply(Change { key: "a".to_owned(), revision: 5.into(), record: None });
        let state = records.state(true);
        assert_eq!((&*state.tree, state.revision, state.resynced), (&BTreeMap::from([("name", 3)]), 5.into(), true));
    }
}
