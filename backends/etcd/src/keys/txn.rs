//! If/then/else transactions. etcd evaluates them itself in one round trip, nested ones included.

use etcd_client::proto::{PbRangeResponse, PbTxnOpResponse, PbTxnResponse};
use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp};
use kvdb_core::backend::check_txn;
use kvdb_core::{
    Comparison, Error, ErrorKind, Guard, KeyRange, LeaseId, Limits, NativeCompare, NativeOp, NativeReply, NativeResult,
    NativeSubject, NativeTxn, Op, Result, Revision,
};
use kvdb_net::Call;

use crate::connection::client::Client;
use crate::convert::{entry, lease_number, mismatched, number, shown};
use crate::error::error;
use crate::keys::commit::{self, Put, unsure, up_to_date};
use crate::keys::list::{page_of, scan_options};
use crate::keys::range::Span;

/// How deep transactions may be nested. Each level adds three nested messages to the reply, and the client's decoder
/// accepts fewer than 100.
const DEPTH: usize = 32;

/// Checks and runs a transaction.
pub(crate) async fn run(client: &Client, txn: &NativeTxn, limits: &Limits) -> Result<NativeReply> {
    check(txn, limits)?;
    let call = if txn.has_write() { Call::Write } else { Call::Read };
    let mut request = lower(txn)?;
    // As in a batch, a read makes etcd wait until the member is up to date.
    if request.then.is_empty() && request.otherwise.is_empty() {
        let compared = txn.compares.iter().find_map(|compare| Span::of(&compare.range));
        request.then.extend(compared.map(|span| up_to_date(span.key)));
    }
    let request = request.into_txn();
    let send = |request| async { client.kv_unbounded().txn(request).await };
    let only_gets = txn.then.iter().chain(&txn.otherwise).all(|op| matches!(op, NativeOp::Get { .. }));
    // Boxed, because it is large and writes do not need it.
    let response = if only_gets {
        Box::pin(client.router.failover.read(|| send(request.clone()))).await
    } else {
        send(request).await
    };
    let response = response.map_err(|source| error(call, source))?.0;
    let certain = |error| if call == Call::Write { unsure(error) } else { error };
    let revision = shown(response.header.as_ref()).map_err(certain)?;
    reply(txn, response, revision).ok_or_else(|| certain(mismatched()))
}

/// Checks a transaction against the store's limits.
///
/// # Errors
/// Returns `InvalidArgument` if the nesting is too deep or writes overlap, and `TooLarge` if the transaction exceeds etcd's
/// request size limit.
fn check(txn: &NativeTxn, limits: &Limits) -> Result<()> {
    // This comes first, because the other checks recurse into `txn`.
    if is_deeper(txn, DEPTH) {
        return Err(Error::invalid(format!("transactions may be nested at most {DEPTH} deep")));
    }
    check_txn(txn, limits)?;
    check_once(txn)?;
    let size = size(txn);
    let limit = limits.batch_bytes;
    if size > limit {
        let message = format!("the transaction has {size} bytes of keys and values, the store takes {limit}");
        return Err(Error::new(ErrorKind::TooLarge { limit }, message));
    }
    Ok(())
}

fn is_deeper(txn: &NativeTxn, depth: usize) -> bool {
    depth == 0 || nested(txn).any(|txn| is_deeper(txn, depth - 1))
}

/// Rejects a transaction in which sibling nested transactions could write the same key. etcd rejects two such puts, but
/// accepts a put and a delete of the same key if they are nested deeply enough.
///
/// # Errors
/// Returns `InvalidArgument` if the writes overlap.
fn check_once(txn: &NativeTxn) -> Result<()> {
    for branch in [&txn.then, &txn.otherwise] {
        if !branch.iter().any(|op| matches!(op, NativeOp::Txn(_))) {
            continue;
        }
        let mut earlier: Vec<Span> = Vec::new();
        for op in branch {
            let mut written = Vec::new();
            spans_written(op, &mut written);
            if written.iter().any(|span| earlier.iter().any(|other| span.overlaps(other))) {
                return Err(Error::invalid("a transaction writes a key only once, those inside it included"));
            }
            earlier.append(&mut written);
        }
    }
    nested(txn).try_for_each(check_once)
}

