//! The format of the file: three tables.
//!
//! * `meta`: numbers by name.
//! * `log`: one row for each change, by revision and position in it. Compaction deletes the rows of overwritten
//!   versions and of deletions. The remaining rows, in order, are the store.
//! * `leases`: the granted TTL and the deadline on the wall clock by lease, both in milliseconds.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb_core::backend::{Bytes, Revision};
use kvdb_mvcc::{LeaseNumber, Meta, Payload, Row};
use redb::TableDefinition;

use crate::error::Failure;

/// The format version. Increment it for any change that an older release cannot read, including changes to the journal.
pub(crate) const FORMAT: u128 = 1;

pub(crate) const META: TableDefinition<'static, &str, u128> = TableDefinition::new("meta");
pub(crate) const LOG: TableDefinition<'static, (u64, u32), &[u8]> = TableDefinition::new("log");
pub(crate) const LEASES: TableDefinition<'static, i64, (u64, u64)> = TableDefinition::new("leases");

/// In `meta`: the version of the format.
pub(crate) const META_FORMAT: &str = "format";
/// In `meta`: a random number that identifies the store.
pub(crate) const META_STORE: &str = "store";
/// In `meta`: how many times the store has been opened.
pub(crate) const META_EPOCH: &str = "epoch";
/// In `meta`: the compacted revision.
pub(crate) const META_COMPACTED: &str = "compacted";
/// In `meta`: the store's revision at the last compaction, which may have deleted that revision's row.
pub(crate) const META_REVISION: &str = "revision";
/// In `meta`, if a handle has set them: the limits of the history. The age is in milliseconds, and 0 means no limit.
pub(crate) const META_HISTORY_REVISIONS: &str = "history_revisions";
pub(crate) const META_HISTORY_BYTES: &str = "history_bytes";
pub(crate) const META_HISTORY_AGE: &str = "history_age";

/// The length of a value in the log, which is all that the index keeps of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored(u32);

impl Stored {
    pub(crate) fn of_len(len: usize) -> Self {
        // Larger values are refused.
        Self(u32::try_from(len).unwrap_or(u32::MAX))
    }
}

impl Payload for Stored {
    fn of(value: Bytes) -> Self {
        Self::of_len(value.len())
    }

    fn size(&self) -> usize {
        self.0 as usize
    }
}

const PUT: u8 = 1;
const DELETE: u8 = 2;
const EXPIRE: u8 = 3;

/// Bytes before the key: kind, created, version, lease, length of the key.
const HEAD: usize = 1 + 8 + 8 + 8 + 4;

/// Writes a row's bytes into `buffer`, which is cleared first. Numbers are little-endian.
pub(crate) fn encode(row: &Row, buffer: &mut Vec<u8>) {
    buffer.clear();
    let value = row.value.as_deref();
    buffer.push(match value {
        Some(_) => PUT,
        None if row.meta.expired => EXPIRE,
        None => DELETE,
    });
    buffer.extend_from_slice(&row.meta.created.get().to_le_bytes());
    buffer.extend_from_slice(&row.meta.version.to_le_bytes());
    buffer.extend_from_slice(&row.meta.lease.map_or(0, LeaseNumber::get).to_le_bytes());
    // Keys are limited to 64 KiB.
    buffer.extend_from_slice(&u32::try_from(row.key.len()).unwrap_or(u32::MAX).to_le_bytes());
    buffer.extend_from_slice(row.key.as_bytes());
    buffer.extend_from_slice(value.unwrap_or_default());
}

pub(crate) struct Decoded<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) meta: Meta,
    pub(crate) value: Option<&'a [u8]>,
}

pub(crate) fn decode(at: (u64, u32), bytes: &[u8]) -> Result<Decoded<'_>, Failure> {
    read(at, bytes).ok_or_else(|| {
        Failure::corrupt(format!(
            "row {}.{} of the log is corrupt: restore the file from a copy, or move it away to start with an empty store",
            at.0, at.1
        ))
    })
}

fn read((revision, sub): (u64, u32), bytes: &[u8]) -> Option<Decoded<'_>> {
    let (head, rest) = bytes.split_first_chunk::<HEAD>()?;
    let (kind, head) = head.split_first()?;
    let (created, head) = head.split_first_chunk::<8>()?;
    let (version, head) = head.split_first_chunk::<8>()?;
    let (lease, head) = head.split_first_chunk::<8>()?;
    let (key_len, _) = head.split_first_chunk::<4>()?;
    let (key, value) = rest.split_at_checked(usize::try_from(u32::from_le_bytes(*key_len)).ok()?)?;
    let value = match *kind {
        PUT => Some(value),
        DELETE | EXPIRE if value.is_empty() => None,
        _ => return None,
    };
    let meta = Meta {
        modified: Revision::new(revision),
        sub,
        created: Revision::new(u64::from_le_bytes(*created)),
        version: u64::from_le_bytes(*version),
        lease: LeaseNumber::new(i64::from_le_bytes(*lease)),
        expired: *kind == EXPIRE,
    };
    Some(Decoded { key, meta, value })
}

/// Copies the value out of a row.
pub(crate) fn value_of(at: (u64, u32), bytes: &[u8]) -> Result<Bytes, Failure> {
    Ok(Bytes::copy_from_slice(decode(at, bytes)?.value.unwrap_or_default()))
}

/// Converts a duration to milliseconds, rounding up so that no lease expires early.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(crate) fn since_epoch(wall: SystemTime) -> Duration {
    wall.duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use kvdb_core::backend::Key;

    use super::*;

    fn row(value: Option<&'static [u8]>, expired: bool) -> Row {
        let meta = Meta {
            modified: Revision::new(7),
            sub: 3,
            created: Revision::new(5),
            version: 2,
            lease: LeaseNumber::new(99),
            expired,
        };
        Row::new(Key::from("a/ключ"), meta, value.map(Bytes::from_static))
    }

    #[test]
    fn a_row_reads_back_as_it_was_written() {
        let mut buffer = vec![1, 2, 3];
        for row in [row(Some(b"value"), false), row(Some(b""), false), row(None, false), row(None, true)] {
            encode(&row, &mut buffer);
            let read = decode((7, 3), &buffer).ok().unwrap();
            assert_eq!((read.key, read.meta, read.value), (row.key.as_bytes(), row.meta, row.value.as_deref()));
        }
    }

    #[test]
    fn a_damaged_row_is_refused_and_named() {
        let mut buffer = Vec::new();
        encode(&row(Some(b""), false), &mut buffer);
        for cut in 0..buffer.len() {
            let failure = decode((7, 3), &buffer[..cut]).err().unwrap();
            assert!(failure.error().to_string().contains("row 7.3"), "{}", failure.error());
        }
        buffer[0] = 9;
        assert!(decode((7, 3), &buffer).is_err());
        buffer[0] = DELETE;
        buffer.push(0);
        assert!(decode((7, 3), &buffer).is_err(), "a deletion has no value");
    }
}
