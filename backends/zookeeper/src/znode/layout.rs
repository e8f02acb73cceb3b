//! Maps keys to the znodes that hold their values.

use kvdb_core::{Error, Key, KeyRange, Result};
use kvdb_net::common_prefix;
use serde::Deserialize;

use crate::znode::{Stat, path};

/// kvdb stores its internal nodes (locks, lease keys and recipe data) under this path segment. Both layouts store them
/// identically, so handles with different layouts share locks.
pub(crate) const RESERVED: &str = "_kvdb";

/// The `layout` option, which selects how keys are stored as znodes.
///
/// ```
/// use kvdb_core::Options;
/// use kvdb_zookeeper::{Layout, ZooKeeperConfig};
///
/// let config: ZooKeeperConfig = Options::new().set("layout", "plain").backend_config()?;
/// assert_eq!(config.layout, Layout::Plain);
/// # Ok::<(), kvdb_core::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Layout {
    /// The value of key `a/b` is the data of the znode `/a/b=`. This layout keeps every promise of the contract. It is
    /// for data that only this library writes.
    #[default]
    Native,
    /// The value of key `a/b` is the data of the znode `/a/b`, as zkCli shows it. This layout is for data that other
    /// programs read or write.
    Plain,
}

impl Layout {
    /// The path of the znode that holds the value of a key.
    ///
    /// # Errors
    /// `InvalidArgument` in the plain layout for a key that cannot be the path of a znode.
    pub(crate) fn value(self, key: &[u8]) -> Result<String> {
        match self == Self::Plain && !is_reserved(key) {
            true => plain_path(key),
            false => Ok(path::value_node(key)),
        }
    }

    /// Returns the directory that contains all keys with this prefix. The part of `prefix` after its last slash is ignored.
    ///
    /// # Errors
    /// Same as [`value`](Self::value).
    pub(crate) fn directory(self, prefix: &[u8]) -> Result<String> {
        let slash = prefix.iter().rposition(|byte| *byte == b'/');
        match slash.and_then(|slash| prefix.get(..slash)) {
            Some(directory) if self == Self::Plain && !is_reserved(directory) => plain_path(directory),
            _ => Ok(path::directory(prefix)),
        }
    }

    /// Returns the directory under which all keys of a range lie.
    ///
    /// # Errors
    /// Same as [`value`](Self::value).
    pub(crate) fn root(self, range: &KeyRange) -> Result<String> {
        self.directory(common_prefix(range))
    }

    /// The key whose value is at this path. `None` if no key can have its value there.
    pub(crate) fn key(self, path: &str) -> Option<Key> {
        match self.is_plain(path) {
            true => path.strip_prefix('/').filter(|text| !text.is_empty()).map(Key::from),
            false => path::key(path),
        }
    }

    /// Whether the znode at this path follows the plain layout: it can hold a value and have children.
    pub(crate) fn is_plain(self, path: &str) -> bool {
        self == Self::Plain && !is_reserved(path.as_bytes()) && !path.ends_with("/_kvdb=")
    }

    /// The prefix of the keys below the znode at this path.
    pub(crate) fn prefix(self, directory: &str) -> Option<Vec<u8>> {
        match self.is_plain(directory) && directory != "/" {
            true => Some(directory.bytes().skip(1).chain(*b"/").collect()),
            false => path::prefix(directory),
        }
    }

    /// Returns whether `directory` can contain keys in `range`.
    pub(crate) fn may_hold(self, range: &KeyRange, directory: &str) -> bool {
        if !self.is_plain(directory) && !path::holds_keys(directory) {
            return false;
        }
        let Some(prefix) = self.prefix(directory) else { return false };
        let inside = KeyRange::prefix(&prefix);
        let both = |start: &KeyRange, end: &KeyRange| KeyRange { start: start.start.clone(), end: end.end.clone() };
        !both(&inside, range).is_empty() && !both(range, &inside).is_empty()
    }

    /// Returns whether a znode appears in lists and directory watches. The plain layout hides a znode that has no data and
    /// has ever had children: it is only a parent, and remains after its last child is deleted.
    pub(crate) fn lists(self, value: &[u8], stat: &Stat) -> bool {
        self == Self::Native || !value.is_empty() || stat.cversion == 0
    }
}

