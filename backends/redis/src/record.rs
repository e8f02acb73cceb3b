//! The script's encodings of entries, lease ids and ranges. A *record* is a stored entry without its key.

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

/// Decodes a record. An empty record means that the key is absent.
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

/// Encodes a lease id, or zero for no lease. An id that this store cannot have granted maps to an id that no lease has.
pub(crate) fn lease(lease: Option<&LeaseId>) -> [u8; 8] {
    lease.map_or(0, |lease| lease.number().filter(|id| *id > 0).map_or(u64::MAX, i64::cast_unsigned)).to_be_bytes()
}

/// Returns a range's bounds for ZRANGE. They exclude the empty name, a placeholder that keeps Redis from deleting the set.
pub(crate) fn bounds(range: &KeyRange) -> [Bytes; 2] {
    let bound = |bound: &Bound<Key>, open: &'static str| match bound {
        Bound::Included(key) if !key.is_empty() => [b"[", key.as_bytes()].concat().into(),
        Bound::Included(key) | Bound::Excluded(key) => [b"(", key.as_bytes()].concat().into(),
        Bound::Unbounded => Bytes::from(open),
    };
    [bound(&range.start, "("), bound(&range.end, "+")]
}
