//! Normalizes key names as the Go library does, so that both libraries can share keys.

use std::borrow::Cow;

use crate::types::{GoStore, Slashes};
use crate::{Info, Kvdb};

/// Returns the key that the Go library stores for this name.
pub(super) fn stored<'k, K: Kvdb + ?Sized>(kv: &K, key: &'k str) -> Cow<'k, str> {
    let may_change = key.starts_with('/') || key.ends_with('/') || key.contains("//");
    if !may_change {
        return Cow::Borrowed(key);
    }
    stored_in(&kv.info(), key)
}

pub(super) fn stored_in<'k>(info: &Info, key: &'k str) -> Cow<'k, str> {
    match info.slashes {
        Slashes::Keep => GoStore::of(info.backend).stored(key),
        Slashes::Trim => info.stored_name(key),
    }
}

/// Returns whether `key` belongs to `tree`. In the Go library, a tree includes the key with its own name and all keys below it.
pub(super) fn covers(tree: &str, key: &str) -> bool {
    let is_directory = tree.is_empty() || tree.ends_with('/');
    key.strip_prefix(tree).is_some_and(|rest| is_directory || rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_trimmed_as_the_go_library_does_on_each_store() {
        for (name, consul, zookeeper) in [
            ("a/b", "a/b", "a/b"),
            ("///create/foo", "create/foo", "create/foo"),
            ("a//b/", "a/b/", "a//b"),
            ("/", "", ""),
        ] {
            assert_eq!(GoStore::of("consul").stored(name), consul);
            assert_eq!(GoStore::of("zookeeper").stored(name), zookeeper);
            assert_eq!(GoStore::of("etcdv3").stored(name), name);
        }
    }

    #[test]
    fn a_tree_contains_its_own_key_but_no_neighbours() {
        for (tree, covered) in
            [("a", &["a", "a/b"][..]), ("a/", &["a/b"]), ("", &["a", "a-b", "a/b", "ab"]), ("a/b", &["a/b"])]
        {
            let found: Vec<_> = ["a", "a-b", "a/b", "ab"].into_iter().filter(|key| covers(tree, key)).collect();
            assert_eq!(found, covered, "{tree:?}");
        }
    }
}
