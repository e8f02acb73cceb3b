//! Tests that idle watches and locks send few requests, and that the watches still report progress.

use std::assert_matches;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use kvdb_core::{Backend, Changes, ErrorKind, Feed, Key, KeyRange, KvdbExt, Options, Revision, WatchSpec};
use kvdb_servers::{Etcd, EtcdSetup, Proxy};
use tokio::time::{Instant, sleep, timeout};

use crate::helpers::{LIMIT, backend, ctl, open, put, start};

/// Counts the calls, and the messages on streams.
fn requests(etcd: &Etcd) -> f64 {
    etcd.member(0).unwrap().metric_sum("grpc_server_msg_received_total", &[]).unwrap()
}

async fn feeds(store: &dyn Backend, count: usize) -> Vec<Feed> {
    let mut feeds = Vec::new();
    for n in 0..count {
        let spec = WatchSpec::new(KeyRange::single(Key::from(format!("k{n}"))), None, false);
        feeds.push(store.watch(&spec).await.unwrap());
    }
    feeds
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn quiet_feeds_take_turns_and_all_get_progress() {
    let etcd = start(EtcdSetup::default());
    let store = backend(&etcd.endpoints(), Options::new().set("watch_progress_interval", "2s")).await.unwrap();
    let mut feeds = feeds(&*store, 60).await;
    put(&*store, "other").await.unwrap();
    let began = Instant::now();
    let progress = feeds.iter_mut().map(async |feed| {
        let next = timeout(LIMIT, feed.changes.next()).await.unwrap();
        assert_matches!(next, Some(Ok(Changes::Progress(_))));
    });
    join_all(progress).await;
    assert!(began.elapsed() >= Duration::from_secs(4), "60 requests need three intervals");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-floods"]
async fn a_thousand_watches_and_locks_send_under_ten_requests_a_second() {
    let etcd = start(EtcdSetup::default());
    let kv = open(&etcd.endpoints(), Options::new()).await.unwrap();
    let (mut watches, mut locks) = (Vec::new(), Vec::new());
    for n in 0..500 {
        locks.push(kv.lock(&format!("l{n}")).await.unwrap());
        watches.push(kv.watch_key(&format!("k{n}")).await.unwrap());
    }
    sleep(Duration::from_secs(4)).await;
    let (began, before) = (Instant::now(), requests(&etcd));
    sleep(Duration::from_secs(15)).await;
    let rate = (requests(&etcd) - before) / began.elapsed().as_secs_f64();
    println!("{rate:.1} requests a second");
    assert!(rate < 10.0, "{rate}");
    assert!(locks.iter().all(|lock| lock.is_held()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn feeds_do_not_wait_for_their_turns_once_a_member_is_silent() {
    let etcd = start(EtcdSetup::default());
    let port = etcd.endpoints()[0].rsplit(':').next().unwrap().parse().unwrap();
    let proxy = Proxy::start(port).unwrap();
    // Without pings, only the requests for progress show the silence.
    let options = Options::new().set("watch_progress_interval", "1s").set("keep_alive_time", "1h");
    let store = backend(&[format!("http://127.0.0.1:{}", proxy.port())], options).await.unwrap();
    let mut feeds = feeds(&*store, 600).await;
    proxy.stall();
    let ends = feeds.iter_mut().map(async |feed| {
        assert_eq!(*feed.changes.next().await.unwrap().unwrap_err().kind(), ErrorKind::Unavailable);
    });
    timeout(Duration::from_secs(20), join_all(ends)).await.expect("in turns they would need 30 intervals");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_feed_from_the_present_revision_reports_no_outage() {
    let etcd = start(EtcdSetup::default());
    let store = backend(&etcd.endpoints(), Options::new().set("watch_progress_interval", "2s")).await.unwrap();
    let spec = WatchSpec::new(KeyRange::single(Key::from("a")), Some(Revision::new(1)), false);
    let mut changes = store.watch(&spec).await.unwrap().changes;
    assert!(matches!(changes.next().await, Some(Ok(Changes::Progress(_)))));
    timeout(Duration::from_secs(6), changes.next()).await.unwrap_err();
    ctl(&etcd, "put other 1");
    let next = timeout(LIMIT, changes.next()).await.unwrap();
    assert_matches!(next, Some(Ok(Changes::Progress(at))) if at == Revision::new(2));
}
