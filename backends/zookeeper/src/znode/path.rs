//! Maps keys to znode paths. The value of key `a/b` is stored in the *value node* `/a/b=`. Its parent `/a` is a
//! *directory*, whose data is unused.
//!
//! This module defines the storage format, so what it returns for a key must never change.

use kvdb_core::Key;
use percent_encoding::{percent_decode_str, percent_encode_byte};

/// The number of generation nodes per top-level directory.
const GENERATIONS: u64 = 64;

/// ZooKeeper's own node below the root.
const SYSTEM: &str = "zookeeper";

/// Returns the path of a key's value node. Every byte string has one.
pub(crate) fn value_node(key: &[u8]) -> String {
    let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let mut path = directory(key);
    if path != "/" {
        path.push('/');
    }
    push_encoded(&mut path, name);
    path.push('=');
    path
}

/// The path of the directory of all keys with this prefix. The part of `prefix` after its last slash is ignored.
pub(crate) fn directory(prefix: &[u8]) -> String {
    let Some(slash) = prefix.iter().rposition(|byte| *byte == b'/') else { return "/".to_owned() };
    let mut path = String::with_capacity(prefix.len() + 2);
    for (index, segment) in prefix.get(..slash).unwrap_or_default().split(|byte| *byte == b'/').enumerate() {
        path.push('/');
        push_directory(&mut path, segment, index == 0);
    }
    path
}

/// The key whose value is at this path; `None` for directories, the library's own nodes and names that this library
/// never writes.
pub(crate) fn key(path: &str) -> Option<Key> {
    let (directory, name) = path.rsplit_once('/')?;
    let mut bytes = prefix(directory)?;
    push_decoded(&mut bytes, name.strip_suffix('=')?)?;
    // If the path is another encoding of the same key, another program created the node.
    (value_node(&bytes) == path).then(|| Key::new(bytes))
}

/// Like [`key`], for the child `name` of the directory whose keys begin with `prefix`, which must end with a slash.
///
/// Each waiter of a lock converts all names in its queue twice, so a name that has nothing to decode skips the conversion of its path.
pub(crate) fn key_of_child(prefix: &str, name: &str) -> Option<Key> {
    let encoded = name.strip_suffix('=')?;
    if encoded.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Some(Key::from([prefix, encoded].concat()));
    }
    key(&child(&directory(prefix.as_bytes()), name))
}

/// The prefix of the keys in the directory at this path.
pub(crate) fn prefix(directory: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(directory.len() + 1);
    for segment in directory.split('/').filter(|segment| !segment.is_empty()) {
        if segment != "%" {
            push_decoded(&mut bytes, segment)?;
        }
        bytes.push(b'/');
    }
    Some(bytes)
}

/// Whether a node of this name is the value of a key.
pub(crate) fn is_value_node(name: &str) -> bool {
    name.ends_with('=')
}

pub(crate) fn child(directory: &str, name: &str) -> String {
    match directory {
        "/" => format!("/{name}"),
        _ => format!("{directory}/{name}"),
    }
}

pub(crate) fn parent(path: &str) -> &str {
    match path.rsplit_once('/') {
        None | Some(("", _)) => "/",
        Some((parent, _)) => parent,
    }
}

/// Returns a path, followed by its ancestors up to the root.
pub(crate) fn upwards(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| (*path != "/").then(|| parent(path)))
}

/// Returns the ancestors of a path, from its parent up to the root.
pub(crate) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    upwards(path).skip(1)
}

/// Returns whether a znode belongs to ZooKeeper itself. Such znodes cannot be written or deleted, so only a list or a watch
/// of `zookeeper` shows them.
pub(crate) fn is_system(path: &str) -> bool {
    path.split('/').nth(1) == Some(SYSTEM)
}

/// Whether a directory can hold keys: the generations and ZooKeeper's own nodes cannot.
pub(crate) fn holds_keys(directory: &str) -> bool {
    let mut segments = directory.split('/').skip(1);
    let found = [segments.next(), segments.next(), segments.next(), segments.next()];
    !matches!(
        found,
        [Some(SYSTEM), None, ..] | [Some("_kvdb"), Some("gen"), None, _] | [Some(_), Some("_kvdb"), Some("gen"), None]
    )
}

/// Returns a key's generation node. Creating or deleting the key always sets this node, so an unchanged version proves that
/// the key was not recreated. All keys under a top-level directory share 64 generation nodes.
pub(crate) fn generation(key: &[u8]) -> String {
    // FNV-1a.
    let hash = key
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{}/gen/{}", reserved(key), hash % GENERATIONS)
}

/// Returns the barrier node, which strict reads write to before they read.
pub(crate) fn barrier(key: &[u8]) -> String {
    format!("{}/strict", reserved(key))
}

/// Returns the barrier in the same top-level directory as `generation`.
pub(crate) fn barrier_beside(generation: &str) -> String {
    child(parent(parent(generation)), "strict")
}

/// Returns kvdb's internal directory for a key.
fn reserved(key: &[u8]) -> String {
    let mut path = String::new();
    if let Some(slash) = key.iter().position(|byte| *byte == b'/') {
        path.push('/');
        push_directory(&mut path, key.get(..slash).unwrap_or_default(), true);
    }
    path.push_str("/_kvdb");
    path
}

