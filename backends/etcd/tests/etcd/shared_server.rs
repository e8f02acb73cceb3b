//! Tests kvdb on a server that has default settings and is shared with another client: users with few permissions, and
//! bursts of calls.

use std::time::Duration;

use futures_util::future::try_join_all;
use kvdb_core::Secret;
use kvdb_core::prelude::*;
use kvdb_servers::{Etcd, EtcdSetup};

use crate::helpers::long_timeouts::open;
use crate::helpers::{LIMIT, start};

fn etcdctl(etcd: &Etcd, line: &str) -> String {
    let output = etcd.etcdctl(line.split(' ')).unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a server whose user `ann` may only use `app/ann/`. Returns it with her login.
fn with_ann(permission: &str) -> (Etcd, Options) {
    let etcd = start(EtcdSetup::default().auth());
    let grant = format!("role grant-permission ann --prefix=true {permission} app/ann/");
    for line in ["put app/bob/k his", "user add ann:pw", "role add ann", &grant, "user grant-role ann ann"] {
        etcdctl(&etcd, line);
    }
    (etcd, Options::new().username("ann").password(&Secret::new("pw")))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_reader_of_part_of_the_domain_is_ready_and_writes_nothing() {
    let (etcd, ann) = with_ann("read");
    let before = etcdctl(&etcd, "get --prefix app -w json");
    let kv = Handle::connect(&kvdb_etcd::FACTORY, etcd.endpoints(), "app", &ann.connect_wait(LIMIT)).await.unwrap();
    // A busy machine can take longer than the second that `check` allows.
    let ready = async {
        while let Err(error) = kv.check().await {
            assert_eq!(error, ErrorKind::Timeout);
        }
    };
    tokio::time::timeout(LIMIT, ready).await.unwrap();
    assert!(kv.txn().when(txn::absent("ann/k")).then(txn::get("ann/k")).await.unwrap().succeeded);
    assert_eq!(kv.snapshot(&[]).await.unwrap_err(), ErrorKind::PermissionDenied, "no key is left out silently");
    assert_eq!(etcdctl(&etcd, "get --prefix app -w json"), before);

    let anonymous = Options::new().connect_wait(LIMIT);
    let refused = Handle::connect(&kvdb_etcd::FACTORY, etcd.endpoints(), "app", &anonymous).await;
    assert_eq!(refused.unwrap_err(), ErrorKind::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn prepare_needs_only_the_rights_of_the_commit() {
    let (etcd, ann) = with_ann("readwrite");
    let kv = open(&etcd.endpoints(), ann).await.unwrap();
    let tx = kv.tx();
    tx.put("ann/k", "hers").unwrap();
    tx.prepare().await.unwrap();
    assert_eq!(kv.get("ann/k").await.unwrap(), None);
    tx.put("bob/k", "hers").unwrap();
    assert_eq!(tx.prepare().await.unwrap_err(), ErrorKind::PermissionDenied);
    assert_eq!(etcdctl(&etcd, "get app/bob/k"), "app/bob/k\nhis\n");
}

mod deployments {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-floods"]
    async fn a_burst_beside_many_locks_and_watches_leaves_the_neighbour_served() {
        let etcd = start(EtcdSetup::default().default_timing().client_proxy());
        let mut neighbour = etcd_client::Client::connect(etcd.endpoints(), None).await.unwrap();
        let kv = open(&etcd.endpoints(), Options::new().timeout(LIMIT)).await.unwrap();
        let names: Vec<String> = (0..5_000).map(|number| format!("k{number}")).collect();
        let locks = try_join_all(names[..1_000].iter().map(|name| kv.lock(name).into_future())).await.unwrap();
        let watches = try_join_all(names[..1_000].iter().map(|name| kv.watch_key(name).into_future())).await.unwrap();
        let served = async {
            loop {
                neighbour.put("other/k", "v", None).await.unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            puts = try_join_all(names.iter().map(|name| kv.put(name, "v").into_future())) => drop(puts.unwrap()),
            () = served => {}
        }
        let connections = etcd.member(0).unwrap().client_proxy().unwrap().open() - 1;
        assert!(connections <= 32, "{connections} connections");
        for mut watch in watches {
            tokio::time::timeout(LIMIT, watch.next()).await.unwrap().unwrap().unwrap();
        }
        assert!(locks.iter().all(LockGuard::is_held));
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-floods"]
    async fn keep_alives_do_not_wait_behind_a_burst_on_a_slow_link() {
        let etcd = start(EtcdSetup::default().default_timing().client_proxy());
        let kv = open(&etcd.endpoints(), Options::new().timeout(LIMIT)).await.unwrap();
        let lock = kv.lock("job").ttl(Duration::from_secs(6)).await.unwrap();
        // The puts need longer than the TTL.
        etcd.member(0).unwrap().client_proxy().unwrap().limit(160_000);
        try_join_all((0..10_000).map(|_| kv.put("k", vec![0; 50]).into_future())).await.unwrap();
        kv.put("k", "done").fenced_by(&lock).await.unwrap();
        assert!(lock.is_held());
    }
}
