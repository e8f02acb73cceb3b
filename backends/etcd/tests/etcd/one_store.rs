//! Tests endpoints that belong to different clusters, and a cluster that is restored under a handle.

use kvdb_core::{AdminRequest, Backend, ErrorKind, Key, KvdbExt as _, Options, Read};
use kvdb_servers::{Etcd, EtcdSetup, Proxy, ROOT};

use crate::helpers::long_timeouts::{backend, open};
use crate::helpers::{LIMIT, next_value, nodes, put, refused, start, until};

async fn is_refused(store: &dyn Backend) -> bool {
    let error = store.get(&Key::from("k"), &Read::default()).await.err();
    error.is_some_and(|error| error == ErrorKind::InvalidConfig && error.message().contains("different stores"))
}

fn port(etcd: &Etcd) -> u16 {
    etcd.member(0).unwrap().port()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn two_clusters_are_refused_until_the_endpoints_agree() {
    let one = start(EtcdSetup::default());
    // A cluster tells its id without a login, and through a proxy.
    let locked = start(EtcdSetup::default().auth());
    let open_cluster = start(EtcdSetup::default());
    let grpc_proxy = open_cluster.grpc_proxy().unwrap();
    for other in [port(&locked), grpc_proxy.port()] {
        let second = Proxy::start(other).unwrap();
        let endpoints = [one.endpoints()[0].clone(), format!("http://127.0.0.1:{}", second.port())];
        let store = backend(&endpoints, Options::new()).await.unwrap();
        until("the handle refuses", async || is_refused(&*store).await).await;
        refused(put(&*store, "k").await, &ErrorKind::InvalidConfig, "cluster id");
        refused(
            store.admin(&AdminRequest::ListMembers { within: None }).await,
            &ErrorKind::InvalidConfig,
            "cluster id",
        );
        second.redirect(port(&one));
        second.reset();
        second.heal().unwrap();
        until("the handle works", async || put(&*store, "k").await.is_ok()).await;

        // Breaking both connections makes the handle move.
        let first = Proxy::start(port(&one)).unwrap();
        let endpoints = [&first, &second].map(|proxy| format!("http://127.0.0.1:{}", proxy.port()));
        let store = backend(&endpoints, Options::new()).await.unwrap();
        put(&*store, "k").await.unwrap();
        second.redirect(other);
        for proxy in [&second, &first] {
            proxy.reset();
            proxy.heal().unwrap();
        }
        until("the handle refuses after its move", async || is_refused(&*store).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_member_without_a_leader_disagrees_with_nobody() {
    let restored = start(EtcdSetup::default());
    let old = start(EtcdSetup::default().nodes(2));
    old.member(1).unwrap().kill().unwrap();
    let has_no_leader = || old.member(0).unwrap().metric_sum("etcd_server_has_leader", &[]).unwrap() == 0.0;
    until("the old member has no leader", async || has_no_leader()).await;
    let kv = open(&[old.endpoints(), restored.endpoints()].concat(), Options::new()).await.unwrap();
    kv.put("k", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_member_that_another_cluster_does_not_find_is_not_reported_as_removed() {
    let etcd = start(nodes(3).client_proxy());
    let other = start(EtcdSetup::default());
    for staying in 1..3 {
        etcd.member(staying).unwrap().client_proxy().unwrap().redirect(port(&other));
    }
    let store = backend(&etcd.endpoints()[..1], Options::new()).await.unwrap();
    let request = AdminRequest::RemoveMemberById { id: etcd.member(0).unwrap().id().unwrap() };
    refused(store.admin(&request).await, &ErrorKind::InvalidConfig, "another cluster");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_handle_logs_in_again_after_a_restore() {
    let etcd = start(EtcdSetup::default().auth());
    let login = || Options::new().username(ROOT.0).set("password", ROOT.1);
    let early = open(&etcd.endpoints(), login()).await.unwrap();
    let snapshot = etcd.save_snapshot().unwrap();
    // The next token has a Raft index that the restored cluster is far from.
    for _ in 0..200 {
        early.put("filler", "1").await.unwrap();
    }
    let kv = open(&etcd.endpoints(), login()).await.unwrap();
    let mut watch = kv.watch_key("k").on_gap(kvdb_core::OnGap::Resync).await.unwrap();
    etcd.restore(&snapshot, &[]).unwrap();
    open(&etcd.endpoints(), login()).await.unwrap().put("k", "new").await.unwrap();
    assert_eq!(next_value(&mut watch).await, "new");
    assert!(kv.get("k").timeout(LIMIT).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn comparing_the_endpoints_leaves_no_watch_behind() {
    let etcd = start(EtcdSetup::default());
    let second = Proxy::start(port(&etcd)).unwrap();
    let endpoints = [etcd.endpoints()[0].clone(), format!("http://127.0.0.1:{}", second.port())];
    let store = backend(&endpoints, Options::new()).await.unwrap();
    put(&*store, "k").await.unwrap();
    let member = etcd.member(0).unwrap();
    let sum = |name, labels| member.metric_sum(name, labels).unwrap();
    let is_answered = async || sum("grpc_server_msg_sent_total", &[("grpc_method", "Watch")]) >= 2.0;
    until("both endpoints have answered", is_answered).await;
    until("the watches have ended", async || sum("etcd_debugging_mvcc_watcher_total", &[]) == 0.0).await;
}
