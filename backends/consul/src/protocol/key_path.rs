//! Keys in URL paths: which keys can be in a path, how they are encoded, and which prefix covers a range.

use std::borrow::Cow;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use kvdb_core::{Key, KeyRange, key_text};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Consul's name for a key: the key itself if it is UTF-8, as nearly all keys are. JSON cannot hold other bytes, so
/// such keys are encoded by [`key_text`].
pub(crate) fn name(key: &Key) -> Cow<'_, str> {
    match std::str::from_utf8(key.as_bytes()) {
        // `key_text` never returns this name, so another program chose it.
        Ok(text) if key_text::to_bytes(text).is_err() => Cow::Borrowed(text),
        _ => key_text::from_bytes(key.as_bytes()),
    }
}

/// The key for one of Consul's names.
pub(crate) fn key(name: String) -> Key {
    match key_text::to_bytes(&name) {
        Ok(Cow::Owned(bytes)) => Key::new(bytes),
        _ => Key::from(name),
    }
}

/// Returns whether a JSON string stands for a name that is not UTF-8. Go writes each invalid byte as the escape `\ufffd`, and a
/// real U+FFFD literally.
pub(crate) fn is_mangled(json: &str) -> bool {
    json.split(r"\\").any(|part| part.contains(r"\ufffd"))
}

/// Percent-encodes every byte of a key except slashes and RFC 3986's unreserved characters.
pub(crate) fn encoded(key: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');
    utf8_percent_encode(key, ESCAPED).to_string()
}

/// Returns the longest leading part of a key or prefix that can appear in a URL path.
///
/// The agent refuses paths with characters that its Go release does not consider printable, and redirects paths with
/// empty, `.` and `..` segments (both measured on 1.8.7). Such keys are read with `/v1/txn`; such prefixes are
/// shortened.
pub(crate) fn plain_part(text: &str) -> &str {
    let plain = text.split(|char| !is_plain_char(char)).next().unwrap_or_default();
    let mut at = 0;
    for segment in plain.split('/') {
        if matches!(segment, "." | "..") || (segment.is_empty() && at < plain.len()) {
            return plain.get(..at).unwrap_or_default();
        }
        at += segment.len() + 1;
    }
    plain
}

/// How strictly the agents validate keys in URL paths. The level rises when an agent rejects a key.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    level: AtomicU8,
    /// Whether a path may contain `%`. Consul 1.12.0 to 1.12.2 decode a path twice, and would read another key.
    pub(crate) accepts_percent: OnceLock<bool>,
}

/// Rejects leading or trailing spaces and `..`, as in [Consul 1.22](https://github.com/hashicorp/consul/pull/22939).
const TRIMMED: u8 = 1;
/// Also restricts the character set, as in [Consul 1.21.5](https://github.com/hashicorp/consul/issues/22835).
const NARROW: u8 = 2;

impl Paths {
    /// Returns the longest leading part of a key or prefix that the agents accept.
    pub(crate) fn part<'a>(&self, text: &'a str) -> &'a str {
        let end = text.find('%').filter(|_| self.accepts_percent.get() != Some(&true));
        accepted(self.level.load(Relaxed), end.and_then(|end| text.get(..end)).unwrap_or(text))
    }

    /// Records that an agent rejected `text`. Returns whether a stricter level explains that, so that `part` will shorten it.
    pub(crate) fn refused(&self, text: &str) -> bool {
        let level = [TRIMMED, NARROW].into_iter().find(|level| accepted(*level, text) != text);
        level.map(|level| self.level.fetch_max(level, Relaxed)).is_some()
    }
}

fn accepted(level: u8, text: &str) -> &str {
    let mut part = plain_part(text);
    if level >= NARROW {
        let refused = |char: char| !char.is_ascii_alphanumeric() && !",_./-?&=".contains(char);
        part = part.split(refused).next().unwrap_or_default();
    }
    if level >= TRIMMED {
        part = part.split("..").next().filter(|part| !part.starts_with(' ')).unwrap_or_default().trim_end();
    }
    plain_part(part)
}

/// Whether every release of Go considers a character printable: ASCII, and letters that Unicode has had for a long
/// time.
fn is_plain_char(char: char) -> bool {
    matches!(char, ' '..='~')
        || (char.is_alphanumeric()
            && matches!(char, '\u{c0}'..='\u{52f}' | '\u{3041}'..='\u{3096}' | '\u{4e00}'..='\u{9fa5}' | '\u{ac00}'..='\u{d7a3}'))
}

/// Returns the longest common prefix of all keys in a range, up to the first bytes that are not UTF-8.
pub(crate) fn common_prefix(range: &KeyRange) -> &str {
    kvdb_net::common_prefix(range).utf8_chunks().next().map_or("", |chunk| chunk.valid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_its_own_name_unless_json_cannot_hold_it() {
        for text in ["a//b/", "/a", "../.", "a\0\n", "\u{fffd}", "\u{10eec3}\u{10eea4}"] {
            assert_eq!(name(&Key::from(text)), text);
            assert_eq!(key(text.to_owned()), Key::from(text));
        }
        let binary = Key::copy_from(b"a/\xff\xc3/b");
        assert!(name(&binary).starts_with("a/") && name(&binary).ends_with("/b"));
        assert_eq!(key(name(&binary).into_owned()), binary);
    }

    #[test]
    fn every_byte_that_is_not_unreserved_is_encoded() {
        assert_eq!(encoded("a/b c?d=%2F#ü+"), "a/b%20c%3Fd%3D%252F%23%C3%BC%2B");
    }

    #[test]
    fn a_path_ends_before_a_part_that_the_agent_refuses_or_redirects() {
        for (text, plain) in [
            ("", ""),
            ("a/b", "a/b"),
            ("a/b/", "a/b/"),
            ("a//b", "a/"),
            ("/a", ""),
            ("a/../b", "a/"),
            ("a/.", "a/"),
            ("a/.b..", "a/.b.."),
            ("ä/日本", "ä/日本"),
            ("a\u{2028}b", "a"),
            ("x/\u{ad}", "x/"),
            ("😀", ""),
            ("a b", "a b"),
        ] {
            assert_eq!(plain_part(text), plain, "{text:?}");
        }
    }

    #[test]
    fn a_range_is_read_by_a_prefix_of_whole_characters() {
        let range = |start: &str, end: &str| KeyRange {
            start: std::ops::Bound::Included(start.into()),
            end: std::ops::Bound::Excluded(end.into()),
        };
        assert_eq!(common_prefix(&KeyRange::prefix(b"app/x/")), "app/x/");
        assert_eq!(common_prefix(&range("ä", "å")), "ä");
        assert_eq!(common_prefix(&range("ä", "ç")), "");
    }
}
