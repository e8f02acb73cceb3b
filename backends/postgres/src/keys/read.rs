//! Reads of keys.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::future::{BoxFuture, try_join_all};
use kvdb_core::{
    Error, Fetched, Key, KeyRange, NativeCompare, NativeOp, NativeReply, NativeResult, NativeTxn, Op, OpResult, Page,
    Read, Result, Revision, Scan,
};
use kvdb_net::Reader;
use tokio_postgres::types::Type;

use crate::call::{Blob, Call, Horizon, number};
use crate::connection::client::Client;
use crate::error::unexpected;
use crate::keys::list::list;

/// The maximum number of gets that share a statement.
pub(crate) const GROUP_KEYS: usize = 64;

impl Reader for Client {
    async fn get_one(self: &Arc<Self>, key: &Key, read: &Read) -> Result<Fetched> {
        get(self, std::slice::from_ref(key), read).await?.pop().ok_or_else(unexpected)
    }

    async fn get_each(self: &Arc<Self>, keys: &[Key]) -> Result<Vec<Option<Fetched>>> {
        Ok(get(self, keys, &Read::default()).await?.into_iter().map(Some).collect())
    }
}

/// Reads keys at one revision.
pub(crate) async fn get(client: &Arc<Client>, keys: &[Key], read: &Read) -> Result<Vec<Fetched>> {
    let wanted: Vec<Blob> = keys.iter().map(|key| Blob(key.clone().into_bytes())).collect();
    let call = Call::new("get").with(wanted, Type::BYTEA_ARRAY).number(read.at.map(number));
    let mut rows = client.ask(call).await?.into_iter();
    let revision = rows.next().ok_or_else(unexpected)?.horizon()?.readable(read.at)?;
    let mut fetched: Vec<Fetched> = keys.iter().map(|_| Fetched { entry: None, revision }).collect();
    for row in rows {
        let index = usize::try_from(row.op).unwrap_or_default().wrapping_sub(1);
        if let (Some(fetched), Some(key)) = (fetched.get_mut(index), keys.get(index)) {
            fetched.entry = Some(row.entry(key.clone(), None));
        }
    }
    Ok(fetched)
}

pub(crate) async fn horizon(client: &Arc<Client>) -> Result<Horizon> {
    client.ask(Call::new("read_horizon")).await?.first().ok_or_else(unexpected)?.horizon()
}

/// Returns whether the store has skipped this revision, so that a write with it belongs to a copy that no longer exists.
pub(crate) async fn has_lost(client: &Arc<Client>, revision: Revision) -> Result<bool> {
    let call = Call::new("get").with(Vec::<Blob>::new(), Type::BYTEA_ARRAY).number(number(revision));
    Ok(client.ask(call).await?.first().ok_or_else(unexpected)?.is_of_lost_revision())
}

/// Returns the reply that `write` would send on an empty store, or `None` if the transaction would put a key.
pub(crate) fn on_empty_store(txn: &NativeTxn) -> Option<NativeReply> {
    let revision = Revision::new(1);
    let run = |op: &NativeOp| match op {
        NativeOp::Write(Op::Put { .. }) | NativeOp::PutKeeping { .. } => None,
        NativeOp::Write(Op::Delete { .. } | Op::DeleteRange { .. }) => {
            Some(NativeResult::Written(OpResult::Deleted { removed: 0, previous: None }))
        }
        NativeOp::Get { .. } => Some(NativeResult::Get(None)),
        NativeOp::List { .. } => Some(NativeResult::List(Page { count: Some(0), revision, ..Page::default() })),
        NativeOp::Txn(nested) => on_empty_store(nested).map(NativeResult::Txn),
    };
    let succeeded = txn.compares.iter().all(|compare| compare.holds(None));
    let ops = txn.branch(succeeded);
    Some(NativeReply { succeeded, revision, results: ops.iter().map(run).collect::<Option<_>>()? })
}

/// Evaluates a read-only transaction with separate reads at one revision. A passive handle can't use the SQL function `write`,
/// because its first call on a copy of a store makes the revisions jump.
pub(crate) async fn txn(client: &Arc<Client>, txn: &NativeTxn) -> Result<NativeReply> {
    txn_at(client, txn, horizon(client).await?.newest).await
}

/// The reads run concurrently, so that a large transaction doesn't take a round trip for each.
fn txn_at<'a>(client: &'a Arc<Client>, txn: &'a NativeTxn, revision: Revision) -> BoxFuture<'a, Result<NativeReply>> {
    let holds = move |compare: &'a NativeCompare| async move {
        let entries = whole_page(client, &compare.range, Scan::default(), revision).await?.entries;
        Ok::<_, Error>(compare.holds(entries.first()) && entries.iter().all(|entry| compare.holds(Some(entry))))
    };
    let run = move |op: &'a NativeOp| async move {
        Ok(match op {
            NativeOp::Get { key } => {
                let range = KeyRange::single(key.clone());
                NativeResult::Get(whole_page(client, &range, Scan::default(), revision).await?.entries.pop())
            }
            NativeOp::List { range, scan } => {
                NativeResult::List(whole_page(client, range, scan.clone(), revision).await?)
            }
            NativeOp::Txn(nested) => NativeResult::Txn(txn_at(client, nested, revision).await?),
            NativeOp::Write(_) | NativeOp::PutKeeping { .. } => return Err(unexpected()),
        })
    };
    Box::pin(async move {
        let succeeded = !try_join_all(txn.compares.iter().map(holds)).await?.contains(&false);
        let ops = txn.branch(succeeded);
        Ok(NativeReply { succeeded, revision, results: try_join_all(ops.iter().map(run)).await? })
    })
}

/// Lists a range at `revision`, and joins the pages.
async fn whole_page(client: &Arc<Client>, range: &KeyRange, mut scan: Scan, revision: Revision) -> Result<Page> {
    scan.read.at = Some(revision);
    let mut pages = list(client, range, &scan);
    let mut all = pages.try_next().await?.ok_or_else(unexpected)?;
    while let Some(page) = pages.try_next().await? {
        all.entries.extend(page.entries);
        all.names.extend(page.names);
    }
    Ok(all)
}
