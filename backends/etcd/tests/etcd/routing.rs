//! Tests how calls are routed when endpoints are unreachable, misconfigured, or replaced while the handle is open.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvdb_core::{AdminRequest, CallOptions, ErrorKind, Handle, Kvdb, KvdbExt, Options};
use kvdb_etcd::FACTORY;
use kvdb_servers::{EtcdSetup, Tls};

use crate::helpers::{LIMIT, backend, nodes, open, put, refused, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn connect_waits_for_a_server_only_if_it_is_asked_to() {
    let connect = async |endpoint: &str, wait: Option<Duration>| {
        let options = wait.into_iter().fold(Options::new(), Options::connect_wait);
        Handle::connect(&FACTORY, vec![endpoint.to_owned()], "app", &options).await
    };
    let nobody = "127.0.0.1:1";
    connect(nobody, None).await.unwrap();
    refused(connect(nobody, Some(Duration::from_secs(5))).await, &ErrorKind::Unavailable, "");
    let etcd = start(EtcdSetup::default());
    for endpoint in etcd.endpoints() {
        connect(&endpoint, Some(LIMIT)).await.unwrap();
    }
}

/// An endpoint that accepts connections, counts them, and closes them at once.
fn closing() -> (String, Arc<AtomicU64>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let count = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&count);
    std::thread::spawn(move || {
        while let Ok((connection, _)) = listener.accept() {
            counted.fetch_add(1, Ordering::SeqCst);
            drop(connection);
        }
    });
    (endpoint, count)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_dead_endpoint_costs_an_attempt_and_not_each_call() {
    const DEAD_FIRST: u64 = 4;
    const CALLS: u64 = 100;
    let etcd = start(EtcdSetup::default());
    let (dead, attempts) = closing();
    let endpoints = [vec![dead], etcd.endpoints()].concat();
    // Each handle starts with a random endpoint. One that starts with the dead one tries it once and stays with the other.
    let mut dead_first = 0;
    while dead_first < DEAD_FIRST {
        let before = attempts.load(Ordering::SeqCst);
        let store = backend(&endpoints, Options::new()).await.unwrap();
        let mut late = 0;
        for _ in 0..CALLS {
            let sent = Instant::now();
            put(&*store, "a").await.unwrap();
            late += u64::from(sent.elapsed() >= Duration::from_millis(500));
        }
        let tried = attempts.load(Ordering::SeqCst) - before;
        // A late call starts a search, which tries each of two endpoints twice. The check for one cluster tries each once.
        assert!(tried <= 2 + 2 * late, "{tried} attempts for {CALLS} calls, of which {late} were late");
        dead_first += tried.saturating_sub(1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_callers_share_one_attempt_to_connect() {
    let (dead, attempts) = closing();
    let store = backend(&[dead], Options::new()).await.unwrap();
    let calls: Vec<_> = (0..64)
        .map(|_| {
            let store = Arc::clone(&store);
            tokio::spawn(async move { put(&*store, "a").await })
        })
        .collect();
    for call in calls {
        let error = refused(call.await.unwrap(), &ErrorKind::Unavailable, "no endpoint can be reached");
        assert_eq!(error.retry(), kvdb_core::Retry::Safe);
    }
    assert!(attempts.load(Ordering::SeqCst) < 64, "{attempts:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn calls_go_to_other_endpoints_from_the_moment_they_are_set() {
    let etcd = start(nodes(2));
    let (first, second) = (etcd.member(0).unwrap(), etcd.member(1).unwrap());
    let kv = open(&[first.endpoint().to_owned()], Options::new()).await.unwrap();
    let served = |member: &kvdb_servers::Member| {
        ["Txn", "Put"]
            .iter()
            .map(|method| member.metric_sum("grpc_server_handled_total", &[("grpc_method", method)]).unwrap())
            .sum::<f64>()
    };
    kv.put("a", "1").await.unwrap();
    assert!(served(&first) >= 1.0 && served(&second) == 0.0);

    let request = AdminRequest::SetEndpoints(vec![second.endpoint().to_owned()]);
    kv.admin_opts(request, CallOptions::default()).await.unwrap();
    let before = served(&first);
    kv.put("a", "2").await.unwrap();
    assert!((served(&first) - before).abs() < f64::EPSILON && served(&second) >= 1.0);

    let wrong = AdminRequest::SetEndpoints(vec!["https://127.0.0.1:1".to_owned()]);
    refused(kv.admin_opts(wrong, CallOptions::default()).await, &ErrorKind::InvalidConfig, "is not http");
    kv.put("a", "3").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_call_under_way_ends_where_it_is_when_endpoints_are_set() {
    let etcd = start(nodes(3).client_proxy());
    let leader = etcd.leader().unwrap();
    let (first, second) = (etcd.member((leader + 1) % 3).unwrap(), etcd.member(leader).unwrap());
    let store = backend(&[first.endpoint().to_owned()], Options::new()).await.unwrap();
    put(&*store, "a").await.unwrap();
    // It does not reply any more, and calls continue on the others.
    first.pause().unwrap();
    let proxy = first.client_proxy().unwrap();
    let sent = proxy.bytes_up();
    let under_way = tokio::spawn({
        let store = Arc::clone(&store);
        async move { put(&*store, &"b".repeat(1000)).await }
    });
    // Pings have fewer bytes.
    while proxy.bytes_up() < sent + 1000 {
        tokio::task::yield_now().await;
    }
    store.admin(&AdminRequest::SetEndpoints(vec![second.endpoint().to_owned()])).await.unwrap();
    put(&*store, "c").await.unwrap();
    assert!(!under_way.is_finished(), "it waits for the member that it was sent to");
    first.resume().unwrap();
    under_way.await.unwrap().unwrap();
}

/// Proxies often allow 100 calls at the same time on a connection, and a watch is a call that stays open.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn watches_leave_room_for_calls_however_many_there_are() {
    let etcd = start(EtcdSetup::default().extra_args(["--max-concurrent-streams=100"]));
    let kv = open(&etcd.endpoints(), Options::new()).await.unwrap();
    let keys: Vec<String> = (0..250).map(|number| format!("k{number}")).collect();
    let watches = keys.iter().map(|key| kv.watch_key(key).into_future());
    let watches = futures_util::future::try_join_all(watches).await.unwrap();
    for (key, mut watch) in keys.iter().zip(watches) {
        kv.put(key, "1").await.unwrap();
        let event = tokio::time::timeout(LIMIT, watch.next()).await.expect("an event in time").unwrap().unwrap();
        assert_eq!(event.pair().map(|pair| &pair.key), Some(key));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn the_wrong_scheme_names_the_right_one() {
    let plain = start(EtcdSetup::default());
    let as_tls = plain.endpoints()[0].replace("http://", "https://");
    let store = backend(&[as_tls], Options::new().set("insecure_skip_verify", "true")).await.unwrap();
    refused(put(&*store, "a").await, &ErrorKind::Unavailable, "write http://");

    let secure = start(EtcdSetup::default().tls(Tls::Server));
    let as_plain = secure.endpoints()[0].replace("https://", "http://");
    let store = backend(&[as_plain], Options::new()).await.unwrap();
    refused(put(&*store, "a").await, &ErrorKind::Unavailable, "write https://");
}

/// A server that ends a connection resets it if there is unread data, and closes it otherwise.
#[tokio::test(flavor = "multi_thread")]
async fn however_a_server_hangs_up_on_plain_text_https_is_advised() {
    for bytes_read in [0, 1, 24] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            while let Ok((mut connection, _)) = listener.accept() {
                let _ = std::io::Read::read_exact(&mut connection, &mut vec![0; bytes_read]);
            }
        });
        for _ in 0..20 {
            let store = backend(std::slice::from_ref(&endpoint), Options::new()).await.unwrap();
            refused(put(&*store, "a").await, &ErrorKind::Unavailable, "write https://");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_etcd_reports_it() {
    let (listener, reply) = (TcpListener::bind("127.0.0.1:0").unwrap(), "SSH-2.0-OpenSSH_9.2\r\n");
    let endpoint = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut open = Vec::new();
        while let Ok((mut connection, _)) = listener.accept() {
            let _ = std::io::Write::write_all(&mut connection, reply.as_bytes());
            open.push(connection);
        }
    });
    let store = backend(&[endpoint], Options::new()).await.unwrap();
    refused(put(&*store, "a").await, &ErrorKind::Unavailable, "the server that replies is not etcd");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_all_dead_a_call_reports_which_were_tried_and_why() {
    let ports = kvdb_servers::ports::free(3).unwrap();
    let endpoints: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let store = backend(&endpoints, Options::new()).await.unwrap();
    let error = refused(put(&*store, "a").await, &ErrorKind::Unavailable, "refused");
    for endpoint in &endpoints {
        assert!(error.to_string().contains(endpoint.as_str()), "{error}");
    }
}
