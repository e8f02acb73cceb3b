use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};
use std::time::Duration;

enum Reply {
    Accepted,
    RetryAfter(Duration),
}

trait Client {
    async fn post(&self, body: &[u8]) -> anyhow::Result<Reply>;
}

async fn deliver(kv: &Handle, client: &impl Client, stop: impl Future) -> kvdb::Result<()> {
    let hooks = Queue::new(kv, "hooks").backoff(Duration::from_secs(1), Duration::from_secs(3600));
    hooks.run_until(stop, |job| call(client, job)).await
}

async fn call(client: &impl Client, job: RunningJob) -> anyhow::Result<()> {
    if let Reply::RetryAfter(pause) = client.post(&job.value).await? {
        job.snooze(pause).await?;
    }
    Ok(())
}

const PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Busy {
    posts: std::cell::Cell<u32>,
}

impl Client for Busy {
    async fn post(&self, _: &[u8]) -> anyhow::Result<Reply> {
        self.posts.set(self.posts.get() + 1);
        match self.posts.get() {
            1 => anyhow::bail!("no connection"),
            2 => Ok(Reply::RetryAfter(PAUSE)),
            _ => Ok(Reply::Accepted),
        }
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let hooks = Queue::new(&kv, "hooks");
    hooks.put("paid").await?;
    let client = Busy::default();
    deliver(&kv, &client, tokio::time::sleep(10 * PAUSE)).await?;
    assert_eq!(client.posts.get(), 3);
    assert!(hooks.is_empty().await?);
    Ok(())
}
