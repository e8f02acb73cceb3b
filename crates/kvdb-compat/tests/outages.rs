//! Tests that hmetcd's lock calls wait through an outage (contract 8.3).

#![cfg(test)]

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::LockInspector;
use kvdb_compat::hmetcd::{DIST_LOCK_KEY, Kvi};
use kvdb_sim::{Profile, Sim};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_queued_call_waits_through_an_outage_until_its_limit() {
    for profile in [Profile::Etcd, Profile::Consul, Profile::ZooKeeper] {
        let sim = Sim::like(profile);
        let [holder, brief, timed, unlimited] = ["a", "b", "c", "d"].map(|name| Kvi::over(sim.client(name).unwrap()));
        holder.dist_lock().await.unwrap();
        let outage = async {
            sleep(2 * SECOND).await;
            sim.outage();
            sleep(25 * SECOND).await;
            sim.recover();
            holder.dist_unlock().await.unwrap();
        };
        let ((), before, during, after) =
            tokio::join!(outage, brief.dist_timed_lock(1), timed.dist_timed_lock(20), unlimited.dist_lock());
        assert!(before.unwrap_err().is_lock_busy(), "{profile:?}");
        assert!(during.unwrap_err().is_transient(), "{profile:?}");
        after.unwrap();
        sleep(5 * SECOND).await;
        let locks = LockInspector::new(holder.handle()).list().await.unwrap();
        assert!(locks.iter().all(|lock| lock.waiters.is_empty()), "{profile:?}: {locks:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_the_second_layout_ends_with_the_first_lock() -> kvdb::Result<()> {
    let sim = Sim::like(Profile::Etcd);
    let options = Options::new().set("lock_layout", "kvdb");
    let holder = sim.client_with("holder", "", &options)?;
    let waiter = Kvi::over(sim.client_with("waiter", "", &options)?);
    let _held = holder.lock(DIST_LOCK_KEY).await?;
    let outage = async {
        sleep(2 * SECOND).await;
        sim.cut("waiter");
        sleep(25 * SECOND).await;
        sim.heal("waiter");
    };
    let ((), lost) = tokio::join!(outage, waiter.dist_timed_lock(600));
    assert_eq!(lost.unwrap_err(), ErrorKind::LockLost);

    // Closing also ends the first lock, but must not look like a loss, even while a slow request is in flight.
    for seconds in 1..10 {
        let name = format!("slow-{seconds}");
        let slow = Kvi::over(sim.client_with(&name, "", &options)?);
        sim.delay(&name, SECOND * 2 / 3);
        let close = async {
            sleep(seconds * SECOND).await;
            slow.handle().close().await
        };
        let (closing, closed) = tokio::join!(close, slow.dist_timed_lock(600));
        closing?;
        assert_eq!(closed.unwrap_err(), ErrorKind::Closed, "after {seconds} s");
    }
    let locks = LockInspector::new(&holder).list().await?;
    assert!(locks.iter().all(|lock| lock.waiters.is_empty()), "{locks:?}");
    Ok(())
}
