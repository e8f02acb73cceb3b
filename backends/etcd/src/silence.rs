//! Finds a connection whose packets vanish while its member accepts new connections.
//!
//! Pings find it too, but etcd allows only one in 5 s. A call has no such limit, so a health check is sent instead.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, TE};
use http_body_util::Full;
use tokio::time::sleep;
use tonic::body::Body;

/// How often a connection is checked.
const PERIOD: Duration = Duration::from_millis(500);

/// Returns a call that needs no right, no leader and no disk. Any reply will do, also a refusal.
pub(crate) fn health_check() -> Option<Request<Body>> {
    let empty_message = Full::new(Bytes::from_static(&[0; 5]));
    let request = Request::post("/grpc.health.v1.Health/Check").header(CONTENT_TYPE, "application/grpc");
    request.header(TE, "trailers").body(Body::new(empty_message)).ok()
}

/// Waits until a connection counts as dead: calls wait, it has received no byte since a health check, and another
/// connection to its member was opened `limit` ago. A member that was only slow has replied on both by then.
///
/// The reader of the connection sets `received`. `check` sends the health check, and `connects` tries a new connection.
pub(crate) async fn until_dead<C: Future, N: Future<Output = bool>>(
    received: &AtomicBool,
    limit: Duration,
    has_calls: impl Fn() -> bool,
    check: impl Fn() -> C,
    connects: impl Fn() -> N,
) {
    let silent_for = |time| async move {
        sleep(time).await;
        !received.load(Relaxed)
    };
    loop {
        received.store(false, Relaxed);
        if !(silent_for(PERIOD).await && has_calls() && silent_for(PERIOD).await && has_calls()) {
            continue;
        }
        let is_dead = async { silent_for(PERIOD).await && connects().await && silent_for(limit).await };
        tokio::select! {
            biased;
            _ = check() => {}
            is_dead = is_dead => if is_dead {
                return;
            },
        }
    }
}
