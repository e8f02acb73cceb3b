//! Faults of the engine that a seed has found, as scripted tests: a seed gives another run after each change of the engine.

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_sim::{Profile, Sim};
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

#[tokio::test(start_paused = true)]
async fn a_lock_stays_reserved_although_the_store_has_lost_the_early_end_of_its_lease() -> Result<()> {
    let sim = Sim::like(Profile::Consul);
    let holder = sim.client("holder")?;
    let next = sim.client("next")?;
    let began = Instant::now();
    let lock = holder.lock("job").await?;

    // Between two keep-alives, and before the search for stray keys at 16 s.
    sleep_until(began + Duration::from_secs(12)).await;
    sim.end_leases("holder");
    lock.lost().await;
    let reserved = Instant::from(lock.reserved_until().unwrap());
    assert_eq!(sim.lose_writes(1), 1);
    let taken = next.lock("job").await?;
    assert!(Instant::now() >= reserved, "the lock was taken {:?} too early", reserved - Instant::now());
    taken.release().await
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_was_released_in_time_is_not_held_too_long_while_the_store_is_slow() -> Result<()> {
    let sim = Sim::new();
    let (sender, calls) = std::sync::mpsc::channel();
    let options = Options::new().on_fatal(move |error| sender.send(error.kind().clone()).unwrap());
    let kv = sim.client_with("holder", "", &options)?;
    let began = Instant::now();
    let lock = kv.lock("job").hold(Duration::from_secs(2)).await?;

    sleep_until(began + Duration::from_secs(1)).await;
    sim.delay("holder", Duration::from_secs(2));
    lock.release().await?;
    assert_eq!(calls.try_recv().ok(), None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_reply_does_not_take_the_key_of_a_lost_release_for_its_own() -> Result<()> {
    let sim = Sim::new();
    let kv = sim.client("a")?;
    let _keeps_the_lease = kv.lock("other").await?;
    // Two calls in the same millisecond of the real clock have equal records.
    for _ in 0..200 {
        let first = kv.lock("job").id("a").await?;
        first.release().await?;
        assert_eq!(sim.lose_writes(1), 1);
        sim.lose_next_reply("a");
        let second = kv.lock("job").id("a").await?;
        assert!(second.fencing_token() > first.fencing_token(), "{first:?}, then {second:?}");
        second.release().await?;
    }
    Ok(())
}
