//! Commits each batch in one round trip.

use bytes::Bytes;
use etcd_client::proto::{PbDeleteResponse, PbPutResponse, PbTxnOpResponse};
use etcd_client::{Compare, DeleteOptions, GetOptions, PutOptions, Txn, TxnOp};
use kvdb_core::{Batch, Entry, Error, Guard, Key, LeaseChange, Op, OpResult, Outcome, Result, Retry, Revision};
use kvdb_net::Call;

use crate::connection::client::Client;
use crate::convert::{entry, lease_of_put, mismatched, shown};
use crate::error::error;
use crate::keys::range::Span;
use crate::keys::txn::lower_compare;

/// Checks the guards and writes the ops.
pub(crate) async fn commit(client: &Client, batch: &Batch) -> Result<Outcome> {
    match (batch.guards.as_slice(), batch.ops.as_slice()) {
        ([], [op]) => single(client, op).await,
        // Boxed, because it would make every caller's future several times larger, and those futures get moved.
        _ => Box::pin(transaction(client, batch)).await,
    }
}

/// Writes one op without conditions.
///
/// A put requests the previous entry, including its value, and derives the create revision and the version from it. A
/// transaction (a put, then a keys-only read) would avoid transferring the old value, but it is slower for the small
/// values that coordination uses. Its throughput relative to a plain put is 0.82 to 0.96 up to 1 KiB, 1.0 at 4 KiB, and
/// 1.2 at 32 KiB (medians of 20 pairs, 1 and 16 tasks, one node without fsync).
async fn single(client: &Client, op: &Op) -> Result<Outcome> {
    let mut kv = client.kv_unbounded();
    let failed = |source| error(Call::Write, source);
    let (revision, result) = match op {
        Op::Put { .. } => {
            let put = put(op, &[]).ok_or_else(mismatched)?;
            let (key, value, options) = put.request()?;
            let response = kv.put(key, value, Some(options)).await.map_err(failed)?.0;
            let revision = shown(response.header.as_ref()).map_err(unsure)?;
            (revision, put.result(response, revision))
        }
        Op::Delete { key, previous } => {
            let options = delete_options(*previous);
            let response = kv.delete(key.as_bytes(), Some(options)).await.map_err(failed)?.0;
            (shown(response.header.as_ref()).map_err(unsure)?, deleted(response))
        }
        Op::DeleteRange { range } => match Span::of(range) {
            Some(span) => {
                let options = DeleteOptions::new().with_range(span.end);
                let response = kv.delete(span.key, Some(options)).await.map_err(failed)?.0;
                (shown(response.header.as_ref()).map_err(unsure)?, deleted(response))
            }
            None => (crate::keys::read::present(client, crate::keys::range::start_key(range)).await?, NOTHING_DELETED),
        },
    };
    Ok(Outcome::Committed { revision, results: vec![result] })
}

async fn transaction(client: &Client, batch: &Batch) -> Result<Outcome> {
    let no_key = || Error::invalid("a condition has an empty key");
    let compares = batch.guards.iter().map(|guard| lower_compare(&guard.into()).ok_or_else(no_key));
    let compares = compares.collect::<Result<Vec<Compare>>>()?;
    let ops = batch.ops.iter().filter_map(|op| lower(op, &batch.guards).transpose());
    let mut ops = ops.collect::<Result<Vec<TxnOp>>>()?;
    let call = if ops.is_empty() { Call::Read } else { Call::Write };
    // For a transaction without operations, etcd does not check that the member is up to date. A read makes it wait
    // until the member has caught up.
    if let (true, Some(guard)) = (ops.is_empty(), batch.guards.first()) {
        ops.push(up_to_date(guard.key().as_bytes().to_vec()));
    }
    let request = Txn::new().when(compares).and_then(ops);
    let response = client.kv_unbounded().txn(request).await.map_err(|source| error(call, source))?.0;
    if !response.succeeded {
        return Ok(Outcome::Conflict);
    }
    let revision = shown(response.header.as_ref()).map_err(unsure)?;
    let mut responses = response.responses.into_iter().filter_map(|response| response.response);
    let results = batch.ops.iter().map(|op| result(op, &batch.guards, &mut responses, revision));
    let results = results.collect::<Option<_>>().ok_or_else(|| unsure(mismatched()))?;
    Ok(Outcome::Committed { revision, results })
}

/// Returns `None` for an op on a range that cannot contain a key.
pub(crate) fn lower(op: &Op, guards: &[Guard]) -> Result<Option<TxnOp>> {
    Ok(match op {
        Op::Put { .. } => Some(put(op, guards).ok_or_else(mismatched)?.op()?),
        Op::Delete { key, previous } => Some(TxnOp::delete(key.as_bytes(), Some(delete_options(*previous)))),
        Op::DeleteRange { range } => {
            Span::of(range).map(|span| TxnOp::delete(span.key, Some(DeleteOptions::new().with_range(span.end))))
        }
    })
}

