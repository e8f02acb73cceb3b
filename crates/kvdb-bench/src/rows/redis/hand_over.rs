//! The time from the release of a lock until its waiter has it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rslock::LockManager;

use super::fixture::{Fixture, TTL};
use crate::pairs::{Pair, side};
use crate::rows::latency::{median, our_hand_over};
use crate::rows::{Failure, Setup};

/// Enough for several hand-overs; `rslock` pauses for a random time of up to 200 ms.
const LONG_WINDOW: Duration = Duration::from_secs(2);
/// How long the waiter is queued before the holder releases the lock.
const QUEUED: Duration = Duration::from_millis(20);

pub(in crate::rows) fn hand_over(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open()?;
    // Holder and waiter have separate clients, like separate processes.
    let waiter = fixture.handle()?;
    let raw_holder = fixture.rslock();
    let raw_waiter = fixture.rslock();
    let ours = Arc::clone(&fixture);
    Ok(vec![Pair {
        what: "lock hand-over to a waiter that queued 20 ms before",
        against: "rslock with its default pause",
        window: LONG_WINDOW,
        ours: side(move |window| {
            median(&ours.host.runtime, window, || our_hand_over(ours.kv.clone(), waiter.clone(), QUEUED))
        }),
        raw: side(move |window| {
            median(&fixture.host.runtime, window, || raw_hand_over(raw_holder.clone(), raw_waiter.clone()))
        }),
    }])
}

async fn raw_hand_over(holder: LockManager, waiter: LockManager) -> Result<Duration, Failure> {
    let held = holder.lock("job", TTL).await?;
    let waiting = tokio::spawn(async move {
        let next = waiter.acquire("job", TTL).await?;
        Ok::<_, Failure>((Instant::now(), next))
    });
    tokio::time::sleep(QUEUED).await;
    let released = Instant::now();
    held.release().await;
    let (taken, next) = waiting.await??;
    next.release().await;
    Ok(taken.saturating_duration_since(released))
}
