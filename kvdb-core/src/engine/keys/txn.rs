//! Runs atomic if/then/else transactions (contract 4.1), natively if the store supports them and by emulation otherwise.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::native::{compare_bytes, equal, lost_fence};
use super::read::action_of;
use super::txn_spans::{check_deleted_spans, count_deleted};
use super::write::mismatched_reply;
use crate::engine::core::{Core, check_size};
use crate::engine::deadline::Deadline;
use crate::types::Note;
use crate::{
    CallOptions, Capabilities, Compare, Comparison, Error, ErrorKind, Fence, Key, KeyRange, KvAction, LeaseId,
    NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn, Op, OpResult, Result, Revision, Txn,
    TxnOp, TxnReply, TxnResult,
};

impl Core {
    /// Runs a transaction without TTLs. One with TTLs goes through [`crate::engine::lease::Leases::txn`], which grants its
    /// leases.
    pub(crate) async fn txn(&self, txn: Txn, options: CallOptions) -> Result<TxnReply> {
        self.txn_with_leases(txn, &HashMap::new(), &mut self.deadline(options.timeout)).await
    }

    /// Runs a transaction. `leases` has the lease for each TTL.
    pub(crate) async fn txn_with_leases(
        &self,
        mut txn: Txn,
        leases: &HashMap<Duration, LeaseId>,
        deadline: &mut Deadline,
    ) -> Result<TxnReply> {
        if let Some(inbox) = self.backend.extras().inbox.filter(|_| !txn.inbox_rows.is_empty()) {
            let rows = std::mem::take(&mut txn.inbox_rows);
            let txn = self.lower_txn(txn, leases)?;
            let reply = deadline.write(|| self.outages.call(inbox.commit(&txn, &rows))).await?;
            return self.reply(&txn, reply.ok_or_else(|| Error::new(ErrorKind::Modified, "a row has left the inbox"))?);
        }
        let fence = txn.fence.take();
        let flags = txn.flags.iter().map(|(key, flags)| Ok((self.domain.key(key)?, *flags))).collect::<Result<_>>()?;
        self.run_txn(self.lower_txn(txn, leases)?, fence.as_ref(), &flags, deadline).await
    }

    /// Checks a transaction and makes its keys absolute. `leases` has the lease for each TTL.
    pub(crate) fn lower_txn(&self, txn: Txn, leases: &HashMap<Duration, LeaseId>) -> Result<NativeTxn> {
        let mut compares = Vec::with_capacity(txn.when.len());
        for compare in txn.when {
            match compare {
                Compare::UnwrittenSince(directory, revision) => {
                    compares.extend(self.unwritten_since(&directory, revision)?);
                }
                Compare::Held(fences) => compares.extend(are_held(&fences)),
                compare => compares.push(self.lower_compare(compare)?),
            }
        }
        let may_have_lease = |op: &TxnOp| matches!(op, TxnOp::Put { lease: Some(_), .. } | TxnOp::Nested { .. });
        let skips_recovery_delay = leases.keys().min().is_some_and(|shortest| self.outlasts_recovery_delay(*shortest))
            && !txn.then.iter().chain(&txn.otherwise).any(may_have_lease);
        let then = self.lower_branch(txn.then, txn.note, leases, &compares)?;
        let otherwise = self.lower_branch(txn.otherwise, None, leases, &compares)?;
        Ok(NativeTxn { compares, then, otherwise, allow_when_full: txn.allow_when_full, skips_recovery_delay })
    }

    fn lower_nested(&self, nested: Txn, leases: &HashMap<Duration, LeaseId>) -> Result<NativeOp> {
        self.require(Capabilities::NATIVE_TXN)?;
        let mut nested = self.lower_txn(nested, leases)?;
        for op in &mut nested.then {
            if let NativeOp::Write(Op::Delete { previous, .. }) = op {
                *previous = false;
            }
        }
        Ok(NativeOp::Txn(nested))
    }

    fn unwritten_since(&self, directory: &str, revision: Revision) -> Result<[NativeCompare; 2]> {
        self.require(Capabilities::NATIVE_TXN)?;
        let ranges = self.domain.visible(directory).map_err(|error| error.with_key(directory))?;
        let subject = NativeSubject::Modified(revision.next());
        Ok(ranges.map(|range| NativeCompare { range, comparison: Comparison::Less, subject: subject.clone() }))
    }