/// Builds the result of `op` from the next reply. An op that was not sent to etcd consumes no reply.
pub(crate) fn result(
    op: &Op,
    guards: &[Guard],
    responses: &mut impl Iterator<Item = PbTxnOpResponse>,
    revision: Revision,
) -> Option<OpResult> {
    if let Op::DeleteRange { range } = op
        && Span::of(range).is_none()
    {
        return Some(NOTHING_DELETED);
    }
    match responses.next()? {
        PbTxnOpResponse::ResponsePut(response) => Some(put(op, guards)?.result(response, revision)),
        PbTxnOpResponse::ResponseDeleteRange(response) => Some(deleted(response)),
        _ => None,
    }
}

fn put<'a>(op: &'a Op, guards: &[Guard]) -> Option<Put<'a>> {
    let Op::Put { key, value, lease, previous } = op else { return None };
    let fresh = guards.iter().any(|guard| matches!(guard, Guard::Absent(absent) if absent == key));
    Some(Put { key, value: Some(value), lease: LeaseChange::Set(lease.clone()), fresh, previous: *previous })
}

/// Returns a count-only read, which makes the member wait until it has applied all committed writes.
pub(crate) fn up_to_date(key: Vec<u8>) -> TxnOp {
    TxnOp::get(key, Some(GetOptions::new().with_count_only()))
}

/// Marks an error as ambiguous. Used when a write was applied but its result cannot be read.
pub(crate) fn unsure(error: Error) -> Error {
    error.with_retry(Retry::Ambiguous)
}

/// A put. Its create revision and version are derived from the previous entry, which etcd returns in the reply. `fresh`
/// means that a guard ensures the key is absent, so the previous entry is not requested.
pub(crate) struct Put<'a> {
    pub(crate) key: &'a Key,
    /// `None` keeps the value.
    pub(crate) value: Option<&'a Bytes>,
    pub(crate) lease: LeaseChange,
    pub(crate) fresh: bool,
    pub(crate) previous: bool,
}

impl Put<'_> {
    /// # Errors
    /// Returns `LeaseNotFound` if the lease id is not valid for etcd.
    pub(crate) fn request(&self) -> Result<(Vec<u8>, Vec<u8>, PutOptions)> {
        let mut options = PutOptions::new();
        if !self.fresh {
            options = options.with_prev_key();
        }
        match &self.lease {
            LeaseChange::Set(lease) => options = options.with_lease(lease_of_put(lease.as_ref())?),
            LeaseChange::Keep => options = options.with_ignore_lease(),
        }
        let value = self.value.map(|value| value.to_vec());
        if value.is_none() {
            options = options.with_ignore_value();
        }
        Ok((self.key.as_bytes().to_vec(), value.unwrap_or_default(), options))
    }

    pub(crate) fn op(&self) -> Result<TxnOp> {
        let (key, value, options) = self.request()?;
        Ok(TxnOp::put(key, value, Some(options)))
    }

    /// Returns the entry that the write at `revision` stored.
    pub(crate) fn result(&self, response: PbPutResponse, revision: Revision) -> OpResult {
        let previous = response.prev_kv.map(entry);
        let before: Option<&Entry> = previous.as_ref();
        let entry = Entry {
            key: self.key.clone(),
            value: self.value.or(before.map(|entry| &entry.value)).cloned().unwrap_or_default(),
            created: before.map_or(revision, |entry| entry.created),
            modified: revision,
            version: before.map_or(Some(0), |entry| entry.version).map(|version| version + 1),
            lease: match &self.lease {
                LeaseChange::Set(lease) => lease.clone(),
                LeaseChange::Keep => before.and_then(|entry| entry.lease.clone()),
            },
            ttl: None,
        };
        OpResult::Put { entry, previous: previous.filter(|_| self.previous) }
    }
}

fn delete_options(previous: bool) -> DeleteOptions {
    if previous { DeleteOptions::new().with_prev_key() } else { DeleteOptions::new() }
}

fn deleted(response: PbDeleteResponse) -> OpResult {
    OpResult::Deleted {
        removed: u64::try_from(response.deleted).unwrap_or_default(),
        previous: response.prev_kvs.into_iter().next().map(entry),
    }
}

/// The result of deleting a range that cannot contain a key.
const NOTHING_DELETED: OpResult = OpResult::Deleted { removed: 0, previous: None };
