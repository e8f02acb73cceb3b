//! Tests slow members behind a gateway such as nginx's `grpc_pass`, which accepts connections and answers pings however
//! slow the members are.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, Response};
use kvdb_core::{Backend, Key, Options, Read};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::helpers::{LIMIT, backend, put};

/// A gRPC message with only a header at revision 2. It is a valid reply to a put and to a get.
const REPLY: Bytes = Bytes::from_static(&[0, 0, 0, 0, 4, 0x0a, 2, 0x18, 2]);

#[derive(Default)]
struct Counts {
    connections: AtomicUsize,
    /// Without health checks.
    calls: AtomicUsize,
}

struct Gateway {
    store: Arc<dyn Backend>,
    counts: Arc<Counts>,
}

impl Gateway {
    /// `due` gets the number of earlier calls, and returns when to reply.
    async fn start(due: impl Fn(usize) -> Instant + Copy + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options::new().set("dial_timeout", "60s").set("keep_alive_time", "1h");
        let store = backend(&[listener.local_addr().unwrap().to_string()], options).await.unwrap();
        let counts = Arc::new(Counts::default());
        let counted = Arc::clone(&counts);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                counted.connections.fetch_add(1, SeqCst);
                let counts = Arc::clone(&counted);
                tokio::spawn(async move {
                    let Ok(mut connection) = h2::server::handshake(socket).await else { return };
                    while let Some(Ok((request, reply))) = connection.accept().await {
                        let is_counted = !request.uri().path().contains("Health");
                        let due = due(counts.calls.fetch_add(is_counted.into(), SeqCst));
                        tokio::spawn(reply_at(due, request, reply));
                    }
                });
            }
        });
        Self { store, counts }
    }

    async fn get(&self) {
        timeout(LIMIT, self.store.get(&Key::from("a"), &Read::default())).await.unwrap().unwrap();
    }
}

/// A dropped request would reset its stream.
async fn reply_at(
    due: Instant,
    _request: http::Request<h2::RecvStream>,
    mut reply: h2::server::SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    sleep_until(due).await;
    let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let mut body = reply.send_response(head, false)?;
    body.send_data(REPLY, false)?;
    body.send_trailers(HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from(0))]))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn puts_wait_for_a_member_that_pauses_behind_a_gateway() {
    let end_of_pause = Instant::now() + Duration::from_secs(6);
    let gateway = Gateway::start(move |_| end_of_pause).await;
    for result in join_all(["a", "b", "c"].map(|key| put(&*gateway.store, key))).await {
        result.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_is_sent_again_if_a_gateway_has_passed_it_to_a_frozen_member() {
    let gateway =
        Gateway::start(|earlier| Instant::now() + if earlier == 0 { LIMIT * 2 } else { Duration::ZERO }).await;
    gateway.get().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_member_that_is_always_slow_is_not_checked_for_each_call() {
    let gateway = Gateway::start(|_| Instant::now() + Duration::from_millis(800)).await;
    gateway.get().await;
    gateway.get().await;
    sleep(Duration::from_secs(2)).await;
    let connections = gateway.counts.connections.load(SeqCst);
    let calls = gateway.counts.calls.load(SeqCst);
    for _ in 0..4 {
        gateway.get().await;
        put(&*gateway.store, "a").await.unwrap();
    }
    // None on an idle machine. On a busy one, a reply can be late.
    assert!(gateway.counts.connections.load(SeqCst) - connections < 8);
    assert!(gateway.counts.calls.load(SeqCst) - calls - 8 < 8);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_get_that_is_not_polled_for_a_while_is_sent_once() {
    let gateway = Gateway::start(|_| Instant::now()).await;
    gateway.get().await;
    let mut get = Box::pin(gateway.get());
    assert!(futures_util::poll!(&mut get).is_pending());
    let counts = || [&gateway.counts.calls, &gateway.counts.connections].map(|count| count.load(SeqCst));
    sleep(Duration::from_secs(4)).await;
    let before = counts();
    get.await;
    sleep(Duration::from_millis(500)).await;
    assert_eq!(counts(), before);
}
