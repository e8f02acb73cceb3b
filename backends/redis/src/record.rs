//! Entries, lease ids and ranges in the form that the script has.

use std::ops::Bound;

use bytes::{Buf, Bytes};
use kvdb_core::{Entry, Key, KeyRange, LeaseId, Result, Revision};

use crate::error::unexpected;

/// The offsets of the fields of a record.
pub(crate) const CREATED: usize = 0;
pub(crate) const MODIFIED: usize = 8;
pub(crate) const VERSION: usize = 16;
pub(crate) const LEASE: usize = 24;
pub(crate) const VALUE: usize = 32;

/// Reads a record. An empty one is an absent key.
pub(crate) fn entry(key: &Key, mut record: Bytes) -> Result<Option<Entry>> {
    if record.len() < VALUE {
        return if record.is_empty() { Ok(None) } else { Err(unexpected()) };
    }
    Ok(Some(Entry {
        key: key.clone(),
        created: Revision::new(record.get_u64()),
        modified: Revision::new(record.get_u64()),
        version: Some(record.get_u64()),
        lease: Some(record.get_i64()).filter(|id| *id != 0).map(LeaseId::Number),
        ttl: None,
        value: record,
    }))
}

/// Returns the id of a lease, or zero for none. An id that this store cannot have granted becomes one that no lease has.
pub(crate) fn lease(lease: Option<&LeaseId>) -> [u8; 8] {
    lease.map_or(0, |lease| lease.number().filter(|id| *id > 0).map_or(u64::MAX, i64::cast_unsigned)).to_be_bytes()
}

/// Returns the bounds of a range for ZRANGE. They leave out the empty name, which is the permanent member.
pub(crate) fn bounds(range: &KeyRange) -> [Bytes; 2] {
    let bound = |bound: &Bound<Key>, open: &'static str| match bound {
        Bound::Included(key) if !key.is_empty() => [b"[", key.as_bytes()].concat().into(),
        Bound::Included(key) | Bound::Excluded(key) => [b"(", key.as_bytes()].concat().into(),
        Bound::Unbounded => Bytes::from(open),
    };
    [bound(&range.start, "("), bound(&range.end, "+")]
}
