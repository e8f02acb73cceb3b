//! Transactions as arguments of the script, and their results. Gets and batches are transactions, too.

use bytes::Bytes;
use kvdb_core::recipes::Queue;
use kvdb_core::{
    Error, Key, KeyRange, LeaseChange, NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn,
    Op, OpResult, Page, Result, Revision, Scan,
};
use kvdb_net::{Call, Newest};

use crate::error::unexpected;
use crate::record::{self, bounds, entry};
use crate::script::{Request, Values, argument};

pub(crate) fn request(txn: &NativeTxn) -> Result<Request> {
    let command = match txn.then.as_slice() {
        _ if !txn.compares.is_empty() => "txn",
        [NativeOp::Get { .. }] => "get",
        [NativeOp::Write(Op::Put { lease: None, .. })] => "put",
        _ => "txn",
    };
    let mut request = Request::new(command, Vec::new());
    add_txn(&mut request, txn, false)?;
    // A queue that has filled the server must be able to drain.
    request.needs_room = request.grows && !Queue::is_worker_step(txn);
    Ok(request)
}

/// `wants_absent`: an enclosing transaction has a condition that a key is absent.
fn add_txn(request: &mut Request, txn: &NativeTxn, wants_absent: bool) -> Result<()> {
    let lengths = request.arguments.len() + 1;
    request.arguments.extend([argument(txn.compares.len()), Bytes::new(), Bytes::new()]);
    request.arguments.extend(txn.compares.iter().flat_map(compare));
    for (index, branch) in [&txn.then, &txn.otherwise].into_iter().enumerate() {
        // `then` needs conditions that hold for an absent key, and `otherwise` one that does not.
        let is_about_absence = |compare: &NativeCompare| is_on_zero(compare) && compare.holds(None) == (index == 0);
        let wants_absent = wants_absent || txn.compares.iter().any(is_about_absence);
        let start = request.arguments.len();
        for op in branch {
            add_op(request, op, wants_absent)?;
        }
        let length = argument(request.arguments.len() - start);
        *request.arguments.get_mut(lengths + index).ok_or_else(unexpected)? = length;
    }
    Ok(())
}

const fn is_on_zero(compare: &NativeCompare) -> bool {
    use NativeSubject::{Created, Lease, Modified, Version};
    matches!(compare.subject, Created(Revision::ZERO) | Modified(Revision::ZERO) | Version(0) | Lease(None))
}

fn compare(compare: &NativeCompare) -> [Bytes; 5] {
    let [first, last] = match compare.range.as_single() {
        Some(key) => [key.clone().into_bytes(), Bytes::new()],
        None => bounds(&compare.range),
    };
    let (offset, operand) = match &compare.subject {
        NativeSubject::Created(revision) => (record::CREATED, record::number(revision.get())),
        NativeSubject::Modified(revision) => (record::MODIFIED, record::number(revision.get())),
        NativeSubject::Version(version) => (record::VERSION, record::number(*version)),
        NativeSubject::Lease(lease) => (record::LEASE, record::lease(lease.as_ref())),
        NativeSubject::Value(value) => (record::VALUE, value.clone()),
    };
    let holds = |found| compare.comparison.holds(&found, &0);
    let orders = flags([(b'<', holds(-1)), (b'=', holds(0)), (b'>', holds(1))]);
    [first, last, argument(offset), orders, operand]
}

fn flags<const N: usize>(flags: [(u8, bool); N]) -> Bytes {
    flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect()
}

