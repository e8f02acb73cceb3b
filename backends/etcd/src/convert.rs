//! Converts between etcd's messages and the contract's types. Keys and values are moved out of a reply, not copied.

use etcd_client::proto::{PbKeyValue, PbResponseHeader};
use kvdb_core::{Entry, Error, ErrorKind, Key, LeaseId, Result, Revision};

pub(crate) fn revision(number: i64) -> Revision {
    Revision::new(u64::try_from(number).unwrap_or_default())
}

/// Converts a revision to etcd's `i64`. Saturates at `i64::MAX`, which is still above every revision in the store.
pub(crate) fn number(revision: Revision) -> i64 {
    i64::try_from(revision.get()).unwrap_or(i64::MAX)
}

/// Returns the revision of the store at the time of a reply.
pub(crate) fn shown(header: Option<&PbResponseHeader>) -> Result<Revision> {
    header.map(|header| revision(header.revision)).ok_or_else(mismatched)
}

pub(crate) fn entry(kv: PbKeyValue) -> Entry {
    Entry {
        key: Key::new(kv.key),
        value: kv.value.into(),
        created: revision(kv.create_revision),
        modified: revision(kv.mod_revision),
        version: u64::try_from(kv.version).ok(),
        lease: (kv.lease != 0).then_some(LeaseId::Number(kv.lease)),
        ttl: None,
    }
}

/// Returns etcd's id for a lease, or `None` if the id is not valid for etcd, where 0 means "no lease".
pub(crate) fn lease_number(lease: &LeaseId) -> Option<i64> {
    lease.number().filter(|number| *number != 0)
}

/// Returns the lease id to send with a put, or 0 if the put has no lease.
///
/// # Errors
/// Returns `LeaseNotFound` if the id is not valid for etcd.
pub(crate) fn lease_of_put(lease: Option<&LeaseId>) -> Result<i64> {
    lease.map_or(Ok(0), |lease| lease_number(lease).ok_or_else(|| no_lease(lease)))
}

pub(crate) fn no_lease(lease: &LeaseId) -> Error {
    Error::new(ErrorKind::LeaseNotFound, format!("lease {lease} has expired or never existed; grant a new one"))
}

pub(crate) fn mismatched() -> Error {
    Error::new(ErrorKind::Internal, "etcd's reply does not fit the request")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_out_of_range_become_the_nearest_valid_number() {
        assert_eq!(number(Revision::MAX), i64::MAX);
        assert_eq!(revision(-1), Revision::ZERO);
        assert_eq!(revision(number(Revision::new(7))), Revision::new(7));
    }

    #[test]
    fn ids_that_etcd_never_gives_are_no_leases() {
        assert_eq!(lease_of_put(None).unwrap(), 0);
        assert_eq!(lease_of_put(Some(&LeaseId::Number(7))).unwrap(), 7);
        for id in [LeaseId::Number(0), LeaseId::Text("x".into())] {
            assert_eq!(*lease_of_put(Some(&id)).unwrap_err().kind(), ErrorKind::LeaseNotFound);
        }
    }
}
