//! Converts transactions to the arguments of the function `write`, and its rows to results. A lone put calls `put` instead.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use kvdb_core::{
    Batch, Comparison, Error, Guard, Key, KeyRange, LeaseChange, LeaseId, NativeCompare, NativeOp, NativeReply,
    NativeResult, NativeSubject, NativeTxn, Op, OpResult, Page, Result, Retry, Revision, Scan,
};
use kvdb_net::ByAge;
use tokio_postgres::types::Type;

use crate::call::{Blob, Bounds, Call, ReplyRow, bigint, bounds, number, revision};
use crate::config::LONGEST_DELAY;
use crate::connection::signal::Notification;
use crate::error::unexpected;
use crate::keys::commit::Write;

/// The maximum nesting depth of transactions.
const DEPTH: usize = 32;

/// The bits of `if_how`: the comparison results that a condition accepts.
const LESS: i32 = 1;
const EQUAL: i32 = 2;
const GREATER: i32 = 4;

/// Flags of an operation.
const PREVIOUS: i32 = 1;
const KEEP_LEASE: i32 = 2;
const NAMES: i32 = 4;
pub(crate) const COUNT: i32 = 8;
/// Lets a list of names leave out their revisions. A store below level 4 ignores it.
const WITHOUT_REVISIONS: i32 = 16;

/// The transactions, conditions and operations of one call of `write`; `sql/functions/writes.sql` describes the arguments.
#[derive(Default)]
pub(crate) struct Program {
    parent: Vec<i32>,
    side: Vec<bool>,
    if_txn: Vec<i32>,
    if_key: Vec<Blob>,
    if_end: Vec<Blob>,
    if_how: Vec<i32>,
    if_what: Vec<i32>,
    if_number: Vec<i64>,
    if_value: Vec<Option<Blob>>,
    op_txn: Vec<i32>,
    op_side: Vec<bool>,
    op_kind: Vec<i32>,
    op_key: Vec<Blob>,
    op_end: Vec<Option<Blob>>,
    op_value: Vec<Option<Blob>>,
    op_number: Vec<Option<i64>>,
    op_flags: Vec<i32>,
    /// The first such hint among the list operations, and that operation's number.
    by_age: Option<ByAge>,
    by_age_op: i32,
    /// The changes that watches will be notified of.
    notification: Notification,
    /// The size of all keys and values.
    bytes: usize,
}

/// One operation, without the transaction that it belongs to.
#[derive(Default)]
struct Step {
    kind: i32,
    key: Bytes,
    end: Option<Vec<u8>>,
    value: Option<Bytes>,
    number: Option<i64>,
    flags: i32,
}

const PUT: i32 = 0;
const DELETE: i32 = 1;
const DELETE_RANGE: i32 = 2;
const LIST: i32 = 3;
const LIST_REVERSE: i32 = 4;

/// Returns a lease's number. An id from another store maps to a number that no lease has.
fn lease_number(lease: &LeaseId) -> i64 {
    lease.number().unwrap_or_default()
}

impl Program {
    /// # Errors
    /// Returns `InvalidArgument` if `txn` is nested too deeply.
    pub(crate) fn new(txn: &NativeTxn) -> Result<Self> {
        let mut program = Self::default();
        program.add(txn, 0, true, DEPTH)?;
        Ok(program)
    }

