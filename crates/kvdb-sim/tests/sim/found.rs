//! Faults of the engine that a seed has found, as scripted tests: a seed gives another run after each change of the engine.

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_sim::Sim;
use tokio::time::{Instant, sleep_until};

#[tokio::test(start_paused = true)]
async fn a_released_lock_becomes_free_although_its_lease_had_ended_before_the_store_lost_both_writes() -> Result<()> {
    let sim = Sim::new();
    let (a, b) = (sim.client("a")?, sim.client("b")?);
    let (second, _other) = (Duration::from_secs(1), b.lock("other").await?);
    // This waiter keeps the lease of `a` in use. Its slow grant puts the search for stray keys, at 18 s, between two keep-alives.
    sim.delay("a", second);
    let (began, waiter) = (Instant::now(), a.clone());
    tokio::spawn(async move { waiter.lock("other").await });
    sleep_until(began + 5 * second).await;
    sim.heal("a");
    a.lock("job").await?.release().await?;

    sleep_until(began + 17 * second).await;
    sim.end_leases("a");
    sleep_until(began + 19 * second).await;
    assert_eq!(sim.lose_writes(2), 2);
    b.lock("job").wait(2 * a.lock_ttl()).await?.release().await
}
