//! Reads of keys.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::future::{BoxFuture, try_join_all};
use kvdb_core::{
    Error, Fetched, Key, KeyRange, NativeCompare, NativeOp, NativeReply, NativeResult, NativeTxn, Page, Read, Result,
    Revision, Scan,
};
use kvdb_net::{compacted, future_revision};
use tokio_postgres::types::Type;

use crate::call::{Blob, Call, Horizon, number};
use crate::connection::state::Client;
use crate::error::unexpected;
use crate::keys::list::list;
use crate::upkeep::horizon;

/// Reads keys at one revision.
pub(crate) async fn get(client: &Arc<Client>, keys: &[Key], read: &Read) -> Result<Vec<Fetched>> {
    let wanted: Vec<Blob> = keys.iter().map(|key| Blob(key.clone().into_bytes())).collect();
    let call = Call::new("get").with(wanted, Type::BYTEA_ARRAY).number(read.at.map(number));
    let mut rows = client.ask(call).await?.into_iter();
    let now = rows.next().ok_or_else(unexpected)?.horizon()?;
    let revision = readable(read.at, &now)?;
    let mut fetched: Vec<Fetched> = keys.iter().map(|_| Fetched { entry: None, revision }).collect();
    for row in rows {
        let index = usize::try_from(row.op).unwrap_or_default().wrapping_sub(1);
        if let (Some(fetched), Some(key)) = (fetched.get_mut(index), keys.get(index)) {
            fetched.entry = Some(row.entry(key.clone(), None));
        }
    }
    Ok(fetched)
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
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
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

/// Returns the revision to read at.
///
/// # Errors
/// Returns `FutureRevision` or `Compacted` if `at` is outside the history.
pub(crate) fn readable(at: Option<Revision>, now: &Horizon) -> Result<Revision> {
    match at {
        None => Ok(now.newest),
        Some(at) if at > now.newest => Err(future_revision(now.newest)),
        Some(at) if at < now.oldest => Err(compacted(now.oldest)),
        Some(at) => Ok(at),
    }
}