    fn add(&mut self, txn: &NativeTxn, parent: i32, side: bool, depth: usize) -> Result<()> {
        if depth == 0 {
            return Err(Error::invalid(format!("transactions may be nested at most {DEPTH} deep")));
        }
        self.parent.push(parent);
        self.side.push(side);
        let this = index(self.parent.len());
        for compare in &txn.compares {
            self.compare(this, compare);
        }
        for (side, ops) in [(true, &txn.then), (false, &txn.otherwise)] {
            for op in ops {
                let step = match op {
                    NativeOp::Txn(nested) => {
                        self.add(nested, this, side, depth - 1)?;
                        continue;
                    }
                    NativeOp::Write(Op::Put { key, value, lease, previous }) => {
                        let number = lease.as_ref().map(lease_number);
                        Step { value: Some(value.clone()), number, ..self.write(PUT, key, *previous) }
                    }
                    NativeOp::PutKeeping { key, value, lease, previous } => {
                        let put = Step { value: value.clone(), ..self.write(PUT, key, *previous) };
                        match lease {
                            LeaseChange::Set(lease) => Step { number: lease.as_ref().map(lease_number), ..put },
                            LeaseChange::Keep => Step { flags: put.flags | KEEP_LEASE, ..put },
                        }
                    }
                    NativeOp::Write(Op::Delete { key, previous }) => self.write(DELETE, key, *previous),
                    NativeOp::Write(Op::DeleteRange { range }) => {
                        self.notification.add(Notification::all());
                        on_range(DELETE_RANGE, range)
                    }
                    NativeOp::Get { key } => list(&KeyRange::single(key.clone()), &Scan::default()),
                    NativeOp::List { range, scan } => {
                        if self.by_age.is_none() {
                            self.by_age = ByAge::of(scan);
                            self.by_age_op = index(self.op_kind.len() + 1);
                        }
                        list(range, scan)
                    }
                };
                self.op(this, side, step);
            }
        }
        Ok(())
    }

    /// Returns the step that writes one key, and adds that key to the notification.
    fn write(&mut self, kind: i32, key: &Key, previous: bool) -> Step {
        self.notification.key(key.as_bytes());
        Step { kind, key: key.clone().into_bytes(), flags: if previous { PREVIOUS } else { 0 }, ..Step::default() }
    }

    fn compare(&mut self, txn: i32, compare: &NativeCompare) {
        let how = match compare.comparison {
            Comparison::Equal => EQUAL,
            Comparison::NotEqual => LESS | GREATER,
            Comparison::Less => LESS,
            Comparison::Greater => GREATER,
            // `Comparison` has no other variant, but it is `non_exhaustive`.
            _ => 0,
        };
        let (what, number, value) = match &compare.subject {
            NativeSubject::Value(value) => (VALUE, 0, Some(value.clone())),
            NativeSubject::Created(revision) => (CREATED, number(*revision), None),
            NativeSubject::Modified(revision) => (MODIFIED, number(*revision), None),
            NativeSubject::Version(version) => (VERSION, bigint(*version), None),
            // In conditions, 0 means no lease. An id of another store becomes a number that no key can have.
            NativeSubject::Lease(None) => (LEASE, 0, None),
            NativeSubject::Lease(Some(lease)) => {
                (LEASE, Some(lease_number(lease)).filter(|lease| *lease > 0).unwrap_or(i64::MAX), None)
            }
        };
        let Bounds { first, until } = bounds(&compare.range);
        self.bytes += first.len() + value.as_ref().map_or(0, Bytes::len);
        self.if_txn.push(txn);
        self.if_key.push(Blob(first.into()));
        self.if_end.push(Blob(until.into()));
        self.if_how.push(how);
        self.if_what.push(what);
        self.if_number.push(number);
        self.if_value.push(value.map(Blob));
    }

    fn op(&mut self, txn: i32, side: bool, step: Step) {
        self.bytes += step.key.len() + step.value.as_ref().map_or(0, Bytes::len);
        self.op_txn.push(txn);
        self.op_side.push(side);
        self.op_kind.push(step.kind);
        self.op_key.push(Blob(step.key));
        self.op_end.push(step.end.map(|end| Blob(end.into())));
        self.op_value.push(step.value.map(Blob));
        self.op_number.push(step.number);
        self.op_flags.push(step.flags);
    }

    /// Whether every operation is a read.
    pub(crate) fn only_reads(&self) -> bool {
        self.op_kind.iter().all(|kind| [LIST, LIST_REVERSE].contains(kind))
    }

