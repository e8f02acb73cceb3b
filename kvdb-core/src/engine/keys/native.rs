//! Sends a conditional write as a native transaction when no single guard can express its conditions. This takes one
//! round trip, even if the write is rejected.

use super::condition::check;
use super::write::{Applied, Attempt, KeyWrite, WriteRequest, fence_holds, mismatched_reply};
use crate::engine::core::Core;
use crate::{
    Capabilities, Comparison, Error, Fence, Guard, Key, KeyRange, NativeCompare, NativeOp, NativeReply, NativeResult,
    NativeSubject, NativeTxn, Precondition, Result, Revision,
};

impl Core {
    /// Builds a transaction that writes if the conditions and fences hold, and otherwise reads the keys needed for the
    /// error. Returns `None` if the store has no native transactions or this one would be too large.
    pub(super) fn native_attempt(&self, write: &KeyWrite<'_>) -> Option<Attempt> {
        self.require(Capabilities::NATIVE_TXN).ok()?;
        let mut compares = compares_of(write.key, &write.when);
        let mut otherwise = vec![NativeOp::Get { key: write.key.clone() }];
        for guard in Fence::guards(write.fence) {
            compares.push(NativeCompare::from(&guard));
            otherwise.push(NativeOp::Get { key: guard.key().clone() });
        }
        let cancel = self.cancel_key(write);
        compares.extend(cancel.iter().map(|cancel| NativeCompare::from(&Guard::Absent(cancel.clone()))));
        let limits = self.backend.limits();
        let bytes = write.key.len() + write.value_len() + compares.iter().map(compare_bytes).sum::<usize>();
        let fits = bytes <= limits.batch_bytes && compares.len() + otherwise.len() <= limits.batch_ops;
        fits.then(|| {
            let then = vec![NativeOp::Write(write.op.clone())];
            let skips_recovery_delay = write.skips_recovery_delay;
            let request = WriteRequest::Txn(NativeTxn {
                compares,
                then,
                otherwise,
                skips_recovery_delay,
                ..NativeTxn::default()
            });
            Attempt { request, guard: None, cancel, read: None }
        })
    }
}

impl KeyWrite<'_> {
    /// The result of the write, or the error that names the condition that does not hold.
    pub(super) fn native_result(&self, reply: NativeReply) -> Result<Applied> {
        let mut results = reply.results.into_iter();
        match results.next() {
            Some(NativeResult::Written(result)) if reply.succeeded => Ok((reply.revision, result)),
            Some(NativeResult::Get(entry)) if !reply.succeeded => {
                check(&self.when, entry.as_ref())?;
                Err(lost_fence(self.fence, results))
            }
            _ => Err(mismatched_reply()),
        }
    }
}

/// Returns the error of the first fence that does not hold. `reads` has the entry of each fence's key, in order.
pub(super) fn lost_fence(fences: Option<&Fence>, reads: impl IntoIterator<Item = NativeResult>) -> Error {
    for (fence, read) in Fence::each(fences).zip(reads) {
        if let NativeResult::Get(entry) = read
            && let Err(lost) = fence_holds(fence, entry.as_ref())
        {
            return lost;
        }
    }
    mismatched_reply()
}

fn compares_of(key: &Key, when: &Precondition) -> Vec<NativeCompare> {
    let mut compares = Vec::new();
    if let Some(value) = &when.value {
        compares.push(equal(key, NativeSubject::Value(value.clone())));
    }
    if let Some(created) = when.created {
        // An absent key compares equal to revision 0, but no key is created at 0. Use a comparison that is always false.
        let comparison = if created == Revision::ZERO { Comparison::Less } else { Comparison::Equal };
        compares.push(NativeCompare { comparison, ..equal(key, NativeSubject::Created(created)) });
    }
    if let Some(modified) = when.modified {
        compares.push(equal(key, NativeSubject::Modified(modified)));
    }
    compares
}

pub(super) fn equal(key: &Key, subject: NativeSubject) -> NativeCompare {
    NativeCompare { range: KeyRange::single(key.clone()), comparison: Comparison::Equal, subject }
}

/// The bytes of the key and the value in a compare.
pub(crate) fn compare_bytes(compare: &NativeCompare) -> usize {
    let value = match &compare.subject {
        NativeSubject::Value(value) => value.len(),
        _ => 0,
    };
    compare.range.as_single().map_or(0, Key::len) + value
}
