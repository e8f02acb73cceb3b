//! Tests that repeatedly writing a key with a TTL doesn't accumulate leases on the server.

use std::time::Duration;

use kvdb_core::{KvdbExt, Options};
use kvdb_servers::EtcdSetup;

use crate::helpers::{open, start, until};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-floods"]
async fn a_thousand_writes_leave_nine_leases() {
    let etcd = start(EtcdSetup::default());
    let kv = open(&etcd.endpoints(), Options::new()).await.unwrap();
    for _ in 0..1_000 {
        kv.put("key", "1").ttl(Duration::from_secs(3600)).await.unwrap();
    }
    let count = |what| etcd.member(0).unwrap().metric_sum(&format!("etcd_debugging_lease_{what}_total"), &[]).unwrap();
    until("nine leases are left", async || (count("granted") - count("revoked")) as u64 == 9).await;
    assert!(kv.get("key").await.unwrap().is_some());
}
