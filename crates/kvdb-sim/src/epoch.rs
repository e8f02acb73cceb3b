//! The recovery delay of a store that can lose writes (contract 8.18).

use std::time::Duration;

use kvdb_core::backend::{NativeOp, NativeSubject, NativeTxn, Op, Revision};

/// The time since the first start, the last restart or the last loss of writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Epoch {
    pub(crate) number: u64,
    pub(crate) began: Duration,
    /// The recovery delay of the first handle.
    pub(crate) recorded: Duration,
}

impl Epoch {
    /// Returns when the recovery delay ends for a handle that sets it to `delay`. The server adds a 1/16 margin.
    pub(crate) fn end_of_delay(&self, delay: Duration) -> Duration {
        let delay = delay.max(self.recorded);
        self.began + delay + delay / 16
    }
}

/// Returns whether a transaction puts a leased key in a branch that runs when a key is absent.
pub(crate) fn asks_for_absence(txn: &NativeTxn) -> bool {
    use NativeSubject::{Created, Lease, Modified, Version};
    let is_leased = |op: &NativeOp| matches!(op, NativeOp::Write(Op::Put { lease: Some(_), .. }) | NativeOp::Txn(_));
    txn.compares.iter().any(|compare| {
        let branch = if compare.holds(None) { &txn.then } else { &txn.otherwise };
        matches!(compare.subject, Created(Revision::ZERO) | Modified(Revision::ZERO) | Version(0) | Lease(None))
            && branch.iter().any(is_leased)
    }) || txn
        .then
        .iter()
        .chain(&txn.otherwise)
        .any(|op| matches!(op, NativeOp::Txn(nested) if asks_for_absence(nested)))
}
