//! Reads, writes, transactions, lists, watches and leases of the etcd store, through the `Backend` trait, on real
//! servers.

use std::sync::Mutex;

use kvdb_test_helpers::checks;

use crate::single_node::{open, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: ./test etcd"]
async fn what_every_store_keeps_holds() {
    let clusters = Mutex::new(Vec::new());
    checks::without_much_room(&async || {
        let cluster = start();
        let store = open(&cluster).await;
        clusters.lock().unwrap().push(cluster);
        store
    })
    .await;
}
