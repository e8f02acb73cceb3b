//! Reads the text of a file within the limits of an import, and unpacks gzip.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use indicatif::HumanCount;

use super::{Format, Problem, detect};
use crate::input;

/// The most levels of a document. The TOML parser stops at 80.
pub(super) const MAX_DEPTH: usize = 64;

/// About what a key needs in memory, apart from its name and value.
pub(super) const KEY_BYTES: usize = 200;

/// A dump of a million keys with values of 500 bytes has about 800 MB.
const DUMP_MEGABYTES: usize = 1_000;
/// Less than for a dump, because a parsed document is many times as large as its text.
const DOCUMENT_MEGABYTES: usize = 100;
const MEGABYTE: usize = 1_000_000;

/// How much of a file is looked at before the rest is read.
const HEAD_BYTES: u64 = 4096;

/// How much an import reads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    /// The value of `--max-size`.
    pub(crate) megabytes: Option<usize>,
}

impl Limits {
    pub(super) fn file_bytes(self, document: bool) -> usize {
        self.megabytes.unwrap_or(if document { DOCUMENT_MEGABYTES } else { DUMP_MEGABYTES }).saturating_mul(MEGABYTE)
    }

    /// The most bytes of all keys and values, with [`KEY_BYTES`] for each key.
    pub(super) fn content_bytes(self) -> usize {
        self.megabytes.unwrap_or_default().max(DUMP_MEGABYTES).saturating_mul(MEGABYTE)
    }

    /// Checks a text whose format is known.
    pub(super) fn check(self, format: Format, text: &str) -> Result<(), Problem> {
        let (bytes, keys) = (self.file_bytes(format.is_document()), self.content_bytes() / KEY_BYTES);
        if text.len() > bytes {
            return Err(Problem::TooLarge(too_large("it is", bytes)));
        }
        // Each pair of a dump has one of these fields. They are counted before any memory is spent on the pairs.
        let count = || text.matches(r#""key""#).count() + text.matches(r#""Key""#).count();
        if !format.is_document() && count() > keys {
            let keys = HumanCount(keys as u64);
            return Err(Problem::TooLarge(format!("it has more than the limit of {keys} keys; {RAISE}")));
        }
        Ok(())
    }
}

const RAISE: &str = "split the file, or raise the limit with --max-size";

pub(super) fn too_large(what: &str, bytes: usize) -> String {
    format!("{what} larger than the limit of {} MB; {RAISE}", HumanCount((bytes / MEGABYTE) as u64))
}

/// Returns the whole text. Refuses at once what can be neither a dump nor a document, because it may never end.
pub(super) fn text(
    path: &Path,
    format: Option<Format>,
    by_name: Option<Format>,
    limits: Limits,
) -> Result<String, Problem> {
    let (mut size, mut rest): (u64, Box<dyn Read>) = if path.as_os_str() == "-" {
        (0, Box::new(io::stdin().lock()))
    } else {
        let file = File::open(path).map_err(Problem::Io)?;
        (file.metadata().map_err(Problem::Io)?.len(), Box::new(file))
    };
    let mut head = head_of(&mut rest).map_err(Problem::Io)?;
    let packed = head.starts_with(b"\x1f\x8b");
    let failed = |error: io::Error| {
        if packed && error.raw_os_error().is_none() && error.kind() != io::ErrorKind::OutOfMemory {
            return Problem::Invalid(format!("its gzip data is damaged or cut short: {error}"));
        }
        Problem::Io(error)
    };
    if packed {
        (size, rest) = (0, Box::new(MultiGzDecoder::new(Cursor::new(head).chain(rest))));
        head = head_of(&mut rest).map_err(failed)?;
    }
    let document = match format {
        Some(format) => format.is_document(),
        None if may_be_dump(&head) => false,
        None if by_name.is_some() => true,
        None => return Err(detect::unknown().into()),
    };
    let limit = limits.file_bytes(document);
    let beyond = || Problem::TooLarge(too_large(if packed { "unpacked, it is" } else { "it is" }, limit));
    if size > limit as u64 {
        return Err(beyond());
    }
    let bytes = input::read_at_most(Cursor::new(head).chain(rest), limit).map_err(failed)?.ok_or_else(beyond)?;
    Ok(input::text(bytes)?)
}

fn head_of(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    reader.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Whether the first character, in UTF-8 or UTF-16, can begin a dump. A short file is left to the full detection.
fn may_be_dump(head: &[u8]) -> bool {
    const MARKS: &[u8] = b"\0\xef\xbb\xbf\xfe\xff";
    let first = head.iter().find(|byte| !byte.is_ascii_whitespace() && !MARKS.contains(byte));
    matches!(first, Some(b'{' | b'[')) || (head.len() as u64) < HEAD_BYTES
}
