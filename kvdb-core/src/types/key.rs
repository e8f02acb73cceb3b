use std::borrow::Borrow;
use std::fmt;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use crate::key_text;

/// An absolute key, as stored by a backend. It consists of opaque bytes and includes the domain.
///
/// The engine validates keys ([contract 1.2](crate::contract#1.2), [1.6](crate::contract#1.6)), so a backend only needs
/// to compare, store and return them. Cloning a key does not copy its bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize, derive_more::Debug)]
#[debug("Key({})", key_text::escape(&key_text::from_bytes(_0)))]
pub struct Key(Bytes);

impl Key {
    /// Creates a key from arbitrary bytes.
    #[must_use]
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Copies `bytes` into a key.
    #[must_use]
    pub fn copy_from(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    /// Returns the bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Consumes the key and returns its underlying buffer.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// Returns the number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the key has no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<&str> for Key {
    fn from(text: &str) -> Self {
        Self::copy_from(text.as_bytes())
    }
}

impl From<String> for Key {
    fn from(text: String) -> Self {
        Self(Bytes::from(text))
    }
}

/// Formats the key as text, as described in [`key_text`].
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&key_text::from_bytes(&self.0))
    }
}

/// A range of absolute keys, in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct KeyRange {
    /// The lower bound.
    pub start: Bound<Key>,
    /// The upper bound.
    pub end: Bound<Key>,
}

impl KeyRange {
    /// Returns the range of all keys.
    #[must_use]
    pub const fn all() -> Self {
        Self { start: Bound::Unbounded, end: Bound::Unbounded }
    }

    /// Returns a range that contains only `key`.
    #[must_use]
    pub fn single(key: Key) -> Self {
        Self { start: Bound::Included(key.clone()), end: Bound::Included(key) }
    }

    /// Returns the range of all keys that begin with `prefix`. An empty prefix means all keys.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Self {
        if prefix.is_empty() {
            return Self::all();
        }
        Self { start: Bound::Included(Key::copy_from(prefix)), end: prefix_end(prefix) }
    }

    /// Returns the key if this range has the form that [`KeyRange::single`] creates, or `None` otherwise.
    #[must_use]
    pub fn as_single(&self) -> Option<&Key> {
        match (&self.start, &self.end) {
            (Bound::Included(a), Bound::Included(b)) if a == b => Some(a),
            _ => None,
        }
    }

    /// Returns the prefix if this range has the form that [`KeyRange::prefix`] creates for a non-empty prefix.
    #[must_use]
    pub fn as_prefix(&self) -> Option<&Key> {
        match &self.start {
            Bound::Included(start) if !start.is_empty() && self.end == prefix_end(start.as_bytes()) => Some(start),
            _ => None,
        }
    }

    /// Returns whether the range contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        RangeBounds::contains(self, key)
    }

    /// Returns whether this range lies completely inside another one.
    pub(crate) fn is_inside(&self, outer: &Self) -> bool {
        self.lower() >= outer.lower() && self.upper() <= outer.upper()
    }

    /// Returns the range of the keys that are in both ranges. It may be [empty](Self::is_empty).
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        let start = if self.lower() >= other.lower() { &self.start } else { &other.start };
        let end = if self.upper() <= other.upper() { &self.end } else { &other.end };
        Self { start: start.clone(), end: end.clone() }
    }

    fn lower(&self) -> Edge<'_> {
        match &self.start {
            Bound::Unbounded => Edge::Lowest,
            Bound::Included(key) => Edge::Beside(key, Side::Before),
            Bound::Excluded(key) => Edge::Beside(key, Side::After),
        }
    }

    fn upper(&self) -> Edge<'_> {
        match &self.end {
            Bound::Excluded(key) => Edge::Beside(key, Side::Before),
            Bound::Included(key) => Edge::Beside(key, Side::After),
            Bound::Unbounded => Edge::Highest,
        }
    }

    /// Returns `true` if the bounds leave no room for a key. Check this before calling `BTreeMap::range`, which can
    /// panic on such bounds.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lower() >= self.upper()
    }

    /// Returns the part of this range after `key`, or the part before `key` if `reverse` is `true`.
    #[must_use]
    pub fn beyond(&self, key: Key, reverse: bool) -> Self {
        let mut rest = self.clone();
        if reverse {
            rest.end = Bound::Excluded(key);
        } else {
            rest.start = Bound::Excluded(key);
        }
        rest
    }

    /// Returns the parts of this range whose keys do not begin with `prefix`. There are at most two, in key order.
    #[must_use]
    pub fn without_prefix(&self, prefix: &[u8]) -> Vec<Self> {
        let before = Self { start: Bound::Unbounded, end: Bound::Excluded(Key::copy_from(prefix)) };
        let mut rest = vec![self.intersection(&before)];
        if let Bound::Excluded(after) = prefix_end(prefix) {
            rest.push(self.intersection(&Self { start: Bound::Included(after), end: Bound::Unbounded }));
        }
        rest.retain(|part| !part.is_empty());
        rest
    }
}

/// A position between keys, at which a range begins or ends. Unlike bounds, edges can be compared.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Edge<'k> {
    Lowest,
    Beside(&'k Key, Side),
    Highest,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

/// Returns the first bound after all keys that begin with `prefix`.
fn prefix_end(prefix: &[u8]) -> Bound<Key> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.last_mut() {
        if *last < u8::MAX {
            *last += 1;
            return Bound::Excluded(Key::new(end));
        }
        end.pop();
    }
    Bound::Unbounded
}

impl RangeBounds<[u8]> for KeyRange {
    fn start_bound(&self) -> Bound<&[u8]> {
        self.start.as_ref().map(Key::as_bytes)
    }

    fn end_bound(&self) -> Bound<&[u8]> {
        self.end.as_ref().map(Key::as_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_range_holds_exactly_the_keys_that_begin_with_it() {
        let range = KeyRange::prefix(b"a/");
        assert!(range.contains(b"a/") && range.contains(b"a/\xff\xff"));
        assert!(!range.contains(b"a") && !range.contains(b"a0") && !range.contains(b"b"));
        assert!(KeyRange::prefix(b"\xff").contains(b"\xff\xff\xff"));
        assert_eq!(range.as_prefix(), Some(&Key::from("a/")));
        assert_eq!(KeyRange::prefix(b"\xff").as_prefix().map(Key::as_bytes), Some(b"\xff".as_slice()));
        assert_eq!(range.beyond("a/b".into(), false).as_prefix(), None);
        assert_eq!(KeyRange::single("a".into()).as_prefix(), None);
    }

    #[test]
    fn a_range_without_a_prefix_keeps_the_keys_on_both_sides() {
        let rest = KeyRange::prefix(b"a/").without_prefix(b"a/k/");
        assert_eq!(rest.len(), 2);
        let covered = |key: &[u8]| rest.iter().any(|range| range.contains(key));
        assert!(covered(b"a/a") && covered(b"a/k") && covered(b"a/k0") && covered(b"a/z"));
        assert!(!covered(b"a/k/") && !covered(b"a/k/x") && !covered(b"b"));
        assert_eq!(KeyRange::prefix(b"b/").without_prefix(b"a/k/"), vec![KeyRange::prefix(b"b/")]);
        assert_eq!(KeyRange::prefix(b"a/k/x").without_prefix(b"a/k/"), vec![]);
    }
}
