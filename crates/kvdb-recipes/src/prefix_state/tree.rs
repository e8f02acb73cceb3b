//! The map that readers receive. It is double-buffered, so that a change does not usually copy it.

use std::collections::BTreeMap;
use std::sync::Arc;

/// A reader usually keeps its last state until it receives the next one, so there are two trees. Changes go to one tree
/// while the reader holds the other.
pub(super) struct Tree<K, V> {
    newest: Arc<BTreeMap<K, V>>,
    earlier: Option<Earlier<K, V>>,
}

/// The tree that readers got before.
struct Earlier<K, V> {
    tree: Arc<BTreeMap<K, V>>,
    /// The changes that this tree lacks.
    lacks: Vec<Change<K, V>>,
}

/// `None` removes the record.
type Change<K, V> = (K, Option<V>);

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Self { newest: Arc::default(), earlier: None }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for Tree<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(records: I) -> Self {
        Self { newest: Arc::new(records.into_iter().collect()), earlier: None }
    }
}

impl<K: Ord + Clone, V: Clone> Tree<K, V> {
    /// Returns the tree for a reader.
    pub(super) fn share(&self) -> Arc<BTreeMap<K, V>> {
        Arc::clone(&self.newest)
    }

    pub(super) fn len(&self) -> usize {
        self.newest.len()
    }

    pub(super) fn apply(&mut self, change: Change<K, V>) {
        if Arc::strong_count(&self.newest) > 1 {
            self.swap();
        }
        if let Some(Earlier { lacks, .. }) = &mut self.earlier {
            lacks.push(change.clone());
            if lacks.len() > self.newest.len() {
                // Copying the tree is cheaper than replaying this many changes.
                self.earlier = None;
            }
        }
        set(Arc::make_mut(&mut self.newest), change);
    }

    /// Brings the earlier tree up to date and makes it the newest. If readers still hold both trees, copies the newest
    /// instead.
    fn swap(&mut self) {
        let Earlier { mut tree, mut lacks } = match self.earlier.take() {
            Some(earlier) if Arc::strong_count(&earlier.tree) == 1 => earlier,
            _ => Earlier { tree: Arc::new(BTreeMap::clone(&self.newest)), lacks: Vec::new() },
        };
        let records = Arc::make_mut(&mut tree);
        for change in lacks.drain(..) {
            set(records, change);
        }
        self.earlier = Some(Earlier { tree: std::mem::replace(&mut self.newest, tree), lacks });
    }
}

fn set<K: Ord, V>(tree: &mut BTreeMap<K, V>, (key, value): Change<K, V>) {
    match value {
        Some(value) => tree.insert(key, value),
        None => tree.remove(&key),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a reader that keeps the last `kept` states. Returns the number of distinct tree allocations that it saw.
    fn read(kept: usize, changes: usize) -> usize {
        let (mut tree, mut expected) = (Tree::default(), BTreeMap::new());
        let (mut held, mut places) = (std::collections::VecDeque::new(), std::collections::BTreeSet::new());
        for n in 0..changes {
            let change = (n * 7 % 50, (n % 3 > 0).then_some(n));
            tree.apply(change);
            set(&mut expected, change);
            let state = (tree.share(), expected.clone());
            places.insert(Arc::as_ptr(&state.0));
            held.push_back(state);
            assert!(held.iter().all(|(tree, expected)| **tree == *expected), "a state changed after change {n}");
            while held.len() > kept {
                held.pop_front();
            }
        }
        places.len()
    }

    #[test]
    fn a_reader_that_keeps_the_last_state_causes_no_copies() {
        assert_eq!((read(0, 500), read(1, 500)), (1, 2));
        // Keeping more states forces copies, so that the kept states never change.
        assert!(read(5, 500) > 2);
    }

    #[test]
    fn a_state_that_is_kept_for_long_does_not_keep_all_changes() {
        let mut tree: Tree<_, _> = (0..10).map(|n| (n, n)).collect();
        let held = tree.share();
        for n in 0..100 {
            tree.apply((n % 10, Some(n)));
        }
        assert!(tree.earlier.is_none());
        assert_eq!((held[&9], tree.share()[&9]), (9, 99));
    }
}
