//! Sends a handle's concurrent writes in one run of the script. Each has its own conditions, outcome and revision.

use std::borrow::Cow;
use std::mem::DropGuard;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::{
    Batch, Error, Guard, NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn, Op, OpResult, Result, Retry,
    Revision,
};
use kvdb_net::{Call, Courier, Effect, Grouping, Lane, PlainPut, PutSet, Results};
use redis::Value;

use crate::connection::client::Client;
use crate::error::{failed, refused, unexpected};
use crate::keys::packed::PackedArray;
use crate::keys::txn;
use crate::record::entry;
use crate::script::{Reply, ScriptRequest};

/// The limits of a group. They keep its script short, because the server does nothing else in the meantime.
const CALLS: usize = 64;
const BYTES: usize = 256 << 10;

/// How many bytes a condition or an operation counts for in a group, which covers a usual key.
const ITEM_BYTES: usize = 256;

pub(crate) enum Write {
    Commit(Batch),
    Txn(NativeTxn),
}

impl Write {
    fn txn(&self) -> Cow<'_, NativeTxn> {
        match self {
            Self::Commit(batch) => Cow::Owned(batch.into()),
            Self::Txn(txn) => Cow::Borrowed(txn),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Commit(batch) => batch.guards.len() * ITEM_BYTES + batch.ops.iter().map(write_bytes).sum::<usize>(),
            Self::Txn(txn) => txn_bytes(txn),
        }
    }
}

fn write_bytes(op: &Op) -> usize {
    ITEM_BYTES + if let Op::Put { value, .. } = op { value.len() } else { 0 }
}

fn txn_bytes(txn: &NativeTxn) -> usize {
    let compares = txn.compares.iter().map(|compare| match &compare.subject {
        NativeSubject::Value(value) => ITEM_BYTES + value.len(),
        _ => ITEM_BYTES,
    });
    let ops = txn.then.iter().chain(&txn.otherwise).map(|op| match op {
        NativeOp::Write(op) => write_bytes(op),
        NativeOp::PutKeeping { value, .. } => ITEM_BYTES + value.as_ref().map_or(0, Bytes::len),
        NativeOp::Get { .. } | NativeOp::List { .. } => ITEM_BYTES,
        NativeOp::Txn(nested) => txn_bytes(nested),
    });
    compares.chain(ops).sum()
}

/// A handle's writes.
#[derive(Debug)]
pub(crate) struct Writer(Lane<WriteCourier>);

impl Writer {
    pub(crate) fn start(client: &Arc<Client>) -> Self {
        Self(Lane::start(WriteCourier(Arc::clone(client)), Grouping::prompt(CALLS, BYTES)))
    }

    pub(crate) async fn write(&self, write: Write) -> Result<NativeReply> {
        // A cancelled write may be applied with its group, and no read may show it before the server has been confirmed.
        let pending = DropGuard::new(&self.0.courier().0, |client| {
            if let Some(confirmations) = client.present().as_ref().and_then(|link| link.confirmations.as_ref()) {
                confirmations.doubt();
            }
        });
        let bytes = write.bytes();
        let result = self.0.call(write, bytes).await;
        DropGuard::dismiss(pending);
        result
    }
}

/// Runs one transaction.
pub(crate) async fn run(client: &Arc<Client>, txn: &NativeTxn) -> Result<NativeReply> {
    let request = txn::request(txn)?;
    let mut reply = client.run(&request).await?;
    txn::reply(txn, &mut reply.values, reply.revision).map_err(|error| unreadable(error, request.call))
}

fn unreadable(error: Error, call: Call) -> Error {
    error.with_retry(Effect::Unreadable.retry(call))
}

struct WriteCourier(Arc<Client>);

impl Courier for WriteCourier {
    type Request = Write;
    type Reply = NativeReply;
    const CALL: Call = Call::Write;

    async fn send_alone(&self, write: &Write) -> Result<NativeReply> {
        run(&self.0, &write.txn()).await
    }