    pub(crate) fn into_write(mut self, recovery_delay: Duration) -> Write {
        for (flags, _) in self.op_flags.iter_mut().zip(&self.op_kind).filter(|(_, kind)| **kind == PUT) {
            *flags |= delay_flags(recovery_delay);
        }
        let call = Call::new("write")
            .with(self.parent, Type::INT4_ARRAY)
            .with(self.side, Type::BOOL_ARRAY)
            .with(self.if_txn, Type::INT4_ARRAY)
            .with(self.if_key, Type::BYTEA_ARRAY)
            .with(self.if_end, Type::BYTEA_ARRAY)
            .with(self.if_how, Type::INT4_ARRAY)
            .with(self.if_what, Type::INT4_ARRAY)
            .with(self.if_number, Type::INT8_ARRAY)
            .with(self.if_value, Type::BYTEA_ARRAY)
            .with(self.op_txn, Type::INT4_ARRAY)
            .with(self.op_side, Type::BOOL_ARRAY)
            .with(self.op_kind, Type::INT4_ARRAY)
            .with(self.op_key, Type::BYTEA_ARRAY)
            .with(self.op_end, Type::BYTEA_ARRAY)
            .with(self.op_value, Type::BYTEA_ARRAY)
            .with(self.op_number, Type::INT8_ARRAY)
            .with(self.op_flags, Type::INT4_ARRAY)
            .only_by_age(self.by_age_op, self.by_age);
        Write { call, bytes: self.bytes, notification: self.notification }
    }
}

/// Returns the faster `put` call if the batch puts one key and has at most one guard, on that same key.
pub(crate) fn put_one(batch: &Batch, recovery_delay: Duration) -> Option<Write> {
    let [Op::Put { key, value, lease, previous }] = &batch.ops[..] else { return None };
    let wanted = match &batch.guards[..] {
        [] => None,
        [guard] if guard.key() == key => Some(wanted(guard)),
        _ => return None,
    };
    let call = Call::new("put")
        .bytes(key.clone().into_bytes())
        .bytes(value.clone())
        .number(lease.as_ref().map(lease_number))
        .number(wanted)
        .with(delay_flags(recovery_delay) | if *previous { PREVIOUS } else { 0 }, Type::INT4);
    let mut notification = Notification::default();
    notification.key(key.as_bytes());
    Some(Write { call, bytes: key.len() + value.len(), notification })
}

/// Encodes a guard as the argument `wanted` of `put`.
pub(crate) fn wanted(guard: &Guard) -> i64 {
    match guard {
        Guard::Absent(_) => 0,
        Guard::Present(_) => -1,
        // No write has this revision.
        Guard::Unchanged(_, Revision::ZERO) => -2,
        Guard::Unchanged(_, revision) => number(*revision),
    }
}

/// Encodes a handle's recovery delay for the flags of its puts.
fn delay_flags(delay: Duration) -> i32 {
    let tenths = delay.min(LONGEST_DELAY).as_nanos().div_ceil(100_000_000);
    i32::try_from((tenths + 1) << 8).unwrap_or_default()
}

/// What a condition compares.
const VALUE: i32 = 0;
const CREATED: i32 = 1;
const MODIFIED: i32 = 2;
const VERSION: i32 = 3;
const LEASE: i32 = 4;

fn on_range(kind: i32, range: &KeyRange) -> Step {
    let Bounds { first, until } = bounds(range);
    Step { kind, key: first.into(), end: Some(until), ..Step::default() }
}

fn list(range: &KeyRange, scan: &Scan) -> Step {
    let kind = if scan.reverse { LIST_REVERSE } else { LIST };
    Step { number: limit(scan), flags: flags(scan), ..on_range(kind, range) }
}

pub(crate) fn limit(scan: &Scan) -> Option<i64> {
    if scan.count_only { Some(0) } else { scan.limit.map(bigint) }
}

pub(crate) fn flags(scan: &Scan) -> i32 {
    let contents = match (scan.keys_only, ByAge::of(scan)) {
        (false, _) => 0,
        // The filter compares the entries' revisions.
        (true, Some(_)) => NAMES,
        (true, None) => NAMES | WITHOUT_REVISIONS,
    };
    contents | if scan.total || scan.count_only { COUNT } else { 0 }
}

fn index(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}

