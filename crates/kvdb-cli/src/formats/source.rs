//! Reads a file within the limits of an import, and unpacks gzip.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use indicatif::HumanCount;
use kvdb::internal::text;

use super::{Format, Problem, Sink, detect};
use crate::input;

/// The maximum nesting depth of a document. The TOML parser's own limit is 80.
pub(super) const MAX_DEPTH: usize = 64;

/// The approximate memory overhead of a key, excluding its name and value.
pub(super) const KEY_BYTES: usize = 200;

/// A dump of a million keys with values of 500 bytes has about 800 MB.
const DUMP_MEGABYTES: usize = 1_000;
/// Less than for a dump, because a parsed document is many times as large as its text.
const DOCUMENT_MEGABYTES: usize = 100;
/// The maximum total size of a document's keys and values, as a multiple of the file size limit. The parsers need up to
/// four times as much on top of that.
const EXPANSION: usize = 3;
/// One entry of a dump is limited to the file size limit divided by this number. That fits a 16 MiB value, the
/// largest default of any store, even if every byte needs a six-byte escape.
const ENTRIES_PER_DUMP: usize = 8;
const MEGABYTE: usize = 1_000_000;

/// How much of a file is looked at before the rest is read.
const HEAD_BYTES: u64 = 4096;

/// Smaller files are read in full. For larger files, the format is detected from a prefix of this size.
const LARGE_BYTES: u64 = 4 << 20;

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

    /// Returns the maximum total size of a document's keys and values, counting [`KEY_BYTES`] of overhead per key.
    pub(super) fn content_bytes(self) -> usize {
        self.megabytes.unwrap_or_default().max(DOCUMENT_MEGABYTES).saturating_mul(EXPANSION * MEGABYTE)
    }

    /// Checks the bytes of the keys and values that a document has so far.
    pub(super) fn check_content(self, bytes: usize) -> Result<(), String> {
        let limit = self.content_bytes();
        if bytes > limit { Err(too_large("its keys and values are", limit)) } else { Ok(()) }
    }

    /// Checks a text whose format is known.
    pub(super) fn check(self, format: Format, text: &str) -> Result<(), Problem> {
        let bytes = self.file_bytes(format.is_document());
        if text.len() > bytes {
            return Err(Problem::TooLarge(too_large("it is", bytes)));
        }
        // Each pair in a dump has one of these fields. Count them before allocating any memory for the pairs.
        let count = || text.matches(r#""key""#).count() + text.matches(r#""Key""#).count();
        if !format.is_document() && count() > self.keys() {
            return Err(self.too_many_keys());
        }
        Ok(())
    }

    /// The most keys of a dump.
    pub(super) fn keys(self) -> usize {
        self.megabytes.unwrap_or_default().max(DUMP_MEGABYTES).saturating_mul(MEGABYTE / KEY_BYTES)
    }

    /// Returns the maximum size of one entry in a dump. A parser holds several copies of it in memory.
    fn entry_bytes(self) -> usize {
        self.megabytes.unwrap_or_default().max(DUMP_MEGABYTES).saturating_mul(MEGABYTE / ENTRIES_PER_DUMP)
    }

    fn entry_too_large(self) -> Problem {
        Problem::TooLarge(format!(
            "an entry is larger than the limit of {} MB, which no store accepts by default; if yours does, set --max-size to \
             {ENTRIES_PER_DUMP} times the entry's size",
            HumanCount((self.entry_bytes() / MEGABYTE) as u64)
        ))
    }

    fn too_many_keys(self) -> Problem {
        Problem::TooLarge(format!("it has more than the limit of {} keys; {RAISE}", HumanCount(self.keys() as u64)))
    }
}

const RAISE: &str = "split the file, or raise the limit with --max-size";

pub(super) fn too_large(what: &str, bytes: usize) -> String {
    format!("{what} larger than the limit of {} MB; {RAISE}", HumanCount((bytes / MEGABYTE) as u64))
}

/// An open file, unpacked.
pub(super) struct Input {
    /// What was read so far.
    head: Vec<u8>,
    rest: Box<dyn Read>,
    packed: bool,
    /// The size of the file; 0 if it is not known.
    size: u64,
    limits: Limits,
    /// The maximum number of bytes to read.
    limit: usize,
    is_document: bool,
}

/// Opens a file. Input that can be neither a dump nor a document is rejected immediately, because it may never end.
pub(super) fn open(
    path: &Path,
    format: Option<Format>,
    by_name: Option<Format>,
    limits: Limits,
) -> Result<Input, Problem> {
    let (mut size, mut rest): (u64, Box<dyn Read>) = if path.as_os_str() == "-" {
        (0, Box::new(io::stdin().lock()))
    } else {
        let file = File::open(path).map_err(Problem::Io)?;
        (file.metadata().map_err(Problem::Io)?.len(), Box::new(file))
    };
    let mut head = head_of(&mut rest).map_err(Problem::Io)?;
    let packed = head.starts_with(b"\x1f\x8b");
    if packed {
        (size, rest) = (0, Box::new(MultiGzDecoder::new(Cursor::new(head).chain(rest))));
        head = head_of(&mut rest).map_err(|error| failed(packed, error))?;
    }
    if head.starts_with(b"redb\x1a\n") {
        let unpack = if packed { "unpack it, and " } else { "" };
        return Err(Problem::Invalid(format!(
            "it is a store's file, as `kvdb backup` writes it; {unpack}copy its keys with `kvdb --store redb:FILE snapshot | \
             kvdb import -`"
        )));
    }
    let document = match format {
        Some(format) => format.is_document(),
        None if may_be_dump(&head)? => false,
        None if by_name.is_some() => true,
        None => return Err(detect::unknown().into()),
    };
    let mut input = Input { head, rest, packed, size, limits, limit: 0, is_document: document };
    input.limit_to(limits.file_bytes(document))?;
    Ok(input)
}

