//! Tests that the simulator never silently drops a client's faults or options, including across restarts.

use std::time::Duration;

use kvdb_core::Options;
use kvdb_core::prelude::*;
use kvdb_sim::Sim;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn the_held_write_of_a_dead_process_arrives_after_its_restarts() {
    let sim = Sim::new();
    let first = sim.client("a").unwrap();
    sim.hold_writes("a");
    first.put("late", "1").await.unwrap_err();
    sim.outage();
    sim.crash("a");
    sim.client("a").unwrap();
    sim.crash("a");
    let third = sim.client("a").unwrap();
    sim.recover();
    third.put("clean", "1").await.unwrap();
    assert_eq!(third.get("late").await.unwrap(), None);
    sim.heal("a");
    sleep(Duration::from_secs(1)).await;
    assert!(third.get("late").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_client_has_only_the_faults_since_its_crash() {
    let sim = Sim::new();
    sim.client("a").unwrap();
    sim.crash("a");
    sim.cut("a");
    assert_eq!(sim.client("a").unwrap().get("k").await.unwrap_err(), ErrorKind::Timeout);
    sim.crash("a");
    sim.client("a").unwrap().get("k").await.unwrap();
    sim.crash("a");
    sim.cut("a");
    sim.heal("a");
    sim.client("a").unwrap().get("k").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn ignored_options_are_reported() {
    let sim = Sim::new();
    sim.client_with("a", "app", &Options::new().set("domain", "app").set("lock_ttl", "5s")).unwrap();
    assert!(!sim.timeline().contains("ignores"));
    sim.client_with("a", "", &Options::new().set("domain", "app").set("lock_tll", "5s")).unwrap();
    let timeline = sim.timeline();
    assert!(timeline.contains("`domain`") && timeline.contains("`lock_tll`"), "{timeline}");
}