    fn lower_compare(&self, compare: Compare) -> Result<NativeCompare> {
        let (key, comparison, subject) = match compare {
            Compare::Exists(key, true) => (key, Comparison::NotEqual, NativeSubject::Created(Revision::ZERO)),
            Compare::Exists(key, false) => (key, Comparison::Equal, NativeSubject::Created(Revision::ZERO)),
            Compare::Value(key, comparison, value) => (key, comparison, NativeSubject::Value(value)),
            Compare::Created(key, comparison, revision) => (key, comparison, NativeSubject::Created(revision)),
            Compare::Modified(key, comparison, revision) => (key, comparison, NativeSubject::Modified(revision)),
            Compare::Version(key, comparison, version) => {
                self.require(Capabilities::KEY_VERSION)?;
                (key, comparison, NativeSubject::Version(version))
            }
            Compare::Lease(key, comparison @ (Comparison::Equal | Comparison::NotEqual), lease) => {
                (key, comparison, NativeSubject::Lease(lease))
            }
            Compare::Lease(key, ..) => {
                return Err(Error::invalid("leases have no order; compare them by `=` or `!=`").with_key(key));
            }
            // Each of these can be several conditions.
            Compare::Held(_) | Compare::UnwrittenSince(..) => return Err(mismatched_reply()),
        };
        let absolute = self.domain.key(&key).map_err(|error| error.with_key(key))?;
        self.check_key_size(&absolute)?;
        Ok(NativeCompare { range: KeyRange::single(absolute), comparison, subject })
    }

    fn lower_branch(
        &self,
        branch: Vec<TxnOp>,
        note: Option<Note>,
        leases: &HashMap<Duration, LeaseId>,
        compares: &[NativeCompare],
    ) -> Result<Vec<NativeOp>> {
        let limits = self.backend.limits();
        let mut written = BTreeSet::new();
        let mut attached: BTreeSet<LeaseId> = BTreeSet::new();
        let mut bytes: usize = compares.iter().map(compare_bytes).sum();
        let mut lowered = Vec::with_capacity(branch.len());
        for op in branch {
            if let TxnOp::Nested { txn: nested } = op {
                lowered.push(self.lower_nested(*nested, leases)?);
                continue;
            }
            let name = op.key().to_owned();
            if let TxnOp::List(span) | TxnOp::DeleteAll(span) = &op {
                lowered.push(self.lower_span(span, op.writes()).map_err(|error| error.with_key(name))?);
                continue;
            }
            let key = self.domain.key(&name).map_err(|error| error.with_key(&name))?;
            self.check_key_size(&key).map_err(|error| error.with_key(&name))?;
            bytes += key.len();
            if op.writes() && !written.insert(key.clone()) {
                return Err(Error::invalid("a transaction's branch writes a key only once").with_key(name));
            }
            lowered.push(match op {
                TxnOp::Put { value, ttl, lease, .. } => {
                    self.check_put(&key, &value).map_err(|error| error.with_key(&name))?;
                    bytes += value.len();
                    if ttl.is_some() && lease.is_some() {
                        return Err(Error::invalid("a put takes a TTL or a lease, not both").with_key(name));
                    }
                    let lease = lease.or_else(|| leases.get(&ttl?).cloned());
                    attached.extend(lease.clone());
                    NativeOp::Write(Op::Put { key, value, lease, previous: false })
                }
                TxnOp::Delete { .. } => NativeOp::Write(Op::Delete { key, previous: true }),
                TxnOp::Get { .. } => NativeOp::Get { key },
                TxnOp::List(_) | TxnOp::DeleteAll(_) | TxnOp::Nested { .. } => return Err(mismatched_reply()),
            });
        }
        check_deleted_spans(&lowered, &written)?;
        if let Some(Note { key, value }) = note {
            bytes += key.len() + value.len();
            lowered.push(NativeOp::Write(Op::Put { key, value, lease: None, previous: false }));
        }
        check_size("the transaction", lowered.len() + compares.len(), "compares and operations", limits.batch_ops)?;
        check_size("the transaction", bytes, "bytes", limits.batch_bytes)?;
        if attached.len() > limits.leases_per_batch {
            return Err(Error::invalid(format!(
                "the transaction attaches keys to {} leases, the store allows at most {}",
                attached.len(),
                limits.leases_per_batch
            )));
        }
        Ok(lowered)
    }

