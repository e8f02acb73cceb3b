//! Tests endpoints that respond but can't serve requests: gateways that return their own errors, and learners.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvdb_core::{ErrorKind, Key, KvdbExt, LeaseId, Options, Read, Retry};
use kvdb_servers::EtcdSetup;
use tokio::net::TcpListener;

use crate::helpers::long_timeouts::{backend, open};
use crate::helpers::{ctl, next_value, put, start, until};

/// Starts a server that replies to every call with this HTTP status, and with a gRPC status or else a page. Returns its
/// endpoint and its count of calls.
async fn gateway(status: u16, grpc: Option<(u16, &'static str)>) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (endpoint, calls) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&calls);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            socket.set_nodelay(true).unwrap();
            let calls = Arc::clone(&counted);
            tokio::spawn(async move {
                let Ok(mut connection) = h2::server::handshake(socket).await else { return };
                let mut requests = Vec::new();
                while let Some(Ok((request, mut reply))) = connection.accept().await {
                    // A dropped request resets its stream.
                    requests.push(request);
                    let head = http::Response::builder().status(status);
                    let head = match grpc {
                        Some((code, text)) => head
                            .header("content-type", "application/grpc")
                            .header("grpc-status", code)
                            .header("grpc-message", text),
                        None => head.header("content-type", "text/html"),
                    };
                    if let (Ok(mut body), None) = (reply.send_response(head.body(()).unwrap(), grpc.is_some()), grpc) {
                        body.send_data("<html>Sorry</html>".into(), true).ok();
                    }
                    calls.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    (endpoint, calls)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_of_a_gateway_is_an_outage_whatever_its_status() {
    let pages = [502, 200, 302, 400, 401, 403, 404, 413, 429, 500, 503, 504].map(|status| (status, None));
    let codes = [
        (0, ""),
        (2, ""),
        (3, "bad request"),
        (5, "no route"),
        (7, "RBAC: access denied"),
        (12, ""),
        (13, "internal error"),
        (16, "Jwt is missing"),
    ];
    for (status, grpc) in pages.into_iter().chain(codes.map(|grpc| (200, Some(grpc)))) {
        let store = backend(&[gateway(status, grpc).await.0], Options::new()).await.unwrap();
        for (error, retry) in [
            (store.get(&Key::from("a"), &Read::default()).await.unwrap_err(), Retry::Safe),
            (store.keep_alive(&LeaseId::Number(1)).await.unwrap_err(), Retry::Safe),
            (put(&*store, "a").await.unwrap_err(), Retry::Ambiguous),
        ] {
            assert_eq!((error.kind(), error.retry()), (&ErrorKind::Unavailable, retry), "{status} {grpc:?}: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_watch_outlives_the_errors_of_a_gateway() {
    let (etcd, (gateway, calls)) = (start(EtcdSetup::default()), gateway(502, None).await);
    let kv = open(&[gateway, etcd.endpoints().remove(0)], Options::new()).await.unwrap();
    let mut watch = kv.watch_key("a").await.unwrap();
    let before = calls.load(Ordering::SeqCst);
    etcd.member(0).unwrap().kill().unwrap();
    until("the gateway gets another call", async || calls.load(Ordering::SeqCst) > before).await;
    etcd.restart().unwrap();
    ctl(&etcd, "put app/a 1");
    assert_eq!(next_value(&mut watch).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_handle_leaves_an_endpoint_that_refuses_also_if_the_next_call_comes_late() {
    let etcd = start(EtcdSetup::default());
    for (status, grpc) in [(502, None), (200, Some((14, "etcdserver: no leader")))] {
        let endpoints = [gateway(status, grpc).await.0, etcd.endpoints().remove(0)];
        // A handle begins with any endpoint.
        let store = loop {
            let store = backend(&endpoints, Options::new()).await.unwrap();
            if store.get(&Key::from("a"), &Read::default()).await.is_err() {
                break store;
            }
        };
        // Longer than the first ejection, as the pauses of a watch are after a few attempts.
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        store.get(&Key::from("a"), &Read::default()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_handle_leaves_a_learner_of_etcd_3_6() {
    let etcd = start(EtcdSetup::default());
    let (learner, calls) = gateway(200, Some((9, "etcdserver: rpc not supported for learner"))).await;
    // A handle begins with any endpoint.
    while calls.load(Ordering::SeqCst) == 0 {
        let kv = open(&[learner.clone(), etcd.endpoints().remove(0)], Options::new()).await.unwrap();
        kv.put("a", "1").await.unwrap();
    }
}
