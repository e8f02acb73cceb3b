//! Tests what happens after a lock is lost: its holder gets an error, and its key doesn't block other callers.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use kvdb::sim::{Profile, Sim};
use kvdb_core::prelude::*;
use kvdb_recipes::{Election, Queue};
use tokio::time::{advance, sleep};

use crate::harness::in_memory::store;

/// Longer than the default TTL.
const OUTAGE: Duration = Duration::from_secs(20);

#[tokio::test(start_paused = true)]
async fn after_an_outage_the_key_of_a_lost_lock_blocks_nobody() {
    for profile in [Profile::Etcd, Profile::Consul, Profile::ZooKeeper, Profile::Postgres] {
        for is_released in [true, false] {
            let sim = Sim::like(profile);
            let old = sim.client("old").unwrap();
            let lock = old.lock("job").await.unwrap();
            sim.outage();
            sleep(OUTAGE).await;
            assert_eq!(lock.lost().await, ErrorKind::LockLost);
            if is_released {
                lock.release().await.unwrap();
            } else {
                drop(lock);
            }
            sim.recover();
            let next = sim.client("next").unwrap().lock("job").wait(Duration::from_secs(2)).await;
            assert!(next.is_ok(), "{profile:?}, released {is_released}: {next:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn after_an_outage_a_candidate_leads_without_waiting_for_a_ttl() {
    let sim = Sim::like(Profile::Etcd);
    for name in ["a", "b", "c"] {
        let kv = sim.client(name).unwrap();
        tokio::spawn(async move {
            let work = async |fence: Fence| {
                kv.put_value("token", &fence.token().get()).fenced_by(fence).await?;
                std::future::pending::<Result<()>>().await
            };
            Election::new(&kv, "boss").run(name, work).await
        });
    }
    let observer = sim.client("observer").unwrap();
    sleep(Duration::from_secs(1)).await;
    let before: Option<u64> = observer.get_value("token").await.unwrap();
    sim.outage();
    sleep(OUTAGE).await;
    sim.recover();
    sleep(Duration::from_secs(3)).await;
    assert!(before.is_some() && observer.get_value("token").await.unwrap() > before);
}

/// Moves the clock past the TTL while no other task runs, as work does that blocks its runtime.
fn block_the_runtime() {
    // The clock moves at the first poll; `advance` only yields afterwards.
    let _ = advance(OUTAGE).now_or_never();
}

#[tokio::test(start_paused = true)]
async fn work_that_blocked_the_runtime_beyond_the_ttl_has_lost_its_lock() {
    let kv = store();
    let done = kv.lock("job").run(async |_| {
        block_the_runtime();
        Ok::<_, Error>(())
    });
    assert_eq!(done.await.unwrap_err(), ErrorKind::LockLost);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_blocked_the_runtime_beyond_the_ttl_does_its_work_again() {
    let election = Election::new(&store(), "boss");
    let runs = AtomicUsize::new(0);
    let led = election.run("", async |_| {
        let run = runs.fetch_add(1, Ordering::SeqCst);
        if run == 0 {
            block_the_runtime();
        }
        Ok::<_, Error>(run)
    });
    assert_eq!(led.await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_job_and_a_kept_lease_are_lost_after_the_runtime_was_blocked_beyond_the_ttl() {
    let kv = store();
    let ttl = OUTAGE / 2;
    let lease = kv.lease(ttl).keep_alive().await.unwrap();
    let queue = Queue::new(&kv, "q").ttl(ttl);
    queue.put("job").await.unwrap();
    let job = queue.next().await.unwrap();
    assert!(!lease.is_lost() && job.valid_until().is_some());
    block_the_runtime();
    assert!(lease.is_lost());
    assert_eq!(job.valid_until(), None);
}
