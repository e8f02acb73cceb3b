//! Asks a member which cluster it belongs to.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use etcd_client::proto::{PbLeaseStatus, PbWatchResponse};
use futures_util::{StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use kvdb_net::Identity;
use tokio::sync::oneshot;
use tonic::Streaming;
use tonic::body::Body;
use tonic::codec::Codec as _;
use tonic_prost::ProstCodec;

use super::{Member, WATCH, require_leader};
use crate::connection::http2::own_call;

/// A gRPC message with a `WatchRequest` that creates a watch of the key `_kvdb/id`.
const WATCH_ONE_KEY: &[u8] = b"\0\0\0\0\x0c\x0a\x0a\x0a\x08_kvdb/id";

#[derive(Clone, Copy, Debug, derive_more::Display)]
#[display("the cluster id {_0:x}")]
pub(super) struct ClusterId(u64);

impl Identity for ClusterId {
    fn contradicts(&self, other: &Self) -> bool {
        self.0 != other.0
    }
}

/// Returns the member's cluster, unless it has no leader, like a member that a restore has left behind.
///
/// The request creates a watch. That needs no login, because etcd reports even a denied watch in a reply with a header.
pub(super) async fn cluster_of(member: Arc<Member>) -> Option<ClusterId> {
    let connection = match member.connection() {
        Some(connection) => connection,
        None => member.open().await.ok()?,
    };
    let mut request = own_call(WATCH, &[])?;
    // `etcd grpc-proxy` stops replying once the client has ended its side of the stream. That side must end with this call, though,
    // or the member keeps the watch for as long as the connection lasts.
    let (_open, ended) = oneshot::channel::<()>();
    let frames = stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from_static(WATCH_ONE_KEY)))]);
    *request.body_mut() = Body::new(StreamBody::new(frames.chain(stream::pending()).take_until(ended)));
    require_leader(&mut request);
    let (head, body) = member.ask(connection.sender.clone(), request).await?.into_parts();
    let decoder = ProstCodec::<PbLeaseStatus, PbWatchResponse>::default().decoder();
    let reply = Streaming::new_response(decoder, body, head.status, None, None).message().await.ok()??;
    // A reply that a proxy has made up has the id 0.
    Some(reply.header?.cluster_id).filter(|id| *id != 0).map(ClusterId)
}
