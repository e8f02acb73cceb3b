use kvdb::prelude::*;
use kvdb::recipes::{Election, ElectionOptions};

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> kvdb::Result<()> {
    let sim = kvdb::sim::Sim::new();
    let (a, b) = (sim.client("a")?, sim.client("b")?);
    let mut first = Election::new(&a, "scheduler").campaign("a", ElectionOptions::new()).await?;
    let old_fence = first.elected().await?;
    let mut second = Election::new(&b, "scheduler").campaign("b", ElectionOptions::new()).await?;

    sim.cut("a");
    let new_fence = second.elected().await?; // after the default TTL of 16 s
    b.put("plan", "of b").fenced_by(&new_fence).await?;

    sim.heal("a");
    let late = a.put("plan", "of a").fenced_by(&old_fence).await;
    assert_eq!(late.unwrap_err(), ErrorKind::LockLost);
    assert!(!first.is_leader());
    Ok(())
}
