//! The transactions that the engine passes to a backend with the `NATIVE_TXN` capability.

use bytes::Bytes;

use super::{Batch, Comparison, Entry, Guard, Key, KeyRange, LeaseId, Op, OpResult, Outcome, Page, Revision, Scan};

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
    /// Whether each lease that the transaction attaches is a plain TTL that outlasts the store's recovery delay. Waiting for the
    /// delay could not protect such a key, so the transaction is no [claim](Self::is_claim). Only the outermost flag counts.
    // The file store has no recovery delay.
    #[serde(skip)]
    pub skips_recovery_delay: bool,
}

impl NativeTxn {
    /// Returns the `then` branch or, if `succeeded` is false, the `otherwise` branch.
    #[must_use]
    pub fn branch(&self, succeeded: bool) -> &[NativeOp] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// Returns whether either branch has a write, at any depth.
    #[must_use]
    pub fn has_write(&self) -> bool {
        self.then.iter().chain(&self.otherwise).any(|op| match op {
            NativeOp::Write(_) | NativeOp::PutKeeping { .. } => true,
            NativeOp::Get { .. } | NativeOp::List { .. } => false,
            NativeOp::Txn(nested) => nested.has_write(),
        })
    }

    /// Returns whether the transaction can put a key under a lease on the condition that a key is absent. A store in its recovery
    /// delay refuses such a write if it creates the key.
    #[must_use]
    pub fn is_claim(&self) -> bool {
        !self.skips_recovery_delay && self.has_claim(false)
    }

    fn has_claim(&self, is_inside_absence: bool) -> bool {
        [(&self.then, true), (&self.otherwise, false)].into_iter().any(|(branch, succeeds)| {
            let wants_absent = is_inside_absence || self.requires_absence(succeeds);
            branch.iter().any(|op| match op {
                NativeOp::Write(Op::Put { lease, .. }) => wants_absent && lease.is_some(),
                NativeOp::Txn(nested) => nested.has_claim(wants_absent),
                // `PutKeeping` needs a key that exists.
                NativeOp::Write(_) | NativeOp::PutKeeping { .. } | NativeOp::Get { .. } | NativeOp::List { .. } => {
                    false
                }
            })
        })
    }

    /// Returns whether a key's absence selects the `then` branch or, if `succeeds` is false, the `otherwise` branch.
    #[must_use]
    pub fn requires_absence(&self, succeeds: bool) -> bool {
        self.compares.iter().any(|compare| compare.is_on_zero() && compare.holds(None) == succeeds)
    }
}

impl From<&Batch> for NativeTxn {
    fn from(batch: &Batch) -> Self {
        Self {
            compares: batch.guards.iter().map(Into::into).collect(),
            then: batch.ops.iter().cloned().map(NativeOp::Write).collect(),
            ..Self::default()
        }
    }
}

impl NativeReply {
    /// Returns the outcome of the batch that the transaction was made from.
    #[must_use]
    pub fn into_outcome(self) -> Outcome {
        let results = self.results.into_iter().filter_map(|result| match result {
            NativeResult::Written(result) => Some(result),
            _ => None,
        });
        if self.succeeded {
            Outcome::Committed { revision: self.revision, results: results.collect() }
        } else {
            Outcome::Conflict
        }
    }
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
    /// Returns whether the operand is the value that an absent key has.
    #[must_use]
    pub const fn is_on_zero(&self) -> bool {
        use NativeSubject::{Created, Lease, Modified, Version};
        matches!(self.subject, Created(Revision::ZERO) | Modified(Revision::ZERO) | Version(0) | Lease(None))
    }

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
