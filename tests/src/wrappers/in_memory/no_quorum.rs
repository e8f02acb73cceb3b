//! Tests the `no-quorum` wrapper with slow stores, and outside the runtime in which it was added.

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::sim::Sim;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

fn auto() -> Options {
    Options::new().set("auto", true)
}

async fn assert_it_starts_to_refuse(sim: &Sim, kv: &Handle) {
    sim.delay("a", 3600 * SECOND);
    assert!(kv.get("a").await.is_err());
    assert!(kv.get("a").await.is_err_and(|error| error == ErrorKind::NoQuorum));
}

#[tokio::test(start_paused = true)]
async fn it_recovers_with_a_slow_store_and_quickly_with_a_fast_one() {
    for (delay, recovery) in [(Duration::from_millis(2400), 12 * SECOND), (Duration::ZERO, Duration::from_millis(2100))]
    {
        for phase in 0..12 {
            let sim = Sim::new();
            let kv = sim.client("a").unwrap();
            kv.add_wrapper("no-quorum", &auto()).unwrap();
            assert_it_starts_to_refuse(&sim, &kv).await;
            sleep(phase * SECOND / 2).await;
            // The probes that are on their way keep hanging.
            sim.delay("a", delay);
            sleep(recovery).await;
            for _ in 0..3 {
                kv.get("a").await.unwrap();
            }
        }
    }
}

#[test]
fn it_can_be_added_outside_a_runtime() {
    let store = kvdb::blocking::connect("mem:").unwrap();
    store.handle().add_wrapper("no-quorum", &auto()).unwrap();
    assert_eq!(store.get("a").unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn it_outlives_the_runtime_in_which_it_was_added() {
    let sim = Sim::new();
    let kv = sim.client("a").unwrap();
    let other = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entered = other.enter();
    kv.add_wrapper("no-quorum", &auto()).unwrap();
    drop(entered);
    other.shutdown_background();
    assert_it_starts_to_refuse(&sim, &kv).await;
}

#[tokio::test]
async fn it_refuses_to_list_the_owners_of_shards() {
    let kv = kvdb::connect("mem:").await.unwrap();
    kv.add_wrapper("no-quorum", &Options::new()).unwrap();
    assert_eq!(kvdb::recipes::Shards::new(&kv, "set", 2).owners().await.unwrap_err(), ErrorKind::NoQuorum);
}
