//! Spills keys that don't fit in memory to a temporary file, and sorts them with an external merge sort.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, UNIX_EPOCH};

use super::{Expiry, Item, Source};
use crate::failure::Failure;
use crate::output::milliseconds;

/// The items in memory are written to the file when they have this many bytes.
const RUN_BYTES: usize = 8 << 20;

/// The approximate memory overhead of an item, excluding its key and value.
const ITEM_BYTES: usize = 128;

const BUFFER_BYTES: usize = 32 << 10;

/// A list of items that can be read several times. If the temporary directory has no room, the rest stays in memory.
#[derive(Debug, Default)]
pub(crate) struct Spool {
    is_sorted: bool,
    /// An anonymous file, so other users cannot open it, and it is removed no matter how the process exits.
    file: Option<File>,
    /// The byte range of each run (a batch of items written together). Each run is sorted if `is_sorted` is set.
    runs: Vec<Range<u64>>,
    /// The items after the last run.
    rest: Vec<Item>,
    rest_bytes: usize,
    has_no_room: bool,
}

impl Spool {
    /// Creates a spool that returns its items stably sorted by key. The default spool keeps the insertion order.
    pub(crate) fn sorted() -> Self {
        Self { is_sorted: true, ..Self::default() }
    }

    pub(crate) fn push(&mut self, item: Item) {
        self.rest_bytes += ITEM_BYTES + item.key.len() + content(&item.source).1.len();
        self.rest.push(item);
        if self.rest_bytes >= RUN_BYTES && !self.has_no_room {
            self.has_no_room = self.write_run().is_err();
        }
    }

    fn sort(&mut self) {
        if self.is_sorted {
            self.rest.sort_by(|one, other| one.key.cmp(&other.key));
        }
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.sort();
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile()?),
        };
        let start = self.runs.last().map_or(0, |run| run.end);
        let mut to = BufWriter::with_capacity(BUFFER_BYTES, &*file);
        let written = self.rest.iter().try_for_each(|item| write_item(item, &mut to)).and_then(|()| to.flush());
        drop(to);
        if written.is_err() {
            // Free the partly written run, because the store may need the disk space.
            file.set_len(start)?;
            return written;
        }
        self.runs.push(start..file.metadata()?.len());
        self.rest.clear();
        self.rest_bytes = 0;
        Ok(())
    }

    /// Returns all items. Stop at the first error.
    pub(crate) fn items(&mut self) -> impl Iterator<Item = Result<Item, Failure>> {
        self.sort();
        let mut runs = Vec::new();
        if let Some(file) = &self.file {
            let parts = self.runs.iter().map(|range| Part { file, range: range.clone() });
            runs.extend(parts.map(|part| Run::File(BufReader::with_capacity(BUFFER_BYTES, part))));
        }
        runs.push(Run::Memory(self.rest.iter()));
        let mut merge = Merge { is_sorted: self.is_sorted, runs, started: 0, next_keys: BinaryHeap::new() };
        let failed = |error| Failure::Io("cannot read a temporary file; set TMPDIR to another disk".to_owned(), error);
        std::iter::from_fn(move || merge.next().map_err(failed).transpose())
    }
}

/// Merges several runs. Holds only the next key of each run, because values can be large.
struct Merge<'a> {
    is_sorted: bool,
    runs: Vec<Run<'a>>,
    /// The number of runs whose first key was read.
    started: usize,
    next_keys: BinaryHeap<Reverse<(String, usize)>>,
}

impl Merge<'_> {
    fn next(&mut self) -> io::Result<Option<Item>> {
        // Without sorting, a run starts when the one before it has ended.
        while self.is_sorted || self.next_keys.is_empty() {
            let Some(run) = self.runs.get_mut(self.started) else { break };
            self.next_keys.extend(run.key()?.map(|key| Reverse((key, self.started))));
            self.started += 1;
        }
        let Some(Reverse((key, number))) = self.next_keys.pop() else { return Ok(None) };
        let run = self.runs.get_mut(number).ok_or(io::ErrorKind::InvalidData)?;
        let item = run.item(key)?;
        if let Some(key) = run.key()? {
            self.next_keys.push(Reverse((key, number)));
        }
        Ok(Some(item))
    }
}

