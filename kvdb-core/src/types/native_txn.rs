//! Transactions as a backend with NATIVE_TXN evaluates them.

use bytes::Bytes;

use super::{Comparison, Entry, Guard, Key, KeyRange, LeaseId, Op, OpResult, Page, Revision, Scan};

/// A transaction that the store evaluates itself, in one step. Branches may contain transactions. Operations run in order
/// and see earlier writes. One run writes each key at most once.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NativeTxn {
    /// The conditions.
    pub compares: Vec<NativeCompare>,
    /// The operations if all conditions hold.
    pub then: Vec<NativeOp>,
    /// The operations if a condition does not hold.
    pub otherwise: Vec<NativeOp>,
}

/// A condition on every key of a range. An empty range compares like a key with revision and version 0 and without a
/// lease; a condition on its value does not hold.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NativeCompare {
    /// The keys.
    pub range: KeyRange,
    /// How the found data is compared with that of the subject.
    pub comparison: Comparison,
    /// The data to compare.
    pub subject: NativeSubject,
}

impl NativeCompare {
    /// Whether the condition holds for one key of the range. `None`: the range has no keys.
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

    /// Returns the guard that is equivalent, if there is one.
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
            // It never holds. An absent key would compare equal.
            Guard::Unchanged(_, Revision::ZERO) => (Comparison::Less, NativeSubject::Modified(Revision::ZERO)),
            Guard::Unchanged(_, revision) => (Comparison::Equal, NativeSubject::Modified(*revision)),
        };
        Self { range: KeyRange::single(guard.key().clone()), comparison, subject }
    }
}

/// The data that a condition compares, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NativeSubject {
    /// The value.
    Value(Bytes),
    /// The created revision.
    Created(Revision),
    /// The revision of the last write.
    Modified(Revision),
    /// The number of writes since creation.
    Version(u64),
    /// The lease.
    Lease(Option<LeaseId>),
}

/// One operation of a branch.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NativeOp {
    /// Writes as a batch does.
    Write(Op),
    /// Writes a key and keeps its value or its lease. If the key does not exist, the result is `NotFound` and nothing is
    /// written.
    PutKeeping {
        /// The key.
        key: Key,
        /// The value. `None` keeps the current one.
        value: Option<Bytes>,
        /// The change of the lease.
        lease: LeaseChange,
        /// Returns the entry before the write, too.
        previous: bool,
    },
    /// Reads a key.
    Get {
        /// The key.
        key: Key,
    },
    /// Reads a range, in one page.
    List {
        /// The range.
        range: KeyRange,
        /// How to list. Pages do not apply.
        scan: Scan,
    },
    /// Runs a nested transaction.
    Txn(NativeTxn),
}

/// What a [`NativeOp::PutKeeping`] does to the key's lease.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum LeaseChange {
    /// Attaches the key to this lease, or to none.
    Set(Option<LeaseId>),
    /// Keeps the lease.
    Keep,
}

/// The result of a native transaction.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NativeReply {
    /// `true` if the branch `then` ran.
    pub succeeded: bool,
    /// The revision of the writes. Without writes, the current revision of the store.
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