/// The rows that `write` returned, by operation.
struct ReplyRows {
    /// Whether the conditions of the outermost transaction held, and the revision after it.
    succeeded: bool,
    revision: Revision,
    rows: HashMap<i32, Vec<ReplyRow>>,
    /// The last transaction and operation that were visited.
    txn: i32,
    op: i32,
}

impl ReplyRows {
    /// Builds a transaction's reply. If `ran` is false, only skips its operations.
    fn reply(&mut self, txn: &NativeTxn, ran: bool) -> Result<NativeReply> {
        self.txn += 1;
        let succeeded = match self.txn {
            1 => self.succeeded,
            txn => self.rows.get(&-txn).and_then(|rows| rows.first()?.number).ok_or_else(mismatched)? != 0,
        };
        let mut results = Vec::new();
        for (side, ops) in [(true, &txn.then), (false, &txn.otherwise)] {
            let ran = ran && side == succeeded;
            for op in ops {
                if let NativeOp::Txn(nested) = op {
                    let reply = self.reply(nested, ran)?;
                    results.extend(ran.then_some(NativeResult::Txn(reply)));
                } else if ran {
                    results.push(self.result(op)?);
                } else {
                    self.op += 1;
                }
            }
        }
        Ok(NativeReply { succeeded, revision: self.revision, results })
    }

    /// Builds the result of the next operation. Its first row describes the result, and the others are entries.
    fn result(&mut self, op: &NativeOp) -> Result<NativeResult> {
        self.op += 1;
        let mut rows = self.rows.remove(&self.op).ok_or_else(mismatched)?;
        let first = rows.remove(0);
        let removed = first.number.unwrap_or_default().unsigned_abs();
        let entry = |rows: Vec<ReplyRow>, key: &Key| rows.into_iter().next().map(|row| row.entry(key.clone(), None));
        Ok(match op {
            NativeOp::Write(Op::Put { key, value, .. }) | NativeOp::PutKeeping { key, value: Some(value), .. } => {
                let written = first.entry(key.clone(), Some(value.clone()));
                NativeResult::Written(OpResult::Put { entry: written, previous: entry(rows, key) })
            }
            NativeOp::PutKeeping { key, value: None, .. } => NativeResult::Written(OpResult::Put {
                entry: first.entry(key.clone(), None),
                previous: entry(rows, key),
            }),
            NativeOp::Write(Op::Delete { key, .. }) => {
                NativeResult::Written(OpResult::Deleted { removed, previous: entry(rows, key) })
            }
            NativeOp::Write(Op::DeleteRange { .. }) => {
                NativeResult::Written(OpResult::Deleted { removed, previous: None })
            }
            NativeOp::Get { key } => NativeResult::Get(entry(rows, key)),
            NativeOp::List { scan, .. } => NativeResult::List(page(rows, scan, first.number, self.revision)),
            NativeOp::Txn(_) => return Err(mismatched()),
        })
    }
}

pub(crate) fn page(rows: Vec<ReplyRow>, scan: &Scan, count: Option<i64>, revision: Revision) -> Page {
    let mut page = Page { count: count.map(i64::unsigned_abs), revision, ..Page::default() };
    if scan.keys_only {
        page.names = rows.into_iter().filter_map(|row| row.key).collect();
    } else {
        page.entries = rows.into_iter().map(|row| row.entry(Key::new(Bytes::new()), None)).collect();
    }
    page
}

/// Builds the reply to `txn` from the rows that `write` or `put` has returned.
pub(crate) fn reply(txn: &NativeTxn, reply: Vec<ReplyRow>) -> Result<NativeReply> {
    let mut rows: HashMap<i32, Vec<ReplyRow>> = HashMap::new();
    for row in reply {
        rows.entry(row.op).or_default().push(row);
    }
    let whole = rows.remove(&0).and_then(|mut rows| rows.pop()).ok_or_else(mismatched)?;
    ReplyRows { succeeded: whole.part != 0, revision: revision(whole.number), rows, txn: 0, op: 0 }.reply(txn, true)
}

/// Returns the error for rows that do not fit the request. The writes may still have been applied.
fn mismatched() -> Error {
    unexpected().with_retry(Retry::Ambiguous)
}
