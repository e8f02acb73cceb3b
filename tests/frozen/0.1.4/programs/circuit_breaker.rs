use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio_util::sync::CancellationToken;

const MOST_FAILURES: u32 = 20;

async fn work(
    kv: &Handle,
    stop: &CancellationToken,
    send: impl AsyncFn(RunningJob) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let failures = Arc::new(AtomicU32::new(0));
    let give_up = stop.child_token();
    let mail = Queue::new(kv, "mail").on_failure({
        let failures = Arc::clone(&failures);
        let give_up = give_up.clone();
        move |_, _| {
            if failures.fetch_add(1, Ordering::Relaxed) + 1 >= MOST_FAILURES {
                give_up.cancel();
            }
        }
    });
    let counted = async |job| send(job).await.inspect(|()| failures.store(0, Ordering::Relaxed));
    mail.run_until(give_up.cancelled(), counted).await?;
    anyhow::ensure!(stop.is_cancelled(), "{MOST_FAILURES} jobs in a row have failed");
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let mail = Queue::new(&kv, "mail");
    for _ in 0..30 {
        mail.put("hello").await?;
    }
    let error = work(&kv, &CancellationToken::new(), async |_| anyhow::bail!("the disk is broken")).await.unwrap_err();
    assert_eq!(error.to_string(), "20 jobs in a row have failed");
    assert_eq!(mail.len().await?, 30);
    Ok(())
}
