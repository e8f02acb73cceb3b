//! The transactions that the engine passes to a backend with the `NATIVE_TXN` capability.

use bytes::Bytes;

use super::{Comparison, Entry, Guard, Key, KeyRange, LeaseId, Op, OpResult, Page, Revision, Scan};

/// A transaction that the store itself evaluates in one atomic step.
///
/// Operations run in order and see the transaction's earlier writes. Branches may contain nested transactions. Each
/// execution may write a key at most once.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NativeTxn {
    /// The conditions.
    pub compares: Vec<NativeCompare>,
    /// The operations to run if all conditions hold.
    pub then: Vec<NativeOp>,
    /// The operations to run if any condition fails.
    pub otherwise: Vec<NativeOp>,
    /// Whether a full store should still run the transaction, if it can make exceptions. See
    /// [`Txn::allow_when_full`](crate::Txn::allow_when_full). Only the outermost transaction's flag counts.
    // The file store makes no exceptions, so its protocol doesn't carry the flag.
    #[serde(skip)]
    pub allow_when_full: bool,
}

/// A condition that must hold for every key in a range.
///
/// If the range contains no keys, it is treated as a key with revision 0, version 0 and no lease, and any comparison of
/// its value is false.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NativeCompare {
    /// The keys to check.
    pub range: KeyRange,
    /// The comparison operator. The stored data is its left operand, and `subject` is its right operand.
    pub comparison: Comparison,
    /// The property to check, and the value to compare it with.
    pub subject: NativeSubject,
}

impl NativeCompare {
    /// Returns whether the condition holds for one entry in the range. Pass `None` if the range contains no keys.
    #[must_use]
    pub fn holds(&self, entry: Option<&Entry>) -> bool {
        let revision = |of: fn(&Entry) -> Revision| entry.map_or(Revision::ZERO, of);
        match &self.subject {
            NativeSubject::Value(value) => entry.is_some_and(|entry| self.comparison.holds(&entry.value, value)),
            NativeSubject::Created(wanted) => self.comparison.holds(&revision(|entry| entry.created), wanted),
            NativeSubject::Modified(wanted) => self.comparison.holds(&revision(|entry| entry.modified), wanted),
            NativeSubject::Version(wanted) => {
                self.comparison.holds(&entry.and_then(|entry| entry.version).unwrap_or_default(), wanted)
            }
            NativeSubject::Lease(wanted) => self.comparison.holds(&entry.and_then(|entry| entry.lease.clone()), wanted),
        }
    }

    /// Returns the equivalent guard, if there is one.
    pub(crate) fn as_guard(&self) -> Option<Guard> {
        let key = self.range.as_single()?.clone();
        match (&self.subject, self.comparison) {
            (NativeSubject::Created(Revision::ZERO), Comparison::Equal) => Some(Guard::Absent(key)),
            (NativeSubject::Modified(revision), Comparison::Equal) if *revision > Revision::ZERO => {
                Some(Guard::Unchanged(key, *revision))
            }
            _ => None,
        }
    }
}

impl From<&Guard> for NativeCompare {
    fn from(guard: &Guard) -> Self {
        let (comparison, subject) = match guard {
            Guard::Absent(_) => (Comparison::Equal, NativeSubject::Created(Revision::ZERO)),
            Guard::Present(_) => (Comparison::NotEqual, NativeSubject::Created(Revision::ZERO)),
            // This guard never holds. `Equal` would be true for an absent key, so use a comparison that is always false.
            Guard::Unchanged(_, Revision::ZERO) => (Comparison::Less, NativeSubject::Modified(Revision::ZERO)),
            Guard::Unchanged(_, revision) => (Comparison::Equal, NativeSubject::Modified(*revision)),
        };
        Self { range: KeyRange::single(guard.key().clone()), comparison, subject }
    }
}

/// The property of a key that a [`NativeCompare`] checks, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NativeSubject {
    /// The value.
    Value(Bytes),
    /// The revision at which the key was created.
    Created(Revision),
    /// The revision of the last write.
    Modified(Revision),
    /// The number of writes since creation.
    Version(u64),
    /// The lease.
    Lease(Option<LeaseId>),
}

/// An operation in a branch of a [`NativeTxn`].
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NativeOp {
    /// Performs a write, with the same behaviour as in a batch.
    Write(Op),
    /// Writes a key while keeping its current value or lease. If the key does not exist, the operation fails with
    /// `NotFound` and nothing is written.
    PutKeeping {
        /// The key.
        key: Key,
        /// The value. `None` keeps the current one.
        value: Option<Bytes>,
        /// Whether to keep or replace the key's lease.
        lease: LeaseChange,
        /// Whether to also return the entry as it was before the write.
        previous: bool,
    },
    /// Reads a key.
    Get {
        /// The key.
        key: Key,
    },
    /// Reads a range and returns it as a single page.
    List {
        /// The range.
        range: KeyRange,
        /// The listing options. The page size is ignored.
        scan: Scan,
    },
    /// Runs a nested transaction.
    Txn(NativeTxn),
}

/// What a [`NativeOp::PutKeeping`] does to the key's lease.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum LeaseChange {
    /// Attaches the key to the given lease. `None` detaches the key from its current lease.
    Set(Option<LeaseId>),
    /// Keeps the lease.
    Keep,
}

/// The result of a native transaction.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NativeReply {
    /// `true` if the `then` branch ran.
    pub succeeded: bool,
    /// The revision at which the writes were committed, or the store's current revision if there were none.
    pub revision: Revision,
    /// One result for each operation of the branch that ran.
    pub results: Vec<NativeResult>,
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NativeResult {
    /// Result of a write.
    Written(OpResult),
    /// Result of reading a key.
    Get(Option<Entry>),
    /// Result of reading a range.
    List(Page),
    /// Result of a nested transaction.
    Txn(NativeReply),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guard_holds_as_its_compare_does() {
        let (key, two) = (Key::from("a"), Revision::new(2));
        let entry = Entry {
            key: key.clone(),
            value: Bytes::new(),
            created: two,
            modified: two,
            version: None,
            lease: None,
            ttl: None,
        };
        for (guard, absent, present) in [
            (Guard::Absent(key.clone()), true, false),
            (Guard::Present(key.clone()), false, true),
            (Guard::Unchanged(key.clone(), two), false, true),
            (Guard::Unchanged(key.clone(), two.next()), false, false),
            (Guard::Unchanged(key.clone(), Revision::ZERO), false, false),
        ] {
            let compare = NativeCompare::from(&guard);
            assert_eq!((compare.holds(None), compare.holds(Some(&entry))), (absent, present), "{guard:?}");
            assert!(compare.as_guard().is_none_or(|same| same == guard), "{guard:?}");
        }
    }
}