    /// Runs a transaction, provided that the fence's lock is still held.
    ///
    /// # Errors
    /// Returns `LockLost`, without running either branch, if the lock is no longer held.
    pub(crate) async fn run_txn(
        &self,
        mut txn: NativeTxn,
        fence: Option<&Fence>,
        flags: &BTreeMap<Key, u64>,
        deadline: &mut Deadline,
    ) -> Result<TxnReply> {
        self.spare_hidden_keys(&mut txn, deadline).await?;
        let reply = match fence {
            _ if !self.has(Capabilities::NATIVE_TXN) => self.emulate(&txn, fence, flags, deadline).await?,
            None => self.run_natively(&txn, deadline).await?,
            Some(fences) => {
                let fenced = NativeTxn {
                    compares: are_held(fences).collect(),
                    then: vec![NativeOp::Txn(txn.clone())],
                    otherwise: Fence::each(fence).map(|fence| NativeOp::Get { key: fence.key.clone() }).collect(),
                    allow_when_full: txn.allow_when_full,
                    skips_recovery_delay: txn.skips_recovery_delay,
                };
                let reply = self.run_natively(&fenced, deadline).await?;
                if !reply.succeeded {
                    return Err(lost_fence(fence, reply.results));
                }
                let Some(NativeResult::Txn(inner)) = reply.results.into_iter().next() else {
                    return Err(mismatched_reply());
                };
                NativeReply { revision: reply.revision, ..inner }
            }
        };
        self.reply(&txn, reply)
    }

    /// Retries a read-only transaction like a read. Other transactions are never sent twice, because we would need to
    /// know the first attempt's outcome for every key that determined the branch.
    async fn run_natively(&self, txn: &NativeTxn, deadline: &mut Deadline) -> Result<NativeReply> {
        let writes = txn.has_write();
        let ask = || self.backend.native_txn(txn);
        let reply = if writes { deadline.write(ask).await? } else { deadline.read(ask).await? };
        self.saw(reply.revision);
        Ok(reply)
    }

    fn reply(&self, txn: &NativeTxn, reply: NativeReply) -> Result<TxnReply> {
        let branch = if reply.succeeded { &txn.then } else { &txn.otherwise };
        if branch.len() != reply.results.len() {
            return Err(mismatched_reply());
        }
        let revision = reply.revision;
        let visible = branch.iter().zip(reply.results).filter(|(op, _)| !self.is_note(op));
        let results = visible.map(|(op, result)| match (op, result) {
            (_, NativeResult::Written(OpResult::Put { entry, .. })) => {
                let action = action_of(&entry);
                self.pair(entry, action, revision).map(TxnResult::Put).ok_or_else(mismatched_reply)
            }
            (NativeOp::Write(Op::Delete { key, .. }), NativeResult::Written(OpResult::Deleted { previous, .. })) => {
                let pair = previous.and_then(|old| self.deleted_pair(key, Some(old), revision, KvAction::Delete));
                Ok(TxnResult::Deleted(pair))
            }
            (_, NativeResult::Get(entry)) => {
                Ok(TxnResult::Get(entry.and_then(|entry| self.pair(entry, KvAction::Get, revision))))
            }
            (_, NativeResult::List(page)) => {
                let pairs = page.entries.into_iter().filter_map(|entry| self.pair(entry, KvAction::Get, revision));
                Ok(TxnResult::List(pairs.collect()))
            }
            // A span deletion is also a nested transaction, but has no conditions.
            (NativeOp::Txn(nested), NativeResult::Txn(reply)) if !nested.compares.is_empty() => {
                self.reply(nested, NativeReply { revision, ..reply }).map(TxnResult::Nested)
            }
            (_, NativeResult::Txn(parts)) => count_deleted(&parts).map(TxnResult::DeletedAll),
            _ => Err(mismatched_reply()),
        });
        Ok(TxnReply { succeeded: reply.succeeded, revision, results: results.collect::<Result<_>>()? })
    }

    /// Whether an operation writes a key that users do not see: a recipe's note.
    fn is_note(&self, op: &NativeOp) -> bool {
        matches!(op, NativeOp::Write(Op::Put { key, .. }) if self.domain.relative(key).is_none())
    }
}

/// Returns conditions that check that each fence's lock is held. Revision 0 requires the key to be absent, which is how
/// a mirror starts.
fn are_held(fences: &Fence) -> impl Iterator<Item = NativeCompare> {
    Fence::each(Some(fences)).map(|fence| equal(&fence.key, NativeSubject::Modified(fence.written)))
}
