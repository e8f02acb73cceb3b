//! Consul returns no index for a deletion. To get one, a transaction that only deletes keys also writes a *marker* key
//! (contract 2.4).

use std::sync::atomic::{AtomicUsize, Ordering};

use kvdb_core::Key;

use crate::protocol::key_path::name;

const NAME: &str = "_kvdb/deleted";

/// Returns whether a key is a marker. Markers are hidden from users.
pub(crate) fn is_marker(key: &[u8]) -> bool {
    key.strip_suffix(NAME.as_bytes()).is_some_and(|before| before.is_empty() || before.ends_with(b"/"))
}

/// The depth of the directory that holds the marker: the root, or else the highest parent of the deleted key that the
/// token may write to. The root is preferred, because one marker there serves all keys and writing it does not wake the
/// watches of any domain.
#[derive(Debug, Default)]
pub(crate) struct Depth(AtomicUsize);

impl Depth {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Notes that the token may not write at `depth`.
    pub(crate) fn denied(&self, depth: usize) {
        self.0.fetch_max(depth + 1, Ordering::Relaxed);
    }
}

/// Returns the marker for deleting `key`, `depth` directories below the root. Returns `None` if the key is not that
/// deep, or if the directory is inside `_kvdb`.
pub(crate) fn marker(key: &Key, depth: usize) -> Option<String> {
    if depth == 0 {
        return Some(NAME.to_owned());
    }
    let name = name(key);
    let (end, _) = name.match_indices('/').nth(depth - 1)?;
    let directory = name.get(..=end)?;
    (!directory.split('/').any(|segment| segment == "_kvdb")).then(|| format!("{directory}{NAME}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_is_in_a_directory_above_the_key_and_not_in_the_librarys_own() {
        let key = Key::from("app/_kvdb/lock/job/x");
        assert_eq!(marker(&key, 0).as_deref(), Some("_kvdb/deleted"));
        assert_eq!(marker(&key, 1).as_deref(), Some("app/_kvdb/deleted"));
        assert_eq!(marker(&key, 2), None);
        assert_eq!(marker(&Key::from("app"), 1), None);
        assert_eq!(marker(&Key::from("a/b/c"), 2).as_deref(), Some("a/b/_kvdb/deleted"));
    }

    #[test]
    fn only_markers_are_markers() {
        for (key, yes) in [
            ("_kvdb/deleted", true),
            ("app/_kvdb/deleted", true),
            ("app_kvdb/deleted", false),
            ("_kvdb/deleted/x", false),
            ("_kvdb/lock", false),
        ] {
            assert_eq!(is_marker(key.as_bytes()), yes, "{key}");
        }
    }
}
