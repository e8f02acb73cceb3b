//! Encodes transactions as script arguments, and decodes their results. Batches are transactions, too.

use bytes::Bytes;
use kvdb_core::{
    Error, Key, KeyRange, LeaseChange, NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn,
    Op, OpResult, Page, Result, Revision, Scan,
};
use kvdb_net::{ByAge, Call};

use crate::error::unexpected;
use crate::keys::packed::PackedArray;
use crate::record::{self, bounds, entry};
use crate::script::{ScriptRequest, Values, argument};

/// The index of a request's first argument in the script's `ARGV`.
const FIRST_ARGUMENT: usize = 5;

pub(crate) fn request(txn: &NativeTxn) -> Result<ScriptRequest> {
    match txn.then.as_slice() {
        [NativeOp::Write(Op::Put { key, value, lease: None, previous })]
            if !key.is_empty() && txn.compares.is_empty() && txn.otherwise.is_empty() =>
        {
            let mut arguments = vec![key.clone().into_bytes(), value.clone()];
            arguments.extend(previous.then(|| "previous".into()));
            Ok(ScriptRequest { needs_room: !txn.allow_when_full, ..ScriptRequest::growing("put", arguments) })
        }
        _ => plan([txn]),
    }
}

/// Returns the request that runs these transactions one after another.
pub(crate) fn plan<'a>(txns: impl IntoIterator<Item = &'a NativeTxn>) -> Result<ScriptRequest> {
    let mut plan = Plan {
        items: PackedArray::new(),
        request: ScriptRequest::new("txn", vec![Bytes::new()]),
        skips_recovery_delay: false,
        allow_when_full: false,
    };
    for txn in txns {
        plan.skips_recovery_delay = txn.skips_recovery_delay;
        plan.allow_when_full = txn.allow_when_full;
        plan.add_txn(txn, false)?;
    }
    *plan.request.arguments.first_mut().ok_or_else(unexpected)? = plan.items.finish();
    Ok(plan.request)
}

/// Transactions in the form that `lua/transactions.lua` describes.
struct Plan {
    items: PackedArray,
    /// The request's first argument is reserved for `items`. Values and operands follow.
    request: ScriptRequest,
    /// These two are settings of the outermost transaction that is being added.
    skips_recovery_delay: bool,
    allow_when_full: bool,
}

impl Plan {
    /// `wants_absent` is true if an enclosing branch requires a key to be absent. The script refuses to create leased keys in
    /// such a branch during the recovery delay.
    fn add_txn(&mut self, txn: &NativeTxn, wants_absent: bool) -> Result<()> {
        self.items.string(b"txn");
        let then_at = self.items.reserve();
        let otherwise_at = self.items.reserve();
        let end_at = self.items.reserve();
        for compare in &txn.compares {
            self.add_compare(compare);
        }
        for (branch, start, succeeds) in [(&txn.then, then_at, true), (&txn.otherwise, otherwise_at, false)] {
            self.items.fill_with_next_place(start);
            let wants_absent = wants_absent || (!self.skips_recovery_delay && txn.requires_absence(succeeds));
            for op in branch {
                self.add_op(op, wants_absent)?;
            }
        }
        self.items.fill_with_next_place(end_at);
        Ok(())
    }

    fn add_compare(&mut self, compare: &NativeCompare) {
        let [if_less, if_equal, if_greater] = [-1, 0, 1].map(|found| compare.comparison.holds(&found, &0));
        // The revisions and the version of a key are above zero exactly if the key exists. Its lease can be zero in both cases.
        let is_on_existence =
            compare.is_on_zero() && !matches!(compare.subject, NativeSubject::Lease(_)) && if_equal != if_greater;
        if let Some(key) = compare.range.as_single() {
            if is_on_existence {
                self.items.string(b"exists").string(key.as_bytes()).boolean(if_greater);
                return;
            }
            self.items.string(b"compare").string(key.as_bytes()).boolean(false);
        } else {
            let [first, last] = bounds(&compare.range);
            self.items.string(b"compare").string(&first).string(&last);
        }
        let number = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
        let (offset, operand) = match &compare.subject {
            NativeSubject::Created(revision) => (record::CREATED, number(revision.get())),
            NativeSubject::Modified(revision) => (record::MODIFIED, number(revision.get())),
            NativeSubject::Version(version) => (record::VERSION, number(*version)),
            NativeSubject::Lease(lease) => (record::LEASE, record::lease(lease.as_ref()).to_vec().into()),
            NativeSubject::Value(value) => (record::VALUE, value.clone()),
        };
        self.items.number(offset);
        self.add_argument(operand);
        self.items.boolean(if_less).boolean(if_equal).boolean(if_greater);
    }

