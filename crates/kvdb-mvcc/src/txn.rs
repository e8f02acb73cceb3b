//! Evaluates if/then/else transactions on a stage.

use std::collections::BTreeSet;

use kvdb_core::backend::{
    Bytes, Error, ErrorKind, Key, KeyRange, LeaseChange, LeaseId, NativeCompare, NativeOp, NativeReply, NativeResult,
    NativeTxn, Op, OpResult, Page, Result, Revision, Scan,
};

use crate::mvcc::Payload;
use crate::stage::Stage;

/// The state of one transaction while it runs.
struct Run {
    start: usize,
    written: BTreeSet<Key>,
    /// Which branch each transaction takes, decided before the first write. A nested one comes after its parent.
    branches: std::vec::IntoIter<bool>,
}

impl<V: Payload> Stage<'_, V> {
    /// Evaluates a transaction and stages its writes, in one revision.
    ///
    /// # Errors
    /// Returns `NotFound` if a put keeps an absent key's value or lease, `InvalidArgument` if a key is written twice, and
    /// `LeaseNotFound` if a lease is missing. Also fails if a value cannot be loaded. Nothing is staged after an error.
    pub fn txn(&mut self, txn: &NativeTxn) -> Result<NativeReply> {
        let start = self.begin_request();
        let mut branches = Vec::new();
        self.decide(txn, &mut branches)?;
        let mut run = Run { start, written: BTreeSet::new(), branches: branches.into_iter() };
        let mut reply = self.run(txn, &mut run).inspect_err(|_| self.roll_back(start))?;
        set_revision(&mut reply, self.end_request(start));
        Ok(reply)
    }

    fn decide(&self, txn: &NativeTxn, branches: &mut Vec<bool>) -> Result<()> {
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && self.compare(compare)?;
        }
        branches.push(succeeded);
        for op in txn.branch(succeeded) {
            if let NativeOp::Txn(nested) = op {
                self.decide(nested, branches)?;
            }
        }
        Ok(())
    }

    fn compare(&self, compare: &NativeCompare) -> Result<bool> {
        let keys = self.keys_of(&compare.range);
        if keys.is_empty() {
            return Ok(compare.holds(None));
        }
        for key in keys {
            if !compare.holds(self.entry(&key)?.as_ref()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn run(&mut self, txn: &NativeTxn, run: &mut Run) -> Result<NativeReply> {
        let succeeded = run.branches.next().unwrap_or_default();
        let ops = txn.branch(succeeded).iter();
        let results = ops.map(|op| self.run_op(op, run)).collect::<Result<_>>()?;
        Ok(NativeReply { succeeded, revision: Revision::ZERO, results })
    }

    fn run_op(&mut self, op: &NativeOp, run: &mut Run) -> Result<NativeResult> {
        Ok(match op {
            NativeOp::Write(op) => NativeResult::Written(self.write_once(op, run)?),
            NativeOp::PutKeeping { key, value, lease, previous } => {
                let (value, lease) = self.value_and_lease(key, value.as_ref(), lease)?;
                let put = Op::Put { key: key.clone(), value, lease, previous: *previous };
                NativeResult::Written(self.write_once(&put, run)?)
            }
            NativeOp::Get { key } => NativeResult::Get(self.entry(key)?),
            NativeOp::List { range, scan } => NativeResult::List(self.page(range, scan)?),
            NativeOp::Txn(nested) => NativeResult::Txn(self.run(nested, run)?),
        })
    }

    /// The value and lease of a put, which may keep those of the existing key.
    fn value_and_lease(
        &self,
        key: &Key,
        value: Option<&Bytes>,
        lease: &LeaseChange,
    ) -> Result<(Bytes, Option<LeaseId>)> {
        if let (Some(value), LeaseChange::Set(lease)) = (value, lease) {
            return Ok((value.clone(), lease.clone()));
        }
        let Some(entry) = self.entry(key)? else {
            let message = "a put that keeps the value or lease needs a present key";
            return Err(Error::new(ErrorKind::NotFound, message).with_key(key.to_string()));
        };
        let lease = match lease {
            LeaseChange::Set(lease) => lease.clone(),
            LeaseChange::Keep => entry.lease,
        };
        Ok((value.cloned().unwrap_or(entry.value), lease))
    }

    fn write_once(&mut self, op: &Op, run: &mut Run) -> Result<OpResult> {
        let keys = match op {
            Op::Put { key, .. } | Op::Delete { key, .. } => vec![key.clone()],
            Op::DeleteRange { range } => self.keys_of(range),
        };
        for key in keys {
            if let Some(key) = run.written.replace(key) {
                return Err(Error::invalid("the transaction writes the key twice").with_key(key.to_string()));
            }
        }
        let result = self.write(op, run.start)?;
        // Make the write visible to the transaction's later operations.
        self.overlay_rows();
        Ok(result)
    }

    fn page(&self, range: &KeyRange, scan: &Scan) -> Result<Page> {
        let needs_all = scan.total || scan.count_only || scan.reverse;
        let mut keys = self.first_keys_of(range, scan.limit.filter(|_| !needs_all).unwrap_or(usize::MAX));
        let count = keys.len() as u64;
        if scan.reverse {
            keys.reverse();
        }
        keys.truncate(scan.limit.unwrap_or(usize::MAX));
        let mut page = Page { count: (scan.total || scan.count_only).then_some(count), ..Page::default() };
        if scan.keys_only {
            page.names = keys;
        } else if !scan.count_only {
            for key in keys {
                page.entries.extend(self.entry(&key)?);
            }
        }
        Ok(page)
    }
}

/// Sets the revision of a reply and its nested replies. The revision is known only once the transaction has ended.
fn set_revision(reply: &mut NativeReply, revision: Revision) {
    reply.revision = revision;
    for result in &mut reply.results {
        match result {
            NativeResult::Txn(nested) => set_revision(nested, revision),
            NativeResult::List(page) => page.revision = revision,
            NativeResult::Written(_) | NativeResult::Get(_) => {}
        }
    }
}
