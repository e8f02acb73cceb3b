use kvdb::prelude::*;
use kvdb::recipes::{Election, Queue, RunningJob, Term};
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// Starts 10 jobs a second at most.
async fn work(
    kv: &Handle,
    stop: impl Future,
    send: impl AsyncFn(RunningJob) -> anyhow::Result<()>,
) -> kvdb::Result<()> {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay); // no burst after an idle time
    let ticks = tokio::sync::Mutex::new(ticks);
    let paced = async |job| {
        ticks.lock().await.tick().await;
        send(job).await
    };
    // The jobs must drain sooner than the leader, which has 10 s.
    let texts = Queue::new(kv, "texts").concurrency(8).drain(Duration::from_secs(5));
    let lead = async |term: Term| texts.run_until(term.leaving(), paced).await;
    Election::new(kv, "text-sender").run_until(stop, lead).await
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let texts = Queue::new(&kv, "texts");
    for _ in 0..21 {
        texts.put("hello").await?;
    }
    let began = tokio::time::Instant::now();
    let last = std::cell::Cell::new(began);
    let send = async |_| {
        last.set(tokio::time::Instant::now());
        Ok(())
    };
    work(&kv, tokio::time::sleep(Duration::from_secs(60)), send).await?;
    assert!(texts.is_empty().await?);
    assert!(last.get() - began >= Duration::from_secs(2));
    Ok(())
}
