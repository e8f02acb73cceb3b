//! Tests the `batch` option against a real server: concurrent calls share requests, and each call gets its own result.

use kvdb_core::{Options, Secret};
use kvdb_etcd::FACTORY;
use kvdb_servers::{Etcd, EtcdSetup, ROOT};
use kvdb_test_helpers::batching::{self, open};

/// Counts puts and transactions. Plain reads are left out, because a late reply makes the handle send some of its own.
pub(crate) fn requests_except_reads(etcd: &Etcd) -> u64 {
    let member = etcd.member(0).unwrap();
    let served =
        |method| member.metric_sum("grpc_server_handled_total", &[("grpc_method", method), ("grpc_code", "OK")]);
    (served("Put").unwrap() + served("Txn").unwrap()) as u64
}

#[tokio::test]
#[ignore = "needs: etcd; run: gate"]
async fn concurrent_calls_share_requests() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let kv = open(&FACTORY, etcd.endpoints(), Options::new().username(ROOT.0).password(&Secret::new(ROOT.1))).await;

    let (puts, gets) = batching::requests_of_puts_and_gets(&kv, || requests_except_reads(&etcd)).await;
    assert_eq!(puts, 3, "one alone, then 128 and 127");
    assert_eq!(gets, 4, "groups of 64, and the get that goes alone is a plain read");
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
