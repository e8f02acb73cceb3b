//! Tests closing a handle: what happens to pending and later calls, and how its locks are released.

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::{AdminRequest, CallOptions, Error};
use kvdb_testsuite::decorate::Fault;

use crate::harness::in_memory::{CLIENT, simulated, soon, store, two_stores, until};

#[tokio::test]
async fn every_call_after_close_returns_closed_on_every_clone() {
    let kv = store();
    let lease = kv.lease(Duration::from_secs(60)).await.unwrap().id;
    let lock = kv.lock("job").await.unwrap();
    let clone = kv.clone();
    kv.close().await.unwrap();
    let errors: Vec<Error> = vec![
        clone.get("a").await.unwrap_err(),
        clone.put("a", "1").await.unwrap_err(),
        clone.put("a", "1").ttl(Duration::from_secs(60)).await.unwrap_err(),
        clone.create("a", "1").await.unwrap_err(),
        clone.put("a", "1").if_value("0").await.unwrap_err(),
        clone.delete("a").await.unwrap_err(),
        clone.delete_tree("").await.unwrap_err(),
        clone.list("").await.unwrap_err(),
        clone.count("").await.unwrap_err(),
        clone.keys("").await.unwrap_err(),
        clone.watch_key("a").await.unwrap_err(),
        clone.watch_tree("").current().await.unwrap_err(),
        clone.lock("job").await.unwrap_err(),
        clone.lock_holder("job").await.unwrap_err(),
        clone.lease(Duration::from_secs(60)).await.unwrap_err(),
        clone.lease_keep_alive(&lease, CallOptions::default()).await.unwrap_err(),
        clone.lease_revoke(&lease, CallOptions::default()).await.unwrap_err(),
        clone.lease_info(&lease, CallOptions::default()).await.unwrap_err(),
        clone.compact(2).await.unwrap_err(),
        clone.admin(AdminRequest::ListMembers { within: None }).await.unwrap_err(),
        clone.close().await.unwrap_err(),
    ];
    for (index, error) in errors.iter().enumerate() {
        assert_eq!(*error.kind(), ErrorKind::Closed, "{index}: {error}");
        assert_eq!(error.backend(), Some("mem"));
    }
    assert!(!lock.is_held());
    lock.release().await.unwrap();
}

#[tokio::test]
async fn close_ends_a_call_that_waits() {
    let kv = store();
    let held = kv.lock("job").await.unwrap();
    assert!(held.is_held());
    let waiting = tokio::spawn({
        let kv = kv.clone();
        async move { kv.lock("job").id("waiter").await.map(drop) }
    });
    kv.close().await.unwrap();
    assert_eq!(*soon("the waiter", waiting).await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn close_ends_in_time_on_a_store_that_does_not_reply() {
    let (sim, kv) = simulated(&Options::new());
    for _ in 0..20 {
        kv.lease(Duration::from_secs(60)).await.unwrap();
    }
    let _lock = kv.lock("job").await.unwrap();
    sim.cut(CLIENT);
    let began = tokio::time::Instant::now();
    kv.close().await.unwrap_err();
    assert!(began.elapsed() <= Duration::from_secs(20), "{:?}", began.elapsed());
}

#[tokio::test]
async fn the_last_clone_that_is_dropped_frees_the_locks() {
    let [one, other] = two_stores();
    let lock = one.lock("job").await.unwrap();
    let clone = one.clone();
    drop(one);
    assert!(lock.is_held());
    drop(clone);
    drop(lock);
    let taken = soon("the lock of the dropped handle", other.lock("job")).await.unwrap();
    until("the lock", async || taken.is_held()).await;
}

#[tokio::test(start_paused = true)]
async fn close_frees_many_locks_on_consul_in_few_commits() {
    const LOCKS: usize = 200;
    let sim = kvdb::sim::Sim::like(kvdb::sim::Profile::Consul);
    let plan = crate::harness::in_memory::Plan::over(sim.backend(CLIENT));
    let kv = plan.handle();
    let mut guards = Vec::new();
    for number in 0..LOCKS {
        guards.push(kv.lock(&number.to_string()).await.unwrap());
    }
    plan.take_calls();
    kv.close().await.unwrap();
    assert!((1..=LOCKS / 10).contains(&plan.count("commit")), "{} commits", plan.count("commit"));
    let other = crate::harness::in_memory::open(sim.backend("other"), &kvdb_core::Options::new());
    for number in 0..LOCKS {
        other.try_lock(&number.to_string()).await.unwrap().release().await.unwrap();
    }
}

/// An agent can have lower limits than the options say, and JSON makes some keys longer.
#[tokio::test(start_paused = true)]
async fn close_frees_the_locks_one_by_one_if_consul_rejects_a_batch() {
    const LOCKS: usize = 5;
    let sim = kvdb::sim::Sim::like(kvdb::sim::Profile::Consul);
    let plan = crate::harness::in_memory::Plan::over(sim.backend(CLIENT));
    let kv = plan.handle();
    let mut guards = Vec::new();
    for number in 0..LOCKS {
        guards.push(kv.lock(&number.to_string()).await.unwrap());
    }
    plan.then("commit", 1, || Fault::Refuse(Error::new(ErrorKind::TooLarge { limit: 4 }, "too many operations")));
    kv.close().await.unwrap();
    let other = crate::harness::in_memory::open(sim.backend("other"), &kvdb_core::Options::new());
    for number in 0..LOCKS {
        other.try_lock(&number.to_string()).await.unwrap().release().await.unwrap();
    }
}
