use kvdb::prelude::*;
use kvdb::recipes::{Once, OnceTurn};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

/// Sends a report each day at 02:00 UTC.
async fn reports(kv: &Handle, stop: impl Future) -> kvdb::Result<()> {
    Once::new(kv, "nightly-report").every(24 * HOUR).offset(2 * HOUR).run_until(stop, send_report).await
}

async fn send_report(turn: OnceTurn) -> anyhow::Result<()> {
    println!("the period began at the Unix second {}", turn.number());
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    reports(&kv, tokio::time::sleep(std::time::Duration::from_secs(60))).await?;
    assert_eq!(Once::new(&kv, "nightly-report").last().await?.unwrap().number % (24 * 3600), 2 * 3600);
    Ok(())
}
