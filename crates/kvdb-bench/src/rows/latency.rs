//! Sides that measure a latency.

use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::Failure;
use crate::pairs::Work;

/// Calls `one` again and again for the window. Returns the median of the latencies that it returns.
pub(super) fn median<F>(runtime: &Runtime, window: Duration, mut one: impl FnMut() -> F) -> Result<Work, Failure>
where
    F: Future<Output = Result<Duration, Failure>> + Send + 'static,
{
    let end = Instant::now() + window;
    let mut latencies = Vec::new();
    while latencies.is_empty() || Instant::now() < end {
        latencies.push(runtime.block_on(runtime.spawn(one()))??);
    }
    latencies.sort_unstable();
    let median = latencies.get(latencies.len() / 2).copied().unwrap_or_default();
    Ok(Work::Latency(latencies.len() as u64, median))
}

/// The time from the release until the waiter has the lock.
pub(super) async fn our_hand_over(
    holder: kvdb_core::Handle,
    waiter: kvdb_core::Handle,
    queued: Duration,
) -> Result<Duration, Failure> {
    use kvdb_core::KvdbExt as _;

    let held = holder.lock("job").await?;
    let waiting = tokio::spawn(async move {
        let next = waiter.lock("job").await?;
        Ok::<_, kvdb_core::Error>((Instant::now(), next))
    });
    tokio::time::sleep(queued).await;
    let released = Instant::now();
    held.release().await?;
    let (taken, next) = waiting.await??;
    next.release().await?;
    Ok(taken.saturating_duration_since(released))
}