enum Run<'a> {
    File(BufReader<Part<'a>>),
    Memory(std::slice::Iter<'a, Item>),
}

impl Run<'_> {
    /// Reads the key of the next item.
    fn key(&mut self) -> io::Result<Option<String>> {
        match self {
            Self::Memory(items) => Ok(items.as_slice().first().map(|item| item.key.clone())),
            Self::File(from) => {
                if from.fill_buf()?.is_empty() {
                    return Ok(None);
                }
                String::from_utf8(read_bytes(from)?).map(Some).map_err(io::Error::other)
            }
        }
    }

    /// Reads the rest of the item whose key was read.
    fn item(&mut self, key: String) -> io::Result<Item> {
        match self {
            Self::Memory(items) => {
                let item = items.next().ok_or(io::ErrorKind::UnexpectedEof)?;
                Ok(Item { key, source: item.source.clone(), ..*item })
            }
            Self::File(from) => {
                let bytes = read_number(from)?;
                let expiry = match read_number(from)? {
                    NEVER => Expiry::Never,
                    UNKNOWN => Expiry::Unknown,
                    milliseconds => Expiry::At(UNIX_EPOCH + Duration::from_millis(milliseconds)),
                };
                let has_flags = read_number(from)? != 0;
                let flags = has_flags.then_some(read_number(from)?);
                let source = match read_number(from)? {
                    VALUE => Source::Value(read_bytes(from)?.into()),
                    _ => Source::File(OsString::from_vec(read_bytes(from)?).into()),
                };
                Ok(Item { key, bytes, source, expiry, flags })
            }
        }
    }
}

/// The unread range of a run.
struct Part<'a> {
    file: &'a File,
    range: Range<u64>,
}

impl Read for Part<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = usize::try_from(self.range.end - self.range.start).unwrap_or(usize::MAX).min(buffer.len());
        let count = self.file.read_at(buffer.split_at_mut(most).0, self.range.start)?;
        self.range.start += count as u64;
        Ok(count)
    }
}

const VALUE: u64 = 0;
const PATH: u64 = 1;

/// Any other expiry is in milliseconds since 1970.
const NEVER: u64 = u64::MAX;
const UNKNOWN: u64 = u64::MAX - 1;

fn content(source: &Source) -> (u64, &[u8]) {
    match source {
        Source::Value(value) => (VALUE, value),
        Source::File(path) => (PATH, path.as_os_str().as_bytes()),
    }
}

fn write_item(item: &Item, to: &mut impl Write) -> io::Result<()> {
    let (kind, content) = content(&item.source);
    to.write_all(&(item.key.len() as u64).to_le_bytes())?;
    to.write_all(item.key.as_bytes())?;
    let expiry = match item.expiry {
        Expiry::Never => NEVER,
        Expiry::Unknown => UNKNOWN,
        Expiry::At(time) => milliseconds(time.duration_since(UNIX_EPOCH).unwrap_or_default()).min(UNKNOWN - 1),
    };
    for number in
        [item.bytes, expiry, item.flags.is_some().into(), item.flags.unwrap_or_default(), kind, content.len() as u64]
    {
        to.write_all(&number.to_le_bytes())?;
    }
    to.write_all(content)
}

fn read_number(from: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    from.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn read_bytes(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(read_number(from)?).map_err(io::Error::other)?];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_come_back_from_the_file_in_their_order_or_sorted() {
        let source = |number: u64| match number % 2 {
            0 => Source::Value(number.to_string().into()),
            _ => Source::File(number.to_string().into()),
        };
        let expiry = |number: u64| match number % 3 {
            0 => Expiry::At(UNIX_EPOCH + Duration::from_millis(number)),
            rest => Expiry::unknown_if(rest == 1),
        };
        let item = |bytes: u64| Item {
            key: (bytes * 7 % 31).to_string(),
            bytes,
            source: source(bytes),
            expiry: expiry(bytes),
            flags: bytes.checked_sub(50),
        };
        let items = (0..100).map(item);
        for mut spool in [Spool::default(), Spool::sorted()] {
            let mut expected: Vec<Item> = items.clone().collect();
            for item in items.clone() {
                if item.bytes % 23 == 22 {
                    spool.write_run().unwrap();
                }
                spool.push(item);
            }
            if spool.is_sorted {
                expected.sort_by_key(|item| item.key.clone());
            }
            for _ in 0..2 {
                let read: Vec<Item> = spool.items().map(Result::unwrap).collect();
                assert_eq!(format!("{read:?}"), format!("{expected:?}"));
            }
        }
    }
}
