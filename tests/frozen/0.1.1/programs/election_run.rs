use kvdb::prelude::*;
use kvdb::recipes::{Election, ElectionOptions};

/// What only the leader does.
///
/// kvdb stops it before another process can lead, and starts it again when this process leads again.
async fn schedule(kv: &Handle, fence: Fence) -> anyhow::Result<()> {
    // Late writes are refused, also those of a process that stood still and does not know that it was replaced.
    kv.put("schedule/next", "12:00").fenced_by(&fence).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let election = Election::new(&kv, "scheduler");
    election.run("10.0.0.7:8080", ElectionOptions::new().id("host-7"), |fence| schedule(&kv, fence)).await?;
    assert!(kv.get("schedule/next").await?.is_some());
    assert_eq!(election.leader().await?, None); // it has ended, so the next candidate leads
    Ok(())
}
