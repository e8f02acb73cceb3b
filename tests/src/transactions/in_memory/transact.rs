//! Tests `run_transaction`: retries after a conflict, deadlines, TTLs, and which keys it reads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::txn::{absent, get, modified, present, put, value};

use crate::harness::in_memory::{Plan, ShortLeases, lacking, open, store};

#[tokio::test]
async fn a_transaction_repeats_its_closure_after_a_conflict() {
    let kv = store();
    let runs = AtomicUsize::new(0);
    let raised = kv.run_transaction(async |tx| {
        let count = tx.get_value::<u32>("count").await?.unwrap_or(0) + 1;
        if runs.fetch_add(1, Ordering::SeqCst) == 0 {
            kv.put("count", "6").await?;
        }
        tx.put_value("count", &count)?;
        Ok::<_, Error>(count)
    });
    assert_eq!(raised.await.unwrap(), 7);
    assert_eq!(kv.get_value("count").await.unwrap(), Some(7));
}

#[tokio::test(start_paused = true)]
async fn the_deadline_of_a_transaction_counts_from_its_call() {
    let (kv, runs) = (store(), AtomicUsize::new(0));
    let error = kv
        .run_transaction(|tx| {
            let (run, kv) = (runs.fetch_add(1, Ordering::SeqCst), &kv);
            async move {
                tx.get("k").await?;
                tokio::time::sleep(Duration::from_millis(900)).await;
                kv.put("k", format!("{run}")).await?;
                tx.put("left", "1")
            }
        })
        .timeout(Duration::from_secs(1))
        .await
        .unwrap_err();
    assert_eq!((error.kind(), runs.load(Ordering::SeqCst)), (&ErrorKind::Contention, 2));
}

#[tokio::test]
async fn a_ttl_that_ran_out_on_the_way_is_granted_again() {
    let (leases, backend) = ShortLeases::of(lacking(Capabilities::NATIVE_TXN));
    let kv = open(backend, &Options::new());
    let minute = Duration::from_secs(60);
    leases.end_next(2);
    kv.put("put", "1").ttl(minute).await.unwrap();
    leases.end_next(2);
    let reply = kv.txn().then(put("txn", "1").ttl(minute)).then(put("beside", "1")).await.unwrap();
    assert_eq!(reply.results[0].pair().unwrap().ttl, Some(minute));
    leases.end_next(2);
    let tx = kv.tx();
    tx.write(txn::put("tx", "1").ttl(minute)).unwrap();
    tx.commit().await.unwrap();
    for key in ["put", "txn", "tx"] {
        assert!(kv.get(key).await.unwrap().unwrap().lease.is_some(), "{key}");
    }
    // If the lease of the caller has ended, the call fails at once.
    let gone = kv.lease(minute).await.unwrap();
    kv.lease_revoke(&gone.id, Default::default()).await.unwrap();
    let both = kv.txn().then(put("a", "1").ttl(minute)).then(put("b", "1").lease(&gone.id)).await.unwrap_err();
    assert_eq!((both.kind(), kv.get("a").await.unwrap()), (&ErrorKind::LeaseNotFound, None));
}

#[tokio::test]
async fn without_native_transactions_only_the_necessary_keys_are_read() {
    let plan = Plan::over(lacking(Capabilities::NATIVE_TXN));
    let kv = plan.handle();
    let before = kv.put("a", "1").await.unwrap();
    kv.put("b", "1").await.unwrap();
    plan.take_calls();
    // Conditions that are possible as guards are committed without a read, as in a `Tx`.
    let unchanged = modified("a").eq(before.modified_index);
    assert!(kv.txn().when(unchanged.clone()).when(absent("c")).then(put("a", "2")).await.unwrap().succeeded);
    assert_eq!(plan.take_calls(), ["commit"]);
    // After a conflict, it reads only until it has found a condition that fails.
    let reply = kv.txn().when(unchanged).when(absent("c")).when(absent("b")).then(put("a", "3")).await.unwrap();
    assert_eq!((reply.succeeded, reply.revision > before.modified_index), (false, true));
    assert_eq!(plan.take_calls(), ["commit", "get"]);
    let refused = kv.txn().when(value("a").eq("1")).when(value("b").eq("1")).otherwise(put("c", "1")).await.unwrap();
    assert!(!refused.succeeded);
    assert_eq!(plan.take_calls(), ["get", "commit"]);
    // One key needs one read. For two keys, a commit checks that they have not changed in between.
    assert_eq!(kv.txn().when(present("a")).then(get("a")).await.unwrap().results[0].pair().unwrap().value, "2");
    assert_eq!(plan.take_calls(), ["get"]);
    kv.txn().then(get("a")).then(get("b")).await.unwrap().or_err().unwrap();
    assert_eq!(plan.take_calls(), ["get", "get", "commit"]);
    // One that does nothing reports the present revision.
    assert!(kv.txn().await.unwrap().revision > before.modified_index);
    assert_eq!(plan.take_calls(), ["get"]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_first_run_does_not_use_up_the_default_timeout() {
    let kv = kvdb::connect("mem:").await.unwrap();
    let raised = kv.run_transaction(async |tx| {
        if tx.get("a").await?.is_none() {
            kv.put("a", "of another writer").await?;
            tokio::time::sleep(std::time::Duration::from_secs(11)).await;
        }
        tx.put("a", "ours").map(drop)
    });
    raised.await.unwrap();
    assert_eq!(kv.get("a").await.unwrap().unwrap().text(), Some("ours"));
}
