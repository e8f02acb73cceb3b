use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};

async fn work(kv: &Handle, stop: impl Future) -> kvdb::Result<()> {
    let emails = Queue::new(kv, "emails").concurrency(8);
    emails.put_value("ann").await?; // in any process
    emails.run_until(stop, send).await
}

async fn send(job: RunningJob) -> anyhow::Result<()> {
    let Ok(user) = job.json::<String>() else { return Ok(job.dead_letter("not a name").await?) };
    println!("welcome, {user}");
    Ok(()) // finishes the job
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    work(&kv, tokio::time::sleep(std::time::Duration::from_secs(60))).await?;
    assert_eq!(Queue::new(&kv, "emails").len().await?, 0);
    Ok(())
}
