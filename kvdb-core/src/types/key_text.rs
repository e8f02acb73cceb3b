//! Functions for representing arbitrary keys as strings, and for printing them on a single line.
//!
//! Stores treat keys as bytes, whereas [`KvPair::key`](crate::KvPair::key) is a `String`. The two are almost always
//! identical, but other programs may have written keys that are not valid UTF-8. kvdb represents each invalid byte as
//! the private-use character `U+10EE00` plus the byte's value. You can pass the resulting string to any call that takes
//! a key, and it refers to exactly the stored key.
//!
//! Do not print a key directly if it may contain invalid bytes or control characters. Use [`escape`] to make it
//! readable, and [`unescape`] to convert it back. The `kvdb` CLI prints and parses keys in the same way.
//!
//! ```
//! use kvdb_core::key_text;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> kvdb_core::Result<()> {
//! let key = key_text::from_bytes(b"caf\xe9/menu\n"); // what a Latin-1 program wrote
//! assert_eq!(key_text::escape(&key), r"caf\xe9/menu\x0a");
//! assert_eq!(key_text::unescape(r"caf\xe9/menu\x0a"), key);
//! assert_eq!(&*key_text::to_bytes(&key)?, b"caf\xe9/menu\n");
//! # Ok(())
//! # }
//! ```

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::Write as _;

use crate::{Error, Result};

/// A byte is represented by the code point `FIRST` plus its value. Only bytes from 0x80 up need such a stand-in character.
const FIRST: u32 = 0x10_ee00;

/// The first UTF-8 byte of every stand-in character.
pub(crate) const LEAD: u8 = 0xf4;

/// Converts a stored key to a string, replacing each byte that is not valid UTF-8 with a private-use character.
///
/// If the key already contains one of these private-use characters, each of that character's four bytes is replaced in
/// the same way, so different keys never produce the same string.
#[must_use]
pub fn from_bytes(key: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(key)
        && !text.chars().any(|char| byte_of(char).is_some())
    {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(4 * key.len());
    let stand_in = |byte: &u8| char::from_u32(FIRST + u32::from(*byte)).unwrap_or(char::REPLACEMENT_CHARACTER);
    for chunk in key.utf8_chunks() {
        for char in chunk.valid().chars() {
            match byte_of(char) {
                Some(_) => text.extend(char.encode_utf8(&mut [0; 4]).as_bytes().iter().map(stand_in)),
                None => text.push(char),
            }
        }
        text.extend(chunk.invalid().iter().map(stand_in));
    }
    Cow::Owned(text)
}

/// Converts a key to the bytes that the store uses. This is the inverse of [`from_bytes`].
///
/// # Errors
/// Returns `InvalidArgument` if [`from_bytes`] could not have produced `key`. This happens if its private-use
/// characters represent bytes that together form valid UTF-8.
pub fn to_bytes(key: &str) -> Result<Cow<'_, [u8]>> {
    if !key.as_bytes().contains(&LEAD) {
        return Ok(Cow::Borrowed(key.as_bytes()));
    }
    let bytes = stored(key);
    if from_bytes(&bytes) != key {
        let message = "the key has private characters (U+10EE80 to U+10EEFF) that stand for valid UTF-8 text; write \
                       the text itself";
        return Err(Error::invalid(message));
    }
    Ok(Cow::Owned(bytes))
}

/// Truncates a long key so that a message containing it remains readable.
///
/// ```
/// use kvdb_core::key_text;
///
/// assert_eq!(key_text::short("a/b"), "a/b");
/// assert!(key_text::short(&"a".repeat(5_000)).ends_with("a… (5000 bytes)"));
/// ```
#[must_use]
pub fn short(key: &str) -> Cow<'_, str> {
    const BYTES: usize = 100;
    if key.len() <= BYTES {
        return Cow::Borrowed(key);
    }
    let (start, _) = key.split_at(key.floor_char_boundary(BYTES));
    Cow::Owned(format!("{start}… ({} bytes)", key.len()))
}

