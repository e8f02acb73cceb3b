//! Turns bytes into text.
//!
//! Text is UTF-8, unless it begins with the byte order mark of UTF-16. The encoding is never guessed from the content.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Why some bytes are not text. The message never quotes them, because they may be a secret. Lines count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{_variant}; save the text as UTF-8")]
pub enum NotText {
    /// The bytes include a NUL, as do binary files, UTF-32, and UTF-16 without a byte order mark.
    #[display("line {line} has a NUL byte, so this is binary data, UTF-32, or UTF-16 without a byte order mark")]
    Nul {
        /// The line of the first NUL.
        line: usize,
    },
    /// The bytes have no byte order mark, and are not UTF-8.
    #[display("line {line}: expected UTF-8")]
    NotUtf8 {
        /// The first malformed line.
        line: usize,
    },
    /// The bytes are not in the encoding that their byte order mark announces.
    #[display("line {line} is not in the encoding of the byte order mark")]
    Mismarked {
        /// The first malformed line.
        line: usize,
    },
}

impl std::error::Error for NotText {}

/// Returns the text in `bytes`, without its byte order mark. UTF-8 is not copied.
///
/// # Errors
/// Fails if the text is malformed or contains a NUL.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let Decoded { text, is_malformed } = Decoded::new(bytes)?;
    if !is_malformed {
        return Ok(text);
    }
    let line = line_of(&text, char::REPLACEMENT_CHARACTER).unwrap_or(1);
    Err(if Encoding::for_bom(bytes).is_some() { NotText::Mismarked { line } } else { NotText::NotUtf8 { line } })
}

/// Returns the start of a text, for recognizing its format. Don't use it as data: `head` can end within a character, so
/// malformed bytes are replaced.
///
/// # Errors
/// Fails if the text contains a NUL.
pub fn preview(head: &[u8]) -> Result<Cow<'_, str>, NotText> {
    Ok(Decoded::new(head)?.text)
}

/// Returns whether a text that begins with `head` is meant to be UTF-8.
#[must_use]
pub fn is_utf8(head: &[u8]) -> bool {
    Encoding::for_bom(head).is_none_or(|(encoding, _)| encoding == UTF_8)
}

/// Removes the byte order mark from the start of UTF-8, for a parser that streams the bytes and validates them itself.
#[must_use]
pub fn without_mark(head: &[u8]) -> &[u8] {
    head.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(head)
}

struct Decoded<'a> {
    text: Cow<'a, str>,
    is_malformed: bool,
}

impl<'a> Decoded<'a> {
    fn new(bytes: &'a [u8]) -> Result<Self, NotText> {
        let (mut text, _, is_malformed) = UTF_8.decode(bytes);
        if let Some(line) = line_of(&text, '\0') {
            return Err(NotText::Nul { line });
        }
        // A tool that converts a file can keep its mark and add another.
        if text.starts_with(BYTE_ORDER_MARK) {
            text = text.trim_start_matches(BYTE_ORDER_MARK).to_owned().into();
        }
        Ok(Self { text, is_malformed })
    }
}

/// Returns the number of the first line that contains `wanted`.
fn line_of(text: &str, wanted: char) -> Option<usize> {
    text.split_once(wanted).map(|(before, _)| before.matches('\n').count() + 1)
}