impl Input {
    fn limit_to(&mut self, bytes: usize) -> Result<(), Problem> {
        self.limit = bytes;
        if self.size > bytes as u64 { Err(beyond(self.packed, bytes)) } else { Ok(()) }
    }

    /// Applies the size limit for documents, once the start of the file has shown that it is not a dump.
    pub(super) fn expect_document(&mut self) -> Result<(), Problem> {
        self.is_document = true;
        self.limit_to(self.limits.file_bytes(true))
    }

    pub(super) fn is_utf8(&self) -> bool {
        text::is_utf8(&self.head)
    }

    /// Returns the start of a large text, for the detection of its format; `None` for a small file.
    pub(super) fn head_of_large_text(&mut self) -> Result<Option<String>, Problem> {
        if self.limit as u64 <= LARGE_BYTES {
            return Ok(None);
        }
        let read = self.rest.by_ref().take(LARGE_BYTES).read_to_end(&mut self.head);
        if read.map_err(|error| failed(self.packed, error))? as u64 != LARGE_BYTES {
            return Ok(None);
        }
        Ok(Some(text::preview(&self.head)?.into_owned()))
    }

    /// Reads the whole file.
    pub(super) fn bytes(self) -> Result<Vec<u8>, Problem> {
        let Self { head, rest, packed, limits, limit, is_document, .. } = self;
        let longest = if is_document { usize::MAX } else { limits.entry_bytes() };
        let mut from = ShortStrings { from: Cursor::new(head).chain(rest), longest, length: 0, is_escaped: false };
        match input::read_at_most(&mut from, limit) {
            Err(_) if from.length > longest => Err(limits.entry_too_large()),
            read => read.map_err(|error| failed(packed, error))?.ok_or_else(|| beyond(packed, limit)),
        }
    }

    /// Lets `parse` read a large text and pass its pairs to `each`, as long as both are within the limits.
    pub(super) fn stream<T>(
        self,
        each: Sink<'_>,
        parse: impl FnOnce(&mut dyn Read, Sink<'_>) -> Result<T, String>,
    ) -> Result<T, Problem> {
        let Self { head, rest, packed, limits, limit, .. } = self;
        let keys = Cell::new(0);
        let entry_bytes = Cell::new(0);
        let from = text::without_mark(&head).chain(rest);
        let mut from =
            Limited { from, packed, limits, limit, bytes: 0, keys: &keys, entry_bytes: &entry_bytes, problem: None };
        let parsed = parse(&mut from, &mut |item| {
            keys.set(keys.get() + 1);
            entry_bytes.set(0);
            each(item);
        });
        from.problem.map_or_else(|| Ok(parsed?), Err)
    }
}

/// A reader that fails once a limit is exceeded. It records why, because the parser would only report corrupt input.
struct Limited<'a, R> {
    from: R,
    packed: bool,
    limits: Limits,
    limit: usize,
    bytes: usize,
    keys: &'a Cell<usize>,
    /// The bytes that were read since the last complete entry.
    entry_bytes: &'a Cell<usize>,
    problem: Option<Problem>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let problem = match self.from.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Err(error),
            Err(error) => failed(self.packed, error),
            Ok(count) if self.bytes + count > self.limit => beyond(self.packed, self.limit),
            Ok(_) if self.keys.get() > self.limits.keys() => self.limits.too_many_keys(),
            Ok(_) if self.entry_bytes.get() > self.limits.entry_bytes() => self.limits.entry_too_large(),
            Ok(count) => {
                self.bytes += count;
                self.entry_bytes.set(self.entry_bytes.get() + count);
                return Ok(count);
            }
        };
        self.problem.get_or_insert(problem);
        Err(io::ErrorKind::Other.into())
    }
}

/// A reader of JSON that fails within a string that is too long, before a parser has made several copies of it.
struct ShortStrings<R> {
    from: R,
    longest: usize,
    /// The bytes since the last quotation mark that began or ended a string.
    length: usize,
    is_escaped: bool,
}

impl<R: Read> Read for ShortStrings<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.length > self.longest {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        // A read of at most this size lets the next one notice the string in time.
        let most = buffer.len().min(MEGABYTE);
        let count = self.from.read(buffer.split_at_mut(most).0)?;
        for byte in buffer.iter().take(count) {
            self.length = if *byte == b'"' && !self.is_escaped { 0 } else { self.length + 1 };
            // In UTF-16, a NUL lies between a backslash and the character that it escapes.
            self.is_escaped = if *byte == 0 { self.is_escaped } else { *byte == b'\\' && !self.is_escaped };
        }
        Ok(count)
    }
}

fn failed(packed: bool, error: io::Error) -> Problem {
    if packed && error.raw_os_error().is_none() && error.kind() != io::ErrorKind::OutOfMemory {
        return Problem::Invalid(format!("its gzip data is corrupt or truncated: {error}"));
    }
    Problem::Io(error)
}

fn beyond(packed: bool, limit: usize) -> Problem {
    Problem::TooLarge(too_large(if packed { "unpacked, it is" } else { "it is" }, limit))
}

fn head_of(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    reader.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Whether the first character can begin a dump. A short file is left to the full detection.
fn may_be_dump(head: &[u8]) -> Result<bool, Problem> {
    Ok(text::preview(head)?.trim_start().starts_with(['{', '[']) || (head.len() as u64) < HEAD_BYTES)
}
