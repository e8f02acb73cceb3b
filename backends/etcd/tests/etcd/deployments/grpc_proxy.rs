//! Tests keep-alives, watches and authentication behind `etcd grpc-proxy`.

use std::assert_matches;
use std::time::Duration;

use futures_util::StreamExt;
use kvdb_core::{Changes, ErrorKind, Key, KeyRange, KvdbExt, Options, Revision, Secret, WatchSpec};
use kvdb_servers::{EtcdSetup, ROOT};
use tokio::time::{sleep, timeout};

use crate::helpers::{LIMIT, backend, ctl, next_value, open, refused, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_keep_alive_does_not_wait_for_the_next_renewal_of_the_proxy() {
    let etcd = start(EtcdSetup::default());
    let proxy = etcd.grpc_proxy().unwrap();
    let store = backend(&[proxy.endpoint().to_owned()], Options::new()).await.unwrap();
    let (lease, ttl) = store.grant(Duration::from_secs(3600)).await.unwrap();
    for _ in 0..3 {
        assert_eq!(timeout(LIMIT, store.keep_alive(&lease)).await.unwrap().unwrap(), ttl);
        // Until the proxy has cleaned up this call's stream, another call would wait for that stream's next renewal.
        // The proxy sends no signal for that, so give it time, and check with a read that it is not stalled.
        sleep(Duration::from_secs(1)).await;
        store.lease_info(&lease).await.unwrap();
    }
    store.revoke(&lease).await.unwrap();
    refused(store.keep_alive(&lease).await, &ErrorKind::LeaseNotFound, "grant a new one");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_quiet_feed_moves_with_the_store_and_reports_only_a_true_outage() {
    let etcd = start(EtcdSetup::default());
    let proxy = etcd.grpc_proxy().unwrap();
    let options = Options::new().set("watch_progress_interval", "2s");
    let store = backend(&[proxy.endpoint().to_owned()], options).await.unwrap();
    let mut feed = store.watch(&WatchSpec::new(KeyRange::single(Key::from("a")), None, false)).await.unwrap();
    for revision in 2..5 {
        ctl(&etcd, "put other 1");
        ctl(&etcd, &format!("compact {revision}"));
        let next = timeout(LIMIT, feed.changes.next()).await.unwrap().unwrap().unwrap();
        assert_matches!(next, Changes::Progress(at) if at == Revision::new(revision));
    }
    etcd.member(0).unwrap().pause().unwrap();
    refused(timeout(LIMIT, feed.changes.next()).await.unwrap().unwrap(), &ErrorKind::Unavailable, "no progress");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_watch_starts_in_the_past() {
    let etcd = start(EtcdSetup::default());
    let proxy = etcd.grpc_proxy().unwrap();
    let kv = open(&[proxy.endpoint().to_owned()], Options::new()).await.unwrap();
    let past = kv.put("dir/a", "1").await.unwrap().modified_index;
    let now = kv.put("other", "1").await.unwrap().modified_index;
    let mut watches = Vec::new();
    for after in [past, now, now] {
        watches.push(kv.watch_tree("dir").after(after).await.unwrap());
    }
    kv.put("dir/b", "2").await.unwrap();
    kv.delete("dir/b").await.unwrap();
    watches.push(kv.watch_tree("dir").after(past).await.unwrap());
    for watch in &mut watches {
        assert_eq!(next_value(watch).await, "2");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_user_works_before_and_after_authentication_is_switched_on() {
    let etcd = start(EtcdSetup::default());
    let proxy = etcd.grpc_proxy().unwrap();
    let root = Options::new().username(ROOT.0).password(&Secret::new(ROOT.1));
    let kv = open(&[proxy.endpoint().to_owned()], root).await.unwrap();
    kv.put("a", "1").await.unwrap();
    ctl(&etcd, "user add root:rootpw");
    ctl(&etcd, "auth enable");
    let mut watch = kv.watch_key("a").await.unwrap();
    kv.put("a", "2").await.unwrap();
    assert_eq!(next_value(&mut watch).await, "2");
}
