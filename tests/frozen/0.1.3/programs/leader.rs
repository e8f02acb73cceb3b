use kvdb::prelude::*;
use kvdb::recipes::{Election, Term};
use std::time::Duration;

async fn campaign(kv: &Handle, stop: impl Future) -> kvdb::Result<()> {
    Election::new(kv, "scheduler").address("10.0.0.7:8080").run_until(stop, |term| schedule(kv, term)).await
}

async fn schedule(kv: &Handle, term: Term) -> anyhow::Result<()> {
    while !term.is_leaving() {
        kv.put("schedule/next", "12:00").fenced_by(&term).await?; // refused if another process leads
        let _ = tokio::time::timeout(Duration::from_secs(60), term.leaving()).await;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    campaign(&kv, tokio::time::sleep(std::time::Duration::from_secs(60))).await?;
    assert!(kv.get("schedule/next").await?.is_some());
    Ok(())
}
