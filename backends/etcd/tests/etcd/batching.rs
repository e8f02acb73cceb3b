//! Tests the `batch` option against a real server: concurrent calls share requests, and each call gets its own result.

use kvdb_core::{Options, Secret};
use kvdb_etcd::FACTORY;
use kvdb_servers::{Etcd, EtcdSetup, ROOT};
use kvdb_test_helpers::batching::{self, open};

#[tokio::test]
#[ignore = "needs: etcd; run: gate"]
async fn concurrent_calls_share_requests() {
    // After a late reply the handle checks the member with a read that has no token. This server refuses it, so it is not counted.
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let kv = open(&FACTORY, etcd.endpoints(), Options::new().username(ROOT.0).password(&Secret::new(ROOT.1))).await;
    let member = etcd.member(0).unwrap();
    let service = [("grpc_service", "etcdserverpb.KV"), ("grpc_code", "OK")];
    let requests = || member.metric_sum("grpc_server_handled_total", &service).unwrap() as u64;

    let (puts, gets) = batching::requests_of_puts_and_gets(&kv, requests).await;
    assert_eq!(puts, 3, "one alone, then 128 and 127");
    assert_eq!(gets, 3);
}

#[tokio::test]
#[ignore = "needs: etcd; run: gate"]
async fn each_call_keeps_its_result() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let grant = "role grant-permission ann --prefix=true readwrite app/mine/";
    for line in ["user add ann:pw", "role add ann", grant, "user grant-role ann ann"] {
        assert!(etcd.etcdctl(line.split(' ')).unwrap().status.success(), "{line}");
    }
    let kv = open(&FACTORY, etcd.endpoints(), Options::new().username("ann").password(&Secret::new("pw"))).await;

    batching::each_call_keeps_its_result(&kv, |pair| pair.version == Some(1)).await;
}
