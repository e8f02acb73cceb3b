//! Tests that hmetcd's lock calls wait through an outage (contract 8.3).

#![cfg(test)]

use std::time::Duration;

use kvdb::recipes::LockInspector;
use kvdb_compat::hmetcd::Kvi;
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
