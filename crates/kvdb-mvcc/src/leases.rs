//! Leases: their TTLs, deadlines and keys.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroI64;
use std::time::Duration;

use kvdb_core::backend::{Error, ErrorKind, Key, LeaseId, Result};

/// A lease's numeric id, which is positive.
pub type LeaseNumber = NonZeroI64;

/// The shortest TTL, and its granularity.
pub(crate) const TTL_MIN: Duration = Duration::from_millis(1);

/// The longest TTL: about 136 years.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// How long after its TTL a key may still be visible: a sleeping thread wakes up late on a busy machine.
pub(crate) const TTL_SLACK: Duration = Duration::from_millis(500);

/// Returns a lease id's number, or `LeaseNotFound` if the id is not a nonzero number.
pub(crate) fn lease_number(id: &LeaseId) -> Result<LeaseNumber> {
    id.number().and_then(NonZeroI64::new).ok_or_else(|| not_found(id))
}

pub(crate) fn not_found(id: &LeaseId) -> Error {
    Error::new(ErrorKind::LeaseNotFound, format!("lease {id} was revoked, has expired or never existed"))
}

/// Rounds a TTL up to whole milliseconds. Returns `TtlNotSupported` unless it is between [`TTL_MIN`] and [`TTL_MAX`].
pub(crate) fn checked_ttl(ttl: Duration) -> Result<Duration> {
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        return Err(Error::new(
            ErrorKind::TtlNotSupported { min: TTL_MIN, max: Some(TTL_MAX) },
            format!("a TTL is from 1 ms to {} s", TTL_MAX.as_secs()),
        ));
    }
    let part = ttl.subsec_nanos() % 1_000_000;
    Ok(if part == 0 { ttl } else { ttl.saturating_add(Duration::from_nanos(u64::from(1_000_000 - part))) })
}

#[derive(Debug)]
struct Lease {
    ttl: Duration,
    deadline: Duration,
    keys: BTreeSet<Key>,
}

/// The leases of a store. Deadlines are on the monotonic clock.
#[derive(Debug, Default)]
pub struct Leases {
    table: HashMap<LeaseNumber, Lease>,
    deadlines: BTreeSet<(Duration, LeaseNumber)>,
}

impl Leases {
    /// The granted TTL and the deadline.
    #[must_use]
    pub fn get(&self, id: LeaseNumber) -> Option<(Duration, Duration)> {
        self.table.get(&id).map(|lease| (lease.ttl, lease.deadline))
    }

    /// The attached keys, sorted.
    pub fn keys(&self, id: LeaseNumber) -> impl Iterator<Item = &Key> {
        self.table.get(&id).into_iter().flat_map(|lease| lease.keys.iter())
    }

    /// All leases: id, granted TTL, deadline.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseNumber, Duration, Duration)> {
        self.table.iter().map(|(id, lease)| (*id, lease.ttl, lease.deadline))
    }

    /// The next deadline.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// The expired leases, the oldest deadline first.
    pub(crate) fn expired(&self, now: Duration) -> impl Iterator<Item = LeaseNumber> {
        self.deadlines.iter().take_while(move |(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }

    /// Adds a lease, or changes its TTL and deadline.
    pub fn set(&mut self, id: LeaseNumber, ttl: Duration, deadline: Duration) {
        let lease = self.table.entry(id).or_insert_with(|| Lease { ttl, deadline, keys: BTreeSet::new() });
        self.deadlines.remove(&(lease.deadline, id));
        lease.ttl = ttl;
        lease.deadline = deadline;
        self.deadlines.insert((deadline, id));
    }

    pub(crate) fn remove(&mut self, id: LeaseNumber) {
        if let Some(lease) = self.table.remove(&id) {
            self.deadlines.remove(&(lease.deadline, id));
        }
    }

    pub(crate) fn attach(&mut self, id: LeaseNumber, key: Key) {
        if let Some(lease) = self.table.get_mut(&id) {
            lease.keys.insert(key);
        }
    }

    pub(crate) fn detach(&mut self, id: LeaseNumber, key: &Key) {
        if let Some(lease) = self.table.get_mut(&id) {
            lease.keys.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_rounded_up_and_refused_out_of_bounds() {
        assert_eq!(checked_ttl(Duration::from_micros(1500)).unwrap(), Duration::from_millis(2));
        assert_eq!(checked_ttl(TTL_MAX).unwrap(), TTL_MAX);
        for wrong in [Duration::ZERO, Duration::from_micros(999), TTL_MAX + Duration::from_nanos(1), Duration::MAX] {
            let error = checked_ttl(wrong).unwrap_err();
            assert_eq!(*error.kind(), ErrorKind::TtlNotSupported { min: TTL_MIN, max: Some(TTL_MAX) });
        }
    }

    #[test]
    fn a_renewed_lease_is_due_at_its_new_deadline_only() {
        let mut leases = Leases::default();
        let id = LeaseNumber::new(7).unwrap();
        let second = Duration::from_secs(1);
        leases.set(id, second, second);
        leases.set(id, second, 3 * second);
        assert_eq!(leases.next_deadline(), Some(3 * second));
        assert_eq!(leases.expired(2 * second).count(), 0);
        assert_eq!(leases.expired(3 * second).collect::<Vec<_>>(), [id]);
        leases.remove(id);
        assert_eq!(leases.next_deadline(), None);
    }
}