/// Escapes a key so that it can be printed on a single line.
///
/// Control characters and bytes that are not UTF-8 become `\xNN`, with two hexadecimal digits for each byte. A backslash
/// that would otherwise begin such a sequence becomes `\x5c`. Everything else stays as it is.
#[must_use]
pub fn escape(key: &str) -> Cow<'_, str> {
    if !key.chars().any(|char| char == '\\' || char.is_control() || byte_of(char).is_some()) {
        return Cow::Borrowed(key);
    }
    let mut text = String::with_capacity(2 * key.len());
    for (at, char) in key.char_indices() {
        let begins_escape = key.get(at..).and_then(escaped_byte).is_some();
        if begins_escape || char.is_control() || byte_of(char).is_some() {
            for byte in stored(char.encode_utf8(&mut [0; 4])) {
                // Writing to a string cannot fail.
                let _ = write!(text, "\\x{byte:02x}");
            }
        } else {
            text.push(char);
        }
    }
    Cow::Owned(text)
}

/// Escapes characters that are invisible or change the text direction, replacing each of their bytes with `\xNN`.
///
/// Apply this to the output of [`escape`], or to a line containing escaped keys, before showing it on screen.
/// [`unescape`] can still recover the original key.
///
/// ```
/// use kvdb_core::key_text::{escape, unescape, visible};
///
/// assert_eq!(visible(&escape("a\u{202e}b")), r"a\xe2\x80\xaeb");
/// assert_eq!(unescape(r"a\xe2\x80\xaeb"), "a\u{202e}b");
/// ```
#[must_use]
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_invisible) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(2 * text.len());
    for char in text.chars() {
        if is_invisible(char) {
            shown.extend(char.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii().map(char::from));
        } else {
            shown.push(char);
        }
    }
    Cow::Owned(shown)
}

/// Matches Unicode's `Default_Ignorable_Code_Point`, the line and paragraph separators, and the annotation characters.
const fn is_invisible(char: char) -> bool {
    matches!(char,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}' | '\u{180b}'..='\u{180f}'
        | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{1bca0}'..='\u{1bca3}'
        | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}')
}

