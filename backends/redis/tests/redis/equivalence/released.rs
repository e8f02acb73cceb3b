//! The script of 0.1.7, and the form in which it takes transactions and returns their results.

use std::ops::Bound;

use kvdb_core::backend::Recovery;
use kvdb_core::{
    Entry, KeyRange, LeaseChange, NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject, OpResult,
    Revision, Scan,
};
use kvdb_net::Newest;

use super::*;

pub(super) const SCRIPT: &str = include_str!("../../../../../tests/fixtures/released/0.1.7/redis-script.lua");

/// Returns the command and the arguments of a transaction.
pub(super) fn words(txn: &NativeTxn) -> Vec<Vec<u8>> {
    let command = match txn.then.as_slice() {
        _ if !txn.compares.is_empty() => "txn",
        [NativeOp::Get { .. }] => "get",
        [NativeOp::Write(Op::Put { lease: None, .. })] => "put",
        _ => "txn",
    };
    [vec![command.into()], txn_words(txn, false)].concat()
}

fn txn_words(txn: &NativeTxn, wants_absent: bool) -> Vec<Vec<u8>> {
    let branch = |ops: &[NativeOp], succeeds: bool| -> Vec<_> {
        let is_about_absence = |compare: &NativeCompare| {
            use NativeSubject::{Created, Lease, Modified, Version};
            matches!(compare.subject, Created(Revision::ZERO) | Modified(Revision::ZERO) | Version(0) | Lease(None))
                && compare.holds(None) == succeeds
        };
        ops.iter().flat_map(|op| op_words(op, wants_absent || txn.compares.iter().any(is_about_absence))).collect()
    };
    let then = branch(&txn.then, true);
    let otherwise = branch(&txn.otherwise, false);
    let lengths = [txn.compares.len(), then.len(), otherwise.len()].map(decimal);
    [lengths.into(), txn.compares.iter().flat_map(compare_words).collect(), then, otherwise].concat()
}

fn compare_words(compare: &NativeCompare) -> [Vec<u8>; 5] {
    let [first, last] =
        compare.range.as_single().map_or_else(|| bounds(&compare.range), |key| [bytes(key), Vec::new()]);
    let (offset, operand) = match &compare.subject {
        NativeSubject::Created(revision) => (0, revision.get().to_be_bytes().into()),
        NativeSubject::Modified(revision) => (8, revision.get().to_be_bytes().into()),
        NativeSubject::Version(version) => (16, version.to_be_bytes().into()),
        NativeSubject::Lease(lease) => (24, lease_id(lease.as_ref())),
        NativeSubject::Value(value) => (32, value.to_vec()),
    };
    let holds = |found| compare.comparison.holds(&found, &0);
    [first, last, decimal(offset), flags(&[(b'<', holds(-1)), (b'=', holds(0)), (b'>', holds(1))]), operand]
}

fn op_words(op: &NativeOp, wants_absent: bool) -> Vec<Vec<u8>> {
    let put = |key: &Key, value: Option<&Bytes>, lease: &LeaseChange, previous: bool| {
        let id = lease_id(if let LeaseChange::Set(lease) = lease { lease.as_ref() } else { None });
        let keeps_lease = *lease == LeaseChange::Keep;
        let flags = flags(&[(b'p', previous), (b'v', value.is_none()), (b'l', keeps_lease), (b'a', wants_absent)]);
        vec!["put".into(), bytes(key), value.cloned().unwrap_or_default().into(), id, flags]
    };
    match op {
        NativeOp::Write(Op::Put { key, value, lease, previous }) => {
            put(key, Some(value), &LeaseChange::Set(lease.clone()), *previous)
        }
        NativeOp::PutKeeping { key, value, lease, previous } => put(key, value.as_ref(), lease, *previous),
        NativeOp::Write(Op::Delete { key, previous }) => vec!["delete".into(), bytes(key), flags(&[(b'p', *previous)])],
        NativeOp::Write(Op::DeleteRange { range }) => [vec!["clear".into()], bounds(range).into()].concat(),
        NativeOp::Get { key } => vec!["get".into(), bytes(key)],
        NativeOp::List { range, scan } => list_words("list", range, scan, usize::MAX),
        NativeOp::Txn(nested) => [vec!["txn".into()], txn_words(nested, wants_absent)].concat(),
    }
}

pub(super) fn list_words(name: &str, range: &KeyRange, scan: &Scan, page_bytes: usize) -> Vec<Vec<u8>> {
    let [first, last] = bounds(range);
    let limit = if scan.count_only { 0 } else { scan.limit.unwrap_or(usize::MAX) };
    let mut flags = flags(&[(b'c', scan.count_only || scan.total), (b'k', scan.keys_only), (b'r', scan.reverse)]);
    if let Some(Newest { keys, until }) = Newest::of(scan) {
        flags.extend(format!("{keys}<={}", until.get()).bytes());
    }
    vec![name.into(), first, last, decimal(limit), decimal(page_bytes), flags]
}