    async fn send_together(&self, writes: &[Write]) -> Result<Results<NativeReply>> {
        let mut set = PutSet::default();
        let is_set = writes.iter().all(|write| matches!(write, Write::Commit(batch) if set.add(batch)));
        let results = if is_set { self.put_set(&set).await } else { self.run_in_turn(writes).await };
        match results {
            // The server has applied none of the writes, perhaps because of one. Each now goes alone, and gets its own result.
            Err(error) if error.retry() != Retry::Ambiguous => Ok(Vec::new()),
            results => results,
        }
    }
}

impl WriteCourier {
    async fn run_shared(&self, request: ScriptRequest) -> Result<Reply> {
        self.0.run(&ScriptRequest { is_shared: true, ..request }).await
    }

    /// Runs the command `puts` of `lua/puts.lua`.
    async fn put_set(&self, set: &PutSet<'_>) -> Result<Results<NativeReply>> {
        let mut conditions = PackedArray::new();
        for put in &set.puts {
            match put.condition {
                None => conditions.number(0),
                Some(Guard::Absent(_)) => conditions.boolean(false),
                Some(Guard::Present(_)) => conditions.boolean(true),
                Some(Guard::Unchanged(_, revision)) => conditions.string(&revision.get().to_be_bytes()),
            };
        }
        let mut arguments = vec![conditions.finish()];
        arguments.extend(set.puts.iter().map(|put| put.value.clone()));
        let keys = set.puts.iter().map(|put| put.key).chain(set.absent.iter().copied());
        arguments.extend(keys.map(|key| key.clone().into_bytes()));
        let reply = self.run_shared(ScriptRequest::growing("puts", arguments)).await?;
        let results = set.puts.iter().zip(reply.values.rest());
        let results = results.map(|(put, result)| put_reply(put, result, reply.revision));
        Ok(results.map(|result| result.map_err(|error| unreadable(error, Call::Write)).transpose()).collect())
    }

    async fn run_in_turn(&self, writes: &[Write]) -> Result<Results<NativeReply>> {
        let txns: Vec<_> = writes.iter().map(Write::txn).collect();
        let reply = self.run_shared(txn::plan(txns.iter().map(Cow::as_ref))?).await?;
        let results = txns.iter().zip(reply.values.rest()).map(|(txn, reply)| match reply {
            Value::ServerError(error) => Some(Err(self.0.assume_passing(refused(&error, Call::Write)))),
            reply => txn_reply(txn, reply).unwrap_or_else(|error| Some(Err(unreadable(error, Call::Write)))),
        });
        Ok(results.collect())
    }
}

/// Decodes the result of a put in a set. Returns `None` if the put must be sent alone.
fn put_reply(put: &PlainPut<'_>, result: Value, revision: Revision) -> Result<Option<NativeReply>> {
    match result {
        Value::Nil => Ok(None),
        Value::Int(0) => Ok(Some(NativeReply { succeeded: false, revision, results: Vec::new() })),
        Value::BulkString(head) => {
            let mut entry = entry(put.key, head.into())?.ok_or_else(unexpected)?;
            entry.value = put.value.clone();
            let revision = entry.modified;
            let results = vec![NativeResult::Written(OpResult::Put { entry, previous: None })];
            Ok(Some(NativeReply { succeeded: true, revision, results }))
        }
        _ => Err(unexpected()),
    }
}

/// Decodes the reply to a transaction in a group. It is `None` if the transaction must be sent alone.
///
/// # Errors
/// The outer error means that the reply has an unknown form.
fn txn_reply(txn: &NativeTxn, reply: Value) -> Result<Option<Result<NativeReply>>> {
    let mut reply = Reply::read(reply)?;
    Ok(match reply.status.as_str() {
        "ok" => Some(Ok(txn::reply(txn, &mut reply.values, reply.revision)?)),
        // A lone call opens the store again.
        "stale" => None,
        status => Some(Err(failed(status, reply.values)?)),
    })
}