fn is_reserved(key: &[u8]) -> bool {
    key.split(|byte| *byte == b'/').any(|segment| segment == RESERVED.as_bytes())
}

/// Whether ZooKeeper accepts a character in a path. It checks the UTF-16 form and refuses surrogates.
fn is_allowed(char: char) -> bool {
    !matches!(char, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

fn plain_path(key: &[u8]) -> Result<String> {
    let refuse = |why: &str| {
        Error::invalid(format!(
            "with `layout=plain` the key `a/b` is the znode `/a/b`, and no znode can have this key: {why}"
        ))
    };
    let text = std::str::from_utf8(key).map_err(|_| refuse("it is not UTF-8"))?;
    if text.starts_with('/') {
        return Err(refuse("leave out the slash at its start"));
    }
    for segment in text.split('/') {
        match segment {
            "" => return Err(refuse("it ends with a slash or has two in a row")),
            "_kvdb=" => return Err(refuse("the library uses this name itself")),
            "." | ".." => return Err(refuse("`.` and `..` are not valid znode names")),
            _ => {}
        }
    }
    match text.chars().find(|char| !is_allowed(*char)) {
        Some(char) => Err(refuse(&format!("ZooKeeper does not take the character U+{:04X}", u32::from(char)))),
        None => Ok(format!("/{text}")),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use super::*;

    #[test]
    fn a_plain_key_is_the_path_without_its_slash() {
        let plain = Layout::Plain;
        for key in ["a", "a/b", "a=b/%41", "zookeeper/config", "ü/日本", "a b"] {
            let path = plain.value(key.as_bytes()).unwrap();
            assert_eq!(path, format!("/{key}"));
            assert_eq!(plain.key(&path), Some(Key::from(key)));
        }
        assert_eq!(plain.key("/"), None);
        for (prefix, path) in [("", "/"), ("a", "/"), ("a/", "/a"), ("a/b/c", "/a/b")] {
            assert_eq!(plain.directory(prefix.as_bytes()).unwrap(), path);
        }
    }

    #[test]
    fn a_key_that_is_no_path_is_refused_with_the_reason() {
        for (key, why) in [
            (&b"/a"[..], "slash at its start"),
            (b"a/", "ends with a slash"),
            (b"a//b", "two in a row"),
            (b"", "ends with a slash"),
            (b"a/./b", "`..`"),
            (b"a/_kvdb=", "itself"),
            (b"..", "`..`"),
            (b"a\n", "U+000A"),
            ("😀".as_bytes(), "U+1F600"),
            (b"\xff", "UTF-8"),
        ] {
            let error = Layout::Plain.value(key).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
        assert!(Layout::Plain.directory(b"/a/").is_err());
    }

    #[test]
    fn both_layouts_store_the_librarys_own_keys_alike() {
        for key in ["a/_kvdb/lock/x/_kvdb/1", "_kvdb/x", "_kvdb", "a/_kvdb"] {
            let path = Layout::Native.value(key.as_bytes()).unwrap();
            assert_eq!(Layout::Plain.value(key.as_bytes()).unwrap(), path);
            assert_eq!(Layout::Plain.key(&path), Some(Key::from(key)));
            assert!(!Layout::Plain.is_plain(&path));
        }
        assert_eq!(Layout::Plain.directory(b"a/_kvdb/lock/").unwrap(), "/a/_kvdb/lock");
    }

    #[test]
    fn only_directories_that_can_hold_a_key_are_read() {
        let inside = KeyRange { start: Bound::Included("app/b".into()), end: Bound::Excluded("app/d/5".into()) };
        for (path, may) in [
            ("/app/a", false),
            ("/app/b", true),
            ("/app/c", true),
            ("/app/d", true),
            ("/app/e", false),
            ("/app/_kvdb/gen", false),
        ] {
            assert_eq!(Layout::Native.may_hold(&inside, path), may, "{path}");
            assert_eq!(Layout::Plain.may_hold(&inside, path), may, "{path}");
        }
        assert!(!Layout::Native.may_hold(&KeyRange::all(), "/zookeeper"));
        assert!(Layout::Plain.may_hold(&KeyRange::all(), "/zookeeper"));
    }
}