fn spans_written(op: &NativeOp, spans: &mut Vec<Span>) {
    match op {
        NativeOp::Write(Op::Put { key, .. } | Op::Delete { key, .. }) | NativeOp::PutKeeping { key, .. } => {
            spans.extend(Span::of(&KeyRange::single(key.clone())));
        }
        NativeOp::Write(Op::DeleteRange { range }) => spans.extend(Span::of(range)),
        NativeOp::Txn(txn) => txn.then.iter().chain(&txn.otherwise).for_each(|op| spans_written(op, spans)),
        NativeOp::Get { .. } | NativeOp::List { .. } => {}
    }
}

/// Returns the bytes of all keys and values in a transaction, both branches included.
fn size(txn: &NativeTxn) -> usize {
    let range = |range: &KeyRange| Span::of(range).map_or(0, |span| span.key.len() + span.end.len());
    let compares = txn.compares.iter().map(|compare| {
        range(&compare.range) + if let NativeSubject::Value(value) = &compare.subject { value.len() } else { 0 }
    });
    let ops = txn.then.iter().chain(&txn.otherwise).map(|op| match op {
        NativeOp::Write(Op::Put { key, value, .. }) => key.len() + value.len(),
        NativeOp::PutKeeping { key, value, .. } => key.len() + value.as_ref().map_or(0, |value| value.len()),
        NativeOp::Write(Op::Delete { key, .. }) | NativeOp::Get { key } => key.len(),
        NativeOp::Write(Op::DeleteRange { range: span }) | NativeOp::List { range: span, .. } => range(span),
        NativeOp::Txn(txn) => size(txn),
    });
    compares.sum::<usize>() + ops.sum::<usize>()
}

fn nested(txn: &NativeTxn) -> impl Iterator<Item = &NativeTxn> {
    txn.then.iter().chain(&txn.otherwise).filter_map(|op| if let NativeOp::Txn(txn) = op { Some(txn) } else { None })
}

/// A transaction in etcd's form. Unlike a [`Txn`], it can still be inspected and extended.
struct TxnParts {
    compares: Vec<Compare>,
    then: Vec<TxnOp>,
    otherwise: Vec<TxnOp>,
}

impl TxnParts {
    fn into_txn(self) -> Txn {
        Txn::new().when(self.compares).and_then(self.then).or_else(self.otherwise)
    }
}

/// Converts a transaction to etcd's form. If its compares cannot hold, only its `otherwise` branch is sent, without
/// compares.
fn lower(txn: &NativeTxn) -> Result<TxnParts> {
    if never(txn) {
        return Ok(TxnParts { compares: Vec::new(), then: branch(&txn.otherwise, &[])?, otherwise: Vec::new() });
    }
    let compares = txn.compares.iter().filter(|compare| known(compare).is_none()).filter_map(lower_compare);
    Ok(TxnParts {
        compares: compares.collect(),
        then: branch(&txn.then, &absent(txn))?,
        otherwise: branch(&txn.otherwise, &[])?,
    })
}

fn never(txn: &NativeTxn) -> bool {
    txn.compares.iter().any(|compare| known(compare) == Some(false))
}

/// Evaluates a compare locally if it cannot be sent to etcd, because its range cannot contain a key or its lease id is invalid.
fn known(compare: &NativeCompare) -> Option<bool> {
    let NativeCompare { range, comparison, subject } = compare;
    if let NativeSubject::Lease(Some(lease)) = subject
        && lease_number(lease).is_none()
    {
        // A missing lease and all numeric ids sort before any string id.
        return Some(matches!(comparison, Comparison::NotEqual | Comparison::Less));
    }
    if Span::of(range).is_some() {
        return None;
    }
    Some(match subject {
        NativeSubject::Value(_) => false,
        NativeSubject::Created(revision) | NativeSubject::Modified(revision) => {
            comparison.holds(&Revision::ZERO, revision)
        }
        NativeSubject::Version(version) => comparison.holds(&0, version),
        NativeSubject::Lease(lease) => comparison.holds(&None, lease),
    })
}

