//! Runs the `Backend` checks from `kvdb-test-helpers` against etcd, with a new server for each check.

use std::sync::Mutex;

use kvdb_test_helpers::checks;

use crate::single_node::{open, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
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
