//! Operations of a transaction that read or delete a span of keys (contract 4.10).

use std::collections::BTreeSet;

use super::write::mismatched_reply;
use crate::engine::core::Core;
use crate::engine::deadline::Deadline;
use crate::types::Span;
use crate::{
    Capabilities, Error, ErrorKind, Key, NativeOp, NativeReply, NativeResult, NativeTxn, Op, OpResult, Result, Scan,
};

impl Core {
    pub(super) fn lower_span(&self, span: &Span, deletes: bool) -> Result<NativeOp> {
        if !self.has(Capabilities::NATIVE_TXN) {
            let message = "a transaction on this store takes single keys, no prefix or range: name each key";
            return Err(Error::new(ErrorKind::Unsupported(Capabilities::NATIVE_TXN), message));
        }
        let range = self.target_range(span.target())?;
        Ok(match (range.is_empty(), deletes) {
            (true, _) => return Err(Error::invalid("the range ends before it begins")),
            (false, true) => NativeOp::Write(Op::DeleteRange { range }),
            (false, false) => NativeOp::List { range, scan: Scan::default() },
        })
    }

    /// Replaces each deletion of a range by a nested transaction that deletes only the keys that users see.
    pub(super) async fn spare_hidden_keys(&self, txn: &mut NativeTxn, deadline: &mut Deadline) -> Result<()> {
        for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
            let NativeOp::Write(Op::DeleteRange { range }) = op else { continue };
            let scan = Scan { keys_only: true, ..Scan::default() };
            let list = NativeOp::List { range: range.clone(), scan };
            let list = NativeTxn { then: vec![list], ..NativeTxn::default() };
            let reply = deadline.read(|| self.backend.native_txn(&list)).await?;
            let Some(NativeResult::List(page)) = reply.results.first() else { return Err(mismatched_reply()) };
            let mut parts = vec![range.clone()];
            self.cut_out_hidden(&mut parts, &page.names);
            let then = parts.into_iter().map(|range| NativeOp::Write(Op::DeleteRange { range })).collect();
            *op = NativeOp::Txn(NativeTxn { then, ..NativeTxn::default() });
        }
        Ok(())
    }
}

/// Checks that a branch doesn't write a key inside a span that it deletes.
pub(super) fn check_deleted_spans(branch: &[NativeOp], written: &BTreeSet<Key>) -> Result<()> {
    for op in branch {
        if let NativeOp::Write(Op::DeleteRange { range }) = op
            && written.iter().any(|key| range.contains(key.as_bytes()))
        {
            return Err(Error::invalid(
                "a transaction's branch cannot write a key in a prefix or range that it deletes",
            ));
        }
    }
    Ok(())
}

/// Sums the keys deleted from each part of a span.
pub(super) fn count_deleted(parts: &NativeReply) -> Result<u64> {
    let count = |part: &NativeResult| match part {
        NativeResult::Written(OpResult::Deleted { removed, .. }) => Ok(*removed),
        _ => Err(mismatched_reply()),
    };
    parts.results.iter().map(count).sum()
}
