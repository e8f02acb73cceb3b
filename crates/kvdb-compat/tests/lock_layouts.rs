//! Tests that a lock taken through `Kvi::over` excludes both `hmetcd::open` and replicas that run an older `Kvi::over`.
#![cfg(feature = "etcd")]

use kvdb::prelude::*;
use kvdb_compat::hmetcd::{self, Kvi};
use kvdb_servers::{Etcd, EtcdSetup};

#[tokio::test]
#[ignore = "needs: etcd; run: gate"]
async fn over_takes_the_lock_in_the_chosen_layout_and_in_that_of_etcd() -> kvdb::Result<()> {
    let server = Etcd::start(EtcdSetup::default()).unwrap();
    let uri = format!("etcd://127.0.0.1:{}/app?timeout=60s", server.member(0).unwrap().port());
    let chosen = format!("{uri}&lock_layout=kvdb");
    let over = Kvi::over(kvdb::connect(&chosen).await?);
    // Up to 0.1.5, `over` takes the lock that a handle without the option takes.
    for other in [hmetcd::open(&chosen, "").await?, hmetcd::open(&uri, "").await?] {
        for [first, second] in [[&over, &other], [&other, &over]] {
            first.dist_timed_lock(30).await?;
            let error = second.dist_timed_lock(0).await.unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::LockTimeout { .. }), "{error}");
            first.dist_unlock().await?;
        }
    }
    Ok(())
}
