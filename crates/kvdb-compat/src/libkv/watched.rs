use std::ops::Bound;

use kvdb::builders::WatchBuilder;
use kvdb::internal::{directory, directory_end};
use kvdb::prelude::*;

use super::KVPair;

/// The watched keys.
#[derive(Clone, Debug)]
pub(super) struct Watched {
    pub(super) key: String,
    /// The prefix of the keys below `key`.
    directory: String,
    /// The exclusive upper bound of the keys below `key`. The root needs none.
    end: String,
    /// Whether the keys below `key` are watched.
    below: bool,
    /// Whether every event contains all watched keys.
    pub(super) whole: bool,
}

impl Watched {
    /// Watches one key, and with `recursive` all keys below it.
    pub(super) fn key_of(key: &str, recursive: bool) -> Self {
        Self::new(key, recursive, false)
    }

    /// Watches all keys below a directory. Each event contains all of them.
    pub(super) fn tree_of(directory: &str) -> Self {
        Self::new(directory, true, true)
    }

    fn new(key: &str, below: bool, whole: bool) -> Self {
        let directory = directory(key).into_owned();
        let end = directory_end(&directory).unwrap_or_default();
        Self { key: key.to_owned(), directory, end, below, whole }
    }

    /// Returns whether a key is below the watched directory.
    fn is_below(&self, key: &str) -> bool {
        self.below && key.starts_with(&self.directory)
    }

    /// Returns whether a key is watched. Unrelated keys can sort between a key and its children: `a` < `a-b` < `a/b`.
    pub(super) fn covers(&self, key: &str) -> bool {
        self.is_below(key) || !self.whole && key == self.key
    }

    /// Returns whether the key itself is watched together with those below it. The root has no value.
    const fn is_range(&self) -> bool {
        self.below && !self.whole && !self.key.is_empty()
    }

    pub(super) fn watch<'a>(&'a self, kv: &'a Handle) -> WatchBuilder<'a, Handle> {
        match self.below {
            true if self.is_range() => kv.watch_range(Bound::Included(&self.key), Bound::Excluded(&self.end)),
            true => kv.watch_tree(&self.key),
            false => kv.watch_key(&self.key),
        }
    }

    /// Returns the keys below the watched directory: at a revision if the store can read a past one, otherwise now.
    /// Returns `Compacted` if a watch from that revision would replay changes that these keys already contain.
    pub(super) async fn tree(&self, kv: &Handle, at: Revision) -> Result<Vec<KVPair>> {
        let past = kv.capabilities().contains(Capabilities::REVISION_READS);
        let list = kv.list(&self.key);
        let listing = if past { list.at(at) } else { list }.pages().await?.collect().await?;
        if !past && kv.capabilities().contains(Capabilities::WATCH_RESUME) && listing.revision > at {
            return Err(Error::new(
                ErrorKind::Compacted { oldest: listing.revision },
                "the store cannot read a past tree",
            ));
        }
        Ok(listing.pairs.into_iter().map(KVPair::from).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_not_watched() {
        let key = |recursive| Watched::key_of("a", recursive);
        for (watched, covered) in [
            (key(false), &["a"][..]),
            (key(true), &["a", "a/b", "a/b/c"]),
            (Watched::tree_of("a"), &["a/b", "a/b/c"]),
            (Watched::tree_of(""), &["a", "a-b", "a/b", "a/b/c", "b"]),
            (Watched::key_of("", true), &["a", "a-b", "a/b", "a/b/c", "b"]),
        ] {
            let found: Vec<_> =
                ["a", "a-b", "a/b", "a/b/c", "b"].into_iter().filter(|key| watched.covers(key)).collect();
            assert_eq!(found, covered, "{watched:?}");
        }
    }
}