fn push_directory(path: &mut String, segment: &[u8], first: bool) {
    match segment {
        b"" => path.push('%'),
        b"." => path.push_str("%2E"),
        b".." => path.push_str("%2E%2E"),
        b"zookeeper" if first => path.push_str("%7Aookeeper"),
        _ => push_encoded(path, segment),
    }
}

fn push_encoded(path: &mut String, bytes: &[u8]) {
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if is_plain(char) {
                path.push(char);
            } else {
                push_escaped(path, char.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        push_escaped(path, chunk.invalid());
    }
}

fn push_escaped(path: &mut String, bytes: &[u8]) {
    path.extend(bytes.iter().copied().map(percent_encode_byte));
}

/// Whether a character is stored unchanged. Characters of our own format, and those that ZooKeeper refuses, are
/// escaped.
fn is_plain(char: char) -> bool {
    !matches!(char, '%' | '=' | '/' | '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{d7ff}'..='\u{f8ff}' | '\u{fff0}'..)
}

/// Returns `None` if a `%` begins no escape.
fn push_decoded(bytes: &mut Vec<u8>, segment: &str) -> Option<()> {
    let start = bytes.len();
    bytes.extend(percent_decode_str(segment));
    // Each escape shortens the segment by two bytes, and the decoder keeps any other `%`.
    (bytes.len() - start + 2 * segment.matches('%').count() == segment.len()).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_has_the_same_key_as_its_whole_path() {
        for prefix in ["a/", "a=b/ü/", "zookeeper/../", "a//"] {
            for name in ["0f3a=", "=", "void", "a-b=", "a%3Db=", "%61=", "a%2Fb=", "a=="] {
                let path = child(&directory(prefix.as_bytes()), name);
                assert_eq!(key_of_child(prefix, name), key(&path), "{path}");
            }
        }
    }

    #[test]
    fn a_key_is_a_value_node_and_its_directories() {
        for (name, path) in [
            ("a", "/a="),
            ("a/b", "/a/b="),
            ("a=b/c%/d=", "/a%3Db/c%25/d%3D="),
            ("ü/日本", "/ü/日本="),
            ("😀", "/%F0%9F%98%80="),
            ("\u{e000}\u{ffff}\u{85}", "/%EE%80%80%EF%BF%BF%C2%85="),
            ("./..", "/%2E/..="),
            ("../.", "/%2E%2E/.="),
            ("zookeeper/zookeeper/zookeeper", "/%7Aookeeper/zookeeper/zookeeper="),
            ("", "/="),
            ("/", "/%/="),
            ("a//", "/a/%/="),
        ] {
            assert_eq!(value_node(name.as_bytes()), path);
            assert_eq!(key(path), Some(Key::from(name)), "{path}");
        }
        let binary = [b'a', 0xff, b'/', 0xc3];
        assert_eq!(value_node(&binary), "/a%FF/%C3=");
        assert_eq!(key("/a%FF/%C3="), Some(Key::copy_from(&binary)));
    }

    #[test]
    fn a_path_that_this_library_never_writes_is_not_a_key() {
        for path in ["/a", "/", "/a=/b", "/%41=", "/%4=", "/%zz=", "/a%3d=", "/zookeeper/a=", "/a==", "/./a="] {
            assert_eq!(key(path), None, "{path}");
        }
    }

    #[test]
    fn a_prefix_has_the_directory_of_its_keys() {
        for (prefix, path) in [("", "/"), ("a", "/"), ("a/", "/a"), ("a/b/c", "/a/b"), ("//", "/%/%")] {
            assert_eq!(directory(prefix.as_bytes()), path);
        }
        assert_eq!(prefix("/"), Some(vec![]));
        assert_eq!(prefix("/a%3D/%"), Some(b"a=//".to_vec()));
        assert_eq!(prefix("/%41%3d"), Some(b"A=/".to_vec()));
        for directory in ["/100%", "/%4", "/%zz", "/%%41"] {
            assert_eq!(prefix(directory), None, "{directory}");
        }
        assert_eq!((parent("/a/b="), parent("/a="), parent("/")), ("/a", "/", "/"));
        assert_eq!((child("/", "a"), child("/a", "b=")), ("/a".to_owned(), "/a/b=".to_owned()));
    }

    #[test]
    fn generations_lie_below_the_first_directory_and_hold_no_keys() {
        assert_eq!(generation(b"a"), generation(b"a"));
        assert!(generation(b"a").starts_with("/_kvdb/gen/"));
        assert!(generation(b"a/b/c").starts_with("/a/_kvdb/gen/"));
        assert!(barrier(b"zookeeper/b").starts_with("/%7Aookeeper/_kvdb/"));
        let all: std::collections::HashSet<String> = (0..2000).map(|n| generation(n.to_string().as_bytes())).collect();
        assert_eq!(all.len(), 64);
        for (path, holds) in [
            ("/", true),
            ("/zookeeper", false),
            ("/a/zookeeper", true),
            ("/_kvdb", true),
            ("/_kvdb/gen", false),
            ("/a/_kvdb/gen", false),
            ("/a/_kvdb/lock", true),
            ("/a/b/_kvdb/gen", true),
        ] {
            assert_eq!(holds_keys(path), holds, "{path}");
        }
    }
}
