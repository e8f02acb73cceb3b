//! Leases. Grants, keep-alives and lease reads are safe to retry. A duplicate grant leaves an unused lease, which expires.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::LeaseTimeToLiveOptions;
use etcd_client::proto::{PbLeaseKeepAliveResponse, PbLeaseStatus};
use futures_util::stream;
use http::uri::PathAndQuery;
use kvdb_core::{Error, ErrorKind, Key, LeaseId, LeaseInfo, Result};
use kvdb_net::Call;
use tokio::sync::mpsc;
use tonic::Request;
use tonic_prost::ProstCodec;

use crate::connection::client::Client;
use crate::connection::router::KEEP_ALIVE;
use crate::convert::{lease_number, no_lease};
use crate::error::{error, status_error};

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The server's minimum TTL in seconds. It is 0 until the server grants a longer TTL than requested.
    shortest: AtomicU64,
}

impl Leases {
    pub(crate) fn shortest(&self) -> u64 {
        self.shortest.load(Ordering::Relaxed).max(1)
    }

    /// Grants a lease, rounding `ttl` up to whole seconds (at least one). If the server grants a longer TTL, that is
    /// its minimum: 1.5 election timeouts, rounded up.
    pub(crate) async fn grant(&self, client: &Client, ttl: Duration) -> Result<(LeaseId, Duration)> {
        let whole = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0)).max(1);
        let seconds = i64::try_from(whole).unwrap_or(i64::MAX);
        let grant = || async { client.etcd.lease_client().grant(seconds, None).await };
        let response = client.router.failover.repeat(grant).await.map_err(|source| error(Call::Read, source))?.0;
        let granted = u64::try_from(response.ttl).unwrap_or_default();
        if granted > whole {
            self.shortest.fetch_max(granted, Ordering::Relaxed);
        }
        Ok((LeaseId::Number(response.id), Duration::from_secs(granted)))
    }
}

/// Keeps a lease alive and returns its TTL.
pub(crate) async fn keep_alive(client: &Client, lease: &LeaseId) -> Result<Duration> {
    let number = lease_number(lease).ok_or_else(|| no_lease(lease))?;
    let ttl = client.stream(|| renew(client, number)).await?;
    u64::try_from(ttl).ok().filter(|ttl| *ttl > 0).map(Duration::from_secs).ok_or_else(|| no_lease(lease))
}

/// Sends one keep-alive on a new stream and returns the reply's TTL, which `etcd_client` would discard.
///
/// [`etcd grpc-proxy`](https://github.com/etcd-io/etcd/blob/0739142ee3f1d7a834b618b26748d8bbcf3d6c6b/server/proxy/grpcproxy/lease.go)
/// delays the reply to a second request until its own next renewal, and stops replying once the client half-closes the stream.
async fn renew(client: &Client, id: i64) -> Result<i64> {
    let broken = |status| status_error(Call::Read, status);
    let (sender, mut receiver) = mpsc::channel(1);
    // `etcd_client` does not export the request type, but `PbLeaseStatus` has the same single field.
    sender.try_send(PbLeaseStatus { id }).map_err(|_| ended())?;
    let requests = Request::new(stream::poll_fn(move |context| receiver.poll_recv(context)));
    let (mut grpc, codec) = (client.grpc(), ProstCodec::<PbLeaseStatus, PbLeaseKeepAliveResponse>::default());
    grpc.ready().await.map_err(|_| ended())?;
    let replies = grpc.streaming(requests, PathAndQuery::from_static(KEEP_ALIVE), codec).await.map_err(broken)?;
    let mut replies = replies.into_inner();
    Ok(replies.message().await.map_err(broken)?.ok_or_else(ended)?.ttl)
}

pub(crate) async fn revoke(client: &Client, lease: &LeaseId) -> Result<()> {
    let number = lease_number(lease).ok_or_else(|| no_lease(lease))?;
    client.etcd.lease_client().revoke(number).await.map(drop).map_err(|source| error(Call::Write, source))
}

/// Returns the remaining time of a lease, and its keys.
pub(crate) async fn info(client: &Client, lease: &LeaseId) -> Result<LeaseInfo> {
    let number = lease_number(lease).ok_or_else(|| no_lease(lease))?;
    let options = LeaseTimeToLiveOptions::new().with_keys();
    let response = client.etcd.lease_client().time_to_live(number, Some(options)).await;
    let response = response.map_err(|source| error(Call::Read, source))?.0;
    // For a lease that does not exist, etcd returns the TTL -1 and a granted TTL of 0.
    if response.granted_ttl <= 0 {
        return Err(no_lease(lease));
    }
    let seconds = |ttl: i64| Duration::from_secs(u64::try_from(ttl).unwrap_or_default());
    let mut keys: Vec<Key> = response.keys.into_iter().map(Key::new).collect();
    keys.sort();
    let keys = keys.iter().map(Key::to_string).collect();
    Ok(LeaseInfo::new(seconds(response.granted_ttl), seconds(response.ttl), keys))
}

fn ended() -> Error {
    Error::new(ErrorKind::Unavailable, "etcd ended the keep-alive")
}
