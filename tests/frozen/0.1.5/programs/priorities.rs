use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};
use tokio_util::sync::CancellationToken;

async fn work<W>(kv: &Handle, stop: &CancellationToken, send: impl Fn(RunningJob) -> W) -> kvdb::Result<()>
where
    W: Future<Output = anyhow::Result<()>>,
{
    let urgent = Queue::new(kv, "urgent-mail").concurrency(8);
    let bulk = Queue::new(kv, "bulk-mail").concurrency(2);
    tokio::try_join!(urgent.run_until(stop.cancelled(), &send), bulk.run_until(stop.cancelled(), &send))?;
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let bulk = Queue::new(&kv, "bulk-mail");
    for _ in 0..5 {
        bulk.put("newsletter").await?;
    }
    let urgent = Queue::new(&kv, "urgent-mail");
    urgent.put("password").await?;
    let stop = CancellationToken::new();
    // The bulk jobs keep their slots until the urgent one has run.
    let send = async |job: RunningJob| {
        if job.value == "password" {
            stop.cancel();
        }
        stop.cancelled().await;
        Ok(())
    };
    work(&kv, &stop, send).await?;
    assert!(urgent.is_empty().await?);
    Ok(())
}