/// Converts a condition to etcd's form. For an absent key, etcd also treats every comparison of the value as false
/// (`applyCompare`).
pub(crate) fn lower_compare(compare: &NativeCompare) -> Option<Compare> {
    let Span { key, end } = Span::of(&compare.range)?;
    let how = match compare.comparison {
        Comparison::Equal => CompareOp::Equal,
        Comparison::NotEqual => CompareOp::NotEqual,
        Comparison::Less => CompareOp::Less,
        Comparison::Greater => CompareOp::Greater,
        _ => return None,
    };
    let compare = match &compare.subject {
        NativeSubject::Value(value) => Compare::value(key, how, value.as_ref()),
        NativeSubject::Created(revision) => Compare::create_revision(key, how, number(*revision)),
        NativeSubject::Modified(revision) => Compare::mod_revision(key, how, number(*revision)),
        NativeSubject::Version(version) => Compare::version(key, how, number(Revision::new(*version))),
        NativeSubject::Lease(lease) => {
            Compare::lease(key, how, lease.as_ref().and_then(LeaseId::number).unwrap_or_default())
        }
    };
    Some(if end.is_empty() { compare } else { compare.with_range(end) })
}

/// Returns the keys that must be absent if the compares hold. etcd need not look up their previous entries.
fn absent(txn: &NativeTxn) -> Vec<Guard> {
    let is_absent = |compare: &&NativeCompare| {
        compare.comparison == Comparison::Equal && compare.subject == NativeSubject::Created(Revision::ZERO)
    };
    txn.compares
        .iter()
        .filter(is_absent)
        .filter_map(|compare| compare.range.as_single().cloned().map(Guard::Absent))
        .collect()
}

fn branch(ops: &[NativeOp], known: &[Guard]) -> Result<Vec<TxnOp>> {
    ops.iter().filter_map(|op| lower_op(op, known).transpose()).collect()
}

/// Returns `None` for an op on a range that cannot contain a key.
fn lower_op(op: &NativeOp, known: &[Guard]) -> Result<Option<TxnOp>> {
    Ok(match op {
        NativeOp::Write(op) => commit::lower(op, known)?,
        NativeOp::PutKeeping { .. } => put(op).map(|put| put.op()).transpose()?,
        NativeOp::Get { key } => Some(TxnOp::get(key.as_bytes(), Some(GetOptions::new()))),
        NativeOp::List { range, scan } => {
            Span::of(range).map(|span| TxnOp::get(span.key, Some(scan_options(scan).with_range(span.end))))
        }
        NativeOp::Txn(txn) => Some(TxnOp::txn(lower(txn)?.into_txn())),
    })
}

fn put(op: &NativeOp) -> Option<Put<'_>> {
    let NativeOp::PutKeeping { key, value, lease, previous } = op else { return None };
    Some(Put { key, value: value.as_ref(), lease: lease.clone(), fresh: false, previous: *previous })
}

/// Returns the results in the order of the branch that ran. All have the revision of the whole transaction.
fn reply(txn: &NativeTxn, response: PbTxnResponse, revision: Revision) -> Option<NativeReply> {
    let succeeded = response.succeeded && !never(txn);
    let branch = txn.branch(succeeded);
    let mut responses = response.responses.into_iter().filter_map(|response| response.response);
    let results = branch.iter().map(|op| result(op, &mut responses, revision)).collect::<Option<_>>()?;
    Some(NativeReply { succeeded, revision, results })
}

fn result(
    op: &NativeOp,
    responses: &mut impl Iterator<Item = PbTxnOpResponse>,
    revision: Revision,
) -> Option<NativeResult> {
    match op {
        NativeOp::Write(op) => return commit::result(op, &[], responses, revision).map(NativeResult::Written),
        NativeOp::List { range, scan } if Span::of(range).is_none() => {
            return Some(NativeResult::List(page_of(PbRangeResponse::default(), scan, revision)));
        }
        _ => {}
    }
    Some(match (op, responses.next()?) {
        (_, PbTxnOpResponse::ResponsePut(response)) => NativeResult::Written(put(op)?.result(response, revision)),
        (NativeOp::Get { .. }, PbTxnOpResponse::ResponseRange(response)) => {
            NativeResult::Get(response.kvs.into_iter().next().map(entry))
        }
        (NativeOp::List { scan, .. }, PbTxnOpResponse::ResponseRange(response)) => {
            NativeResult::List(page_of(response, scan, scan.read.at.unwrap_or(revision)))
        }
        (NativeOp::Txn(txn), PbTxnOpResponse::ResponseTxn(response)) => {
            NativeResult::Txn(reply(txn, response, revision)?)
        }
        _ => return None,
    })
}