fn bounds(range: &KeyRange) -> [Vec<u8>; 2] {
    let bound = |bound: &Bound<Key>, open: &str| match bound {
        Bound::Included(key) if !key.is_empty() => [b"[", key.as_bytes()].concat(),
        Bound::Included(key) | Bound::Excluded(key) => [b"(", key.as_bytes()].concat(),
        Bound::Unbounded => open.into(),
    };
    [bound(&range.start, "("), bound(&range.end, "+")]
}

fn flags(flags: &[(u8, bool)]) -> Vec<u8> {
    flags.iter().filter_map(|(flag, is_set)| is_set.then_some(*flag)).collect()
}

fn bytes(key: &Key) -> Vec<u8> {
    key.as_bytes().into()
}

pub(super) fn decimal(number: impl ToString) -> Vec<u8> {
    number.to_string().into()
}

pub(super) fn lease_id(lease: Option<&LeaseId>) -> Vec<u8> {
    lease.and_then(LeaseId::number).unwrap_or(0).to_be_bytes().into()
}

/// A reply of a script.
#[derive(Debug, PartialEq)]
pub(super) struct Reply {
    pub(super) status: String,
    pub(super) revision: u64,
    pub(super) values: Vec<Value>,
}

impl Reply {
    pub(super) fn check(&self, found: &Self) -> Result<(), String> {
        if found == self { Ok(()) } else { Err(format!("the reply is {found:?} instead of {self:?}")) }
    }

    /// Checks that the backend's result for a transaction has the meaning of this reply.
    pub(super) fn check_txn(&self, txn: &NativeTxn, found: &Result<NativeReply>) -> Result<(), String> {
        match found {
            Ok(reply) => self.check(&Self {
                status: "ok".to_owned(),
                revision: reply.revision.get(),
                values: results(txn, reply),
            }),
            Err(error) if self.is_reported_as(error) => Ok(()),
            Err(error) => Err(format!("the reply is {error:?} instead of {self:?}")),
        }
    }

    fn is_reported_as(&self, error: &Error) -> bool {
        let says = |words: &str| error.message().contains(words);
        match (self.status.as_str(), self.values.as_slice()) {
            ("no lease", _) => *error == ErrorKind::LeaseNotFound,
            ("recovering", [Value::Int(left)]) => {
                says(Recovery::refusal(Duration::from_millis(left.cast_unsigned())).message())
            }
            ("not found", [Value::BulkString(key)]) => *error == ErrorKind::NotFound && names_key(error, key),
            ("twice", [Value::BulkString(key)]) => says("writes the key twice") && names_key(error, key),
            ("lease keys", _) => says("keys: use several leases"),
            ("lease bytes", _) => says("values: use several leases"),
            ("range keys", _) => says("a deleted key counts twice"),
            ("call bytes", _) => says("values: split it"),
            _ => false,
        }
    }
}

fn names_key(error: &Error, key: &[u8]) -> bool {
    error.key() == Some(&Key::copy_from(key).to_string())
}

/// Returns the results of a transaction in the form of the released script.
fn results(txn: &NativeTxn, reply: &NativeReply) -> Vec<Value> {
    let number = |number: u64| Value::Int(number.cast_signed());
    let mut all = vec![Value::Array(vec![number(reply.succeeded.into())])];
    for (op, result) in if reply.succeeded { &txn.then } else { &txn.otherwise }.iter().zip(&reply.results) {
        let values = match (op, result) {
            (NativeOp::Txn(nested), NativeResult::Txn(reply)) => {
                all.extend(results(nested, reply));
                continue;
            }
            (_, NativeResult::Written(OpResult::Put { entry, previous })) => {
                // The script returns the value only if the caller has not sent it.
                let keeps_value = matches!(op, NativeOp::PutKeeping { value: None, .. });
                let value = if keeps_value { entry.value.clone() } else { Bytes::new() };
                vec![record(Some(&Entry { value, ..entry.clone() })), record(previous.as_ref())]
            }
            (_, NativeResult::Written(OpResult::Deleted { removed, previous })) => {
                vec![number(*removed), record(previous.as_ref())]
            }
            (_, NativeResult::Get(entry)) => vec![record(entry.as_ref())],
            (_, NativeResult::List(page)) => {
                let entries = page.entries.iter().map(|entry| (&entry.key, Some(entry)));
                let listed = entries.chain(page.names.iter().map(|key| (key, None)));
                let listed = listed.flat_map(|(key, entry)| [Value::BulkString(bytes(key)), record(entry)]);
                [number(page.count.unwrap_or(0)), number(0)].into_iter().chain(listed).collect()
            }
            (_, NativeResult::Txn(_)) => panic!("{op:?} has the result of a transaction"),
        };
        all.push(Value::Array(values));
    }
    all
}

fn record(entry: Option<&Entry>) -> Value {
    let Some(entry) = entry else { return Value::BulkString(Vec::new()) };
    let numbers = [entry.created.get(), entry.modified.get(), entry.version.unwrap()].map(u64::to_be_bytes);
    Value::BulkString([numbers.as_flattened(), &lease_id(entry.lease.as_ref()), &entry.value].concat())
}