fn add_op(request: &mut Request, op: &NativeOp, wants_absent: bool) -> Result<()> {
    let mut put = |key: &Key, value: Option<&Bytes>, lease: &LeaseChange, previous: bool| {
        if key.is_empty() {
            return Err(Error::invalid("a key must not be empty"));
        }
        let id = record::lease(if let LeaseChange::Set(lease) = lease { lease.as_ref() } else { None });
        let keeps_lease = matches!(lease, LeaseChange::Keep);
        let flags = flags([(b'p', previous), (b'v', value.is_none()), (b'l', keeps_lease), (b'a', wants_absent)]);
        request.arguments.extend([
            "put".into(),
            key.clone().into_bytes(),
            value.cloned().unwrap_or_default(),
            id,
            flags,
        ]);
        request.grows = true;
        Ok(())
    };
    match op {
        NativeOp::Write(Op::Put { key, value, lease, previous }) => {
            put(key, Some(value), &LeaseChange::Set(lease.clone()), *previous)?;
        }
        NativeOp::PutKeeping { key, value, lease, previous } => put(key, value.as_ref(), lease, *previous)?,
        NativeOp::Write(Op::Delete { key, previous }) => {
            request.arguments.extend(["delete".into(), key.clone().into_bytes(), flags([(b'p', *previous)])]);
        }
        NativeOp::Write(Op::DeleteRange { range }) => {
            request.arguments.extend(["clear".into()].into_iter().chain(bounds(range)));
        }
        NativeOp::Get { key } => request.arguments.extend(["get".into(), key.clone().into_bytes()]),
        NativeOp::List { range, scan } => {
            let mut whole = scan.clone();
            whole.page_bytes = usize::MAX;
            request.arguments.extend(["list".into()].into_iter().chain(list_arguments(
                range,
                &whole,
                Newest::of(scan),
            )));
        }
        NativeOp::Txn(nested) => {
            request.arguments.push("txn".into());
            add_txn(request, nested, wants_absent)?;
        }
    }
    if matches!(op, NativeOp::Write(_) | NativeOp::PutKeeping { .. }) {
        request.call = Call::Write;
    }
    Ok(())
}

pub(crate) fn list_arguments(range: &KeyRange, scan: &Scan, newest: Option<Newest>) -> [Bytes; 5] {
    let [first, last] = bounds(range);
    let limit = if scan.count_only { 0 } else { scan.limit.unwrap_or(usize::MAX) };
    let flags = flags([(b'c', scan.count_only || scan.total), (b'k', scan.keys_only), (b'r', scan.reverse)]);
    let newest = newest.map(|Newest { keys, until }| format!("{keys}<={}", until.get())).unwrap_or_default();
    [first, last, argument(limit), argument(scan.page_bytes.max(1)), [&flags, newest.as_bytes()].concat().into()]
}

/// A page as the script returns it.
pub(crate) struct Listed {
    pub(crate) page: Page,
    /// Whether the page ends early, because it has reached its bytes.
    pub(crate) is_cut: bool,
}

pub(crate) fn listed(mut values: Values, scan: &Scan, revision: Revision) -> Result<Listed> {
    let count = Some(values.number()?).filter(|_| scan.count_only || scan.total);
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

/// Reads the results of a transaction. Those of a nested one follow in its place.
pub(crate) fn reply(txn: &NativeTxn, results: &mut Values, revision: Revision) -> Result<NativeReply> {
    let succeeded = results.array()?.number()? == 1;
    let branch = if succeeded { &txn.then } else { &txn.otherwise };
    let results = branch.iter().map(|op| result(op, results, revision)).collect::<Result<_>>()?;
    Ok(NativeReply { succeeded, revision, results })
}

fn result(op: &NativeOp, results: &mut Values, revision: Revision) -> Result<NativeResult> {
    let put = |key: &Key, value: Option<&Bytes>, mut values: Values| -> Result<_> {
        let mut written = entry(key, values.bytes()?)?.ok_or_else(unexpected)?;
        written.value = value.cloned().unwrap_or(written.value);
        Ok(NativeResult::Written(OpResult::Put { entry: written, previous: entry(key, values.bytes()?)? }))
    };
    let deleted = |key: &Key, mut values: Values| -> Result<_> {
        Ok(NativeResult::Written(OpResult::Deleted {
            removed: values.number()?,
            previous: entry(key, values.bytes()?)?,
        }))
    };
    match op {
        NativeOp::Write(Op::Put { key, value, .. }) => put(key, Some(value), results.array()?),
        NativeOp::PutKeeping { key, value, .. } => put(key, value.as_ref(), results.array()?),
        NativeOp::Write(Op::Delete { key, .. }) => deleted(key, results.array()?),
        NativeOp::Write(Op::DeleteRange { .. }) => deleted(&Key::from(""), results.array()?),
        NativeOp::Get { key } => Ok(NativeResult::Get(entry(key, results.array()?.bytes()?)?)),
        NativeOp::List { scan, .. } => Ok(NativeResult::List(listed(results.array()?, scan, revision)?.page)),
        NativeOp::Txn(nested) => reply(nested, results, revision).map(NativeResult::Txn),
    }
}
