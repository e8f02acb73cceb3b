//! Reads keys, and builds the errors for compacted and future revisions.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::proto::{PbRangeResponse, PbTxnOpResponse};
use etcd_client::{GetOptions, GetResponse, Txn, TxnOp, WatchOptions};
use kvdb_core::{Consistency, Error, ErrorKind, Fetched, Key, Read, Result, Revision};
use kvdb_net::{Call, Reader, compacted, future_revision};

use crate::connection::client::Client;
use crate::connection::cluster::Cluster;
use crate::convert::{entry, number, revision, shown};
use crate::error::error;

/// How long to wait for a member to reject a watch on compacted history. etcd checks every 100 ms.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of gets that share a transaction.
pub(crate) const GROUP_KEYS: usize = 64;

/// The revision and the consistency of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadMode {
    /// A past revision, or 0 for the present state.
    at: i64,
    /// Whether the member may reply from its local state, which can be stale.
    stale: bool,
}

impl ReadMode {
    pub(crate) fn of(read: &Read) -> Self {
        // The empty store is at revision 1. For etcd, 0 means the present state.
        Self { at: read.at.map_or(0, |at| number(at).max(1)), stale: read.consistency == Consistency::Stale }
    }

    /// Reads a past revision from any member. A member that has reached the revision returns complete data for it.
    pub(crate) fn pinned(at: Revision) -> Self {
        Self { at: number(at).max(1), stale: true }
    }

    pub(crate) fn options(self) -> GetOptions {
        let options = GetOptions::new().with_revision(self.at);
        if self.stale { options.with_serializable() } else { options }
    }

    /// Makes the next attempt linearizable. Returns whether to retry, which helps if a stale read hit a lagging member.
    pub(crate) fn freshen(&mut self, failed: &Error) -> bool {
        std::mem::take(&mut self.stale) && matches!(failed.kind(), ErrorKind::FutureRevision { .. })
    }
}

impl Reader for Cluster {
    async fn get_one(self: &Arc<Self>, key: &Key, read: &Read) -> Result<Fetched> {
        get(&*self.client()?, key, read).await
    }

    /// A transaction without writes is a linearizable read, and does not go through the log.
    async fn get_each(self: &Arc<Self>, keys: &[Key]) -> Result<Vec<Option<Fetched>>> {
        let client = self.client()?;
        let send = || async {
            let gets: Vec<TxnOp> = keys.iter().map(|key| TxnOp::get(key.as_bytes(), None)).collect();
            client.kv_unbounded().txn(Txn::new().and_then(gets)).await
        };
        let response = client.router.failover.read(send).await.map_err(|source| error(Call::Read, source))?.0;
        let revision = shown(response.header.as_ref())?;
        let fetched = response.responses.into_iter().map(|op| match op.response {
            Some(PbTxnOpResponse::ResponseRange(range)) => {
                Some(Fetched { entry: range.kvs.into_iter().next().map(entry), revision })
            }
            _ => None,
        });
        Ok(fetched.collect())
    }
}

pub(crate) async fn get(client: &Client, key: &Key, read: &Read) -> Result<Fetched> {
    let mut mode = ReadMode::of(read);
    loop {
        let get = || async move { client.kv_unbounded().get(key.as_bytes(), Some(mode.options())).await };
        let failed = match client.router.failover.read(get).await {
            Ok(GetResponse(response)) => {
                let revision = read.at.map_or_else(|| shown(response.header.as_ref()), Ok)?;
                return Ok(Fetched { entry: response.kvs.into_iter().next().map(entry), revision });
            }
            Err(source) => error(Call::Read, source),
        };
        if !mode.freshen(&failed) {
            return Err(explain(client, key.as_bytes().to_vec(), read.at, failed).await);
        }
    }
}

/// Returns the store's current revision, using a count-only read of `key`.
pub(crate) async fn present(client: &Client, key: Vec<u8>) -> Result<Revision> {
    shown(range(client, &key, GetOptions::new().with_count_only()).await?.header.as_ref())
}

pub(crate) async fn range(client: &Client, key: &[u8], options: GetOptions) -> Result<PbRangeResponse> {
    let get = || async { client.kv_unbounded().get(key, Some(options.clone())).await };
    Ok(client.router.failover.repeat(get).await.map_err(|source| error(Call::Read, source))?.0)
}

/// Returns the current member's revision. This needs no key permissions.
pub(crate) async fn at_member(client: &Client) -> Result<Revision> {
    let status = client.etcd.maintenance_client().status().await.map_err(|source| error(Call::Read, source))?.0;
    shown(status.header.as_ref())
}

/// Adds the current or oldest revision to a `FutureRevision` or `Compacted` error, because etcd's reply omits it.
pub(crate) async fn explain(client: &Client, key: Vec<u8>, at: Option<Revision>, failed: Error) -> Error {
    match failed.kind() {
        ErrorKind::FutureRevision { .. } => match (present(client, key).await, at) {
            // The store may have reached `at` since the read failed, so cap the reported revision at `at - 1`.
            (Ok(current), Some(at)) => future_revision(current.min(Revision::new(at.get().saturating_sub(1)))),
            (Ok(current), None) => future_revision(current),
            (Err(error), _) => error,
        },
        ErrorKind::Compacted { .. } => match oldest(client, key).await {
            Ok(oldest) => compacted(oldest),
            Err(error) => error,
        },
        _ => failed,
    }
}

/// Returns the oldest readable revision. etcd reports it only when it cancels a watch on compacted history.
async fn oldest(client: &Client, key: Vec<u8>) -> Result<Revision> {
    let response = async {
        let options = WatchOptions::new().with_start_revision(1);
        let mut stream = client.etcd.watch_client().watch(key, Some(options)).await?;
        while let Some(response) = stream.message().await? {
            if response.0.canceled && response.0.compact_revision != 0 {
                return Ok(Some(revision(response.0.compact_revision)));
            }
            if response.0.canceled || !response.0.created {
                break;
            }
        }
        Ok(None)
    };
    // A member that has not compacted yet does not cancel the watch. It sends events or stays silent.
    let unknown = || Error::new(ErrorKind::Unavailable, "the members do not yet agree on what is compacted");
    match tokio::time::timeout(REFUSAL_TIMEOUT, response).await {
        Ok(Ok(oldest)) => oldest.ok_or_else(unknown),
        Ok(Err(source)) => Err(error(Call::Read, source)),
        Err(_) => Err(unknown()),
    }
}