    fn add_op(&mut self, op: &NativeOp, wants_absent: bool) -> Result<()> {
        match op {
            NativeOp::Write(Op::Put { key, value, lease, previous }) => {
                self.add_put(key, Some(value), &LeaseChange::Set(lease.clone()))?;
                self.items.boolean(*previous).boolean(wants_absent);
            }
            NativeOp::PutKeeping { key, value, lease, previous } => {
                self.add_put(key, value.as_ref(), lease)?;
                self.items.boolean(*previous).boolean(wants_absent);
            }
            NativeOp::Write(Op::Delete { key, previous }) => {
                self.items.string(b"delete").string(key.as_bytes()).boolean(*previous);
            }
            NativeOp::Write(Op::DeleteRange { range }) => {
                let [first, last] = bounds(range);
                self.items.string(b"clear").string(&first).string(&last);
            }
            NativeOp::Get { key } => {
                self.items.string(b"get").string(key.as_bytes());
            }
            NativeOp::List { range, scan } => {
                let mut whole = scan.clone();
                whole.page_bytes = usize::MAX;
                self.items.string(b"list");
                for argument in list_arguments(range, &whole, ByAge::of(scan)) {
                    self.items.string(&argument);
                }
            }
            NativeOp::Txn(nested) => self.add_txn(nested, wants_absent)?,
        }
        if matches!(op, NativeOp::Write(_) | NativeOp::PutKeeping { .. }) {
            self.request.call = Call::Write;
        }
        Ok(())
    }

    /// Adds a put's key, value and lease. The caller appends the flags.
    fn add_put(&mut self, key: &Key, value: Option<&Bytes>, lease: &LeaseChange) -> Result<()> {
        if key.is_empty() {
            return Err(Error::invalid("a key must not be empty"));
        }
        self.items.string(b"put").string(key.as_bytes());
        if let Some(value) = value {
            self.add_argument(value.clone());
        } else {
            self.items.boolean(false);
        }
        match lease {
            LeaseChange::Set(lease) => self.items.string(&record::lease(lease.as_ref())),
            LeaseChange::Keep => self.items.boolean(false),
        };
        self.request.grows = true;
        self.request.needs_room |= !self.allow_when_full;
        Ok(())
    }

    /// Adds `value` as a separate argument, and appends its `ARGV` index to the items.
    fn add_argument(&mut self, value: Bytes) {
        self.items.number(FIRST_ARGUMENT + self.request.arguments.len());
        self.request.arguments.push(value);
    }
}

pub(crate) fn list_arguments(range: &KeyRange, scan: &Scan, by_age: Option<ByAge>) -> [Bytes; 5] {
    let [first, last] = bounds(range);
    let limit = if scan.count_only { 0 } else { scan.limit.unwrap_or(usize::MAX) };
    let flags = [('c', scan.count_only || scan.total), ('k', scan.keys_only), ('r', scan.reverse)];
    let flags: String = flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
    let hint =
        |by_age: ByAge| format!("{}{}<={}", if by_age.is_oldest { "o" } else { "" }, by_age.keys, by_age.until.get());
    [first, last, argument(limit), argument(scan.page_bytes.max(1)), (flags + &by_age.map_or_default(hint)).into()]
}

/// A page as the script returns it.
pub(crate) struct Listed {
    pub(crate) page: Page,
    /// Whether the page was truncated at its byte limit.
    pub(crate) is_cut: bool,
}

pub(crate) fn listed(mut values: Values, scan: &Scan, revision: Revision) -> Result<Listed> {
    let count = (scan.count_only || scan.total).then_some(values.number()?);
    let is_cut = values.number()? == 1;
    let mut page = Page { count, revision, ..Page::default() };
    while !values.is_empty() {
        let key = Key::new(values.bytes()?);
        match entry(&key, values.bytes()?)? {
            Some(entry) => page.entries.push(entry),
            None if scan.keys_only => page.names.push(key),
            None => return Err(unexpected()),
        }
    }
    Ok(Listed { page, is_cut })
}

/// Decodes a transaction's results. A nested transaction's results appear inline.
pub(crate) fn reply(txn: &NativeTxn, results: &mut Values, revision: Revision) -> Result<NativeReply> {
    let succeeded = results.number()? == 1;
    let branch = txn.branch(succeeded);
    let results = branch.iter().map(|op| result(op, results, revision)).collect::<Result<_>>()?;
    Ok(NativeReply { succeeded, revision, results })
}

fn result(op: &NativeOp, results: &mut Values, revision: Revision) -> Result<NativeResult> {
    // The script sends the previous record only if the operation asks for it.
    let previous_entry = |key: &Key, is_wanted: bool, results: &mut Values| {
        if is_wanted { entry(key, results.bytes()?) } else { Ok(None) }
    };
    let put = |key: &Key, value: Option<&Bytes>, previous: bool, results: &mut Values| -> Result<_> {
        let mut written = entry(key, results.bytes()?)?.ok_or_else(unexpected)?;
        written.value = value.cloned().unwrap_or(written.value);
        Ok(NativeResult::Written(OpResult::Put { entry: written, previous: previous_entry(key, previous, results)? }))
    };
    match op {
        NativeOp::Write(Op::Put { key, value, previous, .. }) => put(key, Some(value), *previous, results),
        NativeOp::PutKeeping { key, value, previous, .. } => put(key, value.as_ref(), *previous, results),
        NativeOp::Write(Op::Delete { key, previous }) => Ok(NativeResult::Written(OpResult::Deleted {
            removed: results.number()?,
            previous: previous_entry(key, *previous, results)?,
        })),
        NativeOp::Write(Op::DeleteRange { .. }) => {
            Ok(NativeResult::Written(OpResult::Deleted { removed: results.number()?, previous: None }))
        }
        NativeOp::Get { key } => Ok(NativeResult::Get(entry(key, results.bytes()?)?)),
        NativeOp::List { scan, .. } => Ok(NativeResult::List(listed(results.array()?, scan, revision)?.page)),
        NativeOp::Txn(nested) => reply(nested, results, revision).map(NativeResult::Txn),
    }
}