/// Converts escaped text back to a key. This is the inverse of [`escape`].
///
/// Each `\xNN` sequence is decoded as one byte. All other backslashes are left unchanged.
#[must_use]
pub fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains("\\x") && !text.as_bytes().contains(&LEAD) {
        return Cow::Borrowed(text);
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(char) = rest.chars().next() {
        let escaped = escaped_byte(rest);
        let (byte, len) = (escaped.or_else(|| byte_of(char)), escaped.map_or(char.len_utf8(), |_| "\\xNN".len()));
        match byte {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        rest = rest.get(len..).unwrap_or_default();
    }
    Cow::Owned(from_bytes(&bytes).into_owned())
}

/// Compares two keys by their stored bytes, which is the order in which stores list them.
#[doc(hidden)]
pub fn order(one: &str, other: &str) -> Ordering {
    if one.as_bytes().contains(&LEAD) || other.as_bytes().contains(&LEAD) {
        return stored(one).cmp(&stored(other));
    }
    one.cmp(other)
}

/// Converts a string to stored bytes, without checking that `from_bytes` could have produced the string.
fn stored(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for char in text.chars() {
        match byte_of(char) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Returns the byte that `char` represents, or `None` if it is not a stand-in character.
fn byte_of(char: char) -> Option<u8> {
    u32::from(char).checked_sub(FIRST).and_then(|byte| u8::try_from(byte).ok()).filter(|byte| !byte.is_ascii())
}

/// Returns the escaped byte if `text` starts with `\xNN`.
fn escaped_byte(text: &str) -> Option<u8> {
    let digits = text.strip_prefix("\\x")?.get(..2)?;
    // `from_str_radix` also accepts a sign, which is not a digit.
    digits.bytes().all(|digit| digit.is_ascii_hexdigit()).then(|| u8::from_str_radix(digits, 16).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields every sequence of four pieces. The pieces include partial and whole characters, stand-ins and parts of escapes.
    fn hostile() -> impl Iterator<Item = Vec<u8>> {
        const PIECES: &[&[u8]] = &[
            b"a",
            b"/",
            b"\\",
            b"x",
            b"4",
            b"\n",
            b"\x80",
            b"\xc3",
            b"\xa4",
            b"\xff",
            b"\xf4",
            b"\x8e",
            b"\xba",
            b"\xf4\x8e\xba\x80",
            b"\xf4\x8e\xbb\xbf",
            b"\xc2\x85",
        ];
        let count = PIECES.len();
        (0..count.pow(4)).map(move |number| {
            (0..4_u32).flat_map(|place| PIECES[number / count.pow(place) % count]).copied().collect()
        })
    }

    #[test]
    fn each_key_has_its_own_text_and_can_be_restored_from_it() {
        for bytes in hostile() {
            let text = from_bytes(&bytes);
            assert_eq!(to_bytes(&text).unwrap(), bytes, "{text:?}");
            let shown = escape(&text);
            assert!(!shown.chars().any(|char| char.is_control() || byte_of(char).is_some()), "{shown:?}");
            assert_eq!(unescape(&shown), text, "{shown}");
        }
    }

    #[test]
    fn a_text_is_refused_or_can_be_restored_from_its_bytes() {
        let stand_in = |byte: u8| char::from_u32(FIRST + u32::from(byte)).unwrap();
        assert!(to_bytes(&[0xc3, 0xa4].map(stand_in).iter().collect::<String>()).is_err(), "that is `ä`");
        for bytes in hostile() {
            // Replace every byte from 0x80 up with its stand-in character, even if the byte is part of valid UTF-8.
            let text: String =
                bytes.iter().map(|byte| if byte.is_ascii() { char::from(*byte) } else { stand_in(*byte) }).collect();
            if let Ok(stored) = to_bytes(&text) {
                assert_eq!(from_bytes(&stored), text);
            }
        }
    }

    #[test]
    fn common_keys_are_not_copied_and_backslashes_stay() {
        for key in ["", "a/b", "ü/日本", "/a//", r"a\b", r"\x", r"\xg0", r"\x+1", "\u{10ee7f}\u{10ef00}"] {
            assert_eq!(from_bytes(key.as_bytes()), key);
            assert_eq!(escape(key), key);
            assert_eq!(unescape(key), key);
        }
        assert!(matches!(from_bytes(b"a"), Cow::Borrowed(_)) && matches!(to_bytes("a"), Ok(Cow::Borrowed(_))));
        assert_eq!(escape(r"\x41"), r"\x5cx41");
        assert_eq!(unescape(r"\x5cx41"), r"\x41");
        assert_eq!(unescape(r"\xC3\xa4"), "ä");
    }

    #[test]
    fn invisible_characters_are_shown_and_can_be_typed_back() {
        for key in ["a\u{202e}b", "\\\u{200b}", "\\x4\u{feff}1", "\u{2066}\n\u{e0041}", "\u{ad}"] {
            let shown = visible(&escape(key)).into_owned();
            assert!(shown.is_ascii(), "{shown:?}");
            assert_eq!(unescape(&shown), key);
        }
        assert_eq!(escape("a\u{202e}b"), "a\u{202e}b", "scripts and fences get the character");
        assert_eq!(visible("ü/日本 שלום"), "ü/日本 שלום");
    }

    #[test]
    fn keys_are_ordered_by_their_bytes() {
        let mut keys: Vec<Vec<u8>> = hostile().step_by(97).collect();
        keys.sort();
        keys.dedup();
        let texts: Vec<Cow<'_, str>> = keys.iter().map(|key| from_bytes(key)).collect();
        assert!(texts.is_sorted_by(|one, other| order(one, other).is_lt()));
    }
}
