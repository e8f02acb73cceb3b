use kvdb::prelude::*;
use kvdb::recipes::{Election, Term};
use tokio::sync::mpsc;

/// Sends its fence when it is elected, and then keeps leading.
async fn candidate(kv: Handle, elected: mpsc::Sender<Fence>) -> kvdb::Result<()> {
    let work = async |term: Term| {
        elected.send(term.fence()).await?;
        term.leaving().await;
        anyhow::Ok(())
    };
    Election::new(&kv, "scheduler").run_until(std::future::pending::<()>(), work).await
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> kvdb::Result<()> {
    let sim = kvdb::sim::Sim::new();
    let (a, b) = (sim.client("a")?, sim.client("b")?);
    let (elected, mut fences) = mpsc::channel(1);
    tokio::spawn(candidate(a.clone(), elected.clone()));
    let old_fence = fences.recv().await.unwrap();
    tokio::spawn(candidate(b.clone(), elected));

    sim.cut("a");
    let new_fence = fences.recv().await.unwrap(); // after the default TTL of 16 s
    b.put("plan", "of b").fenced_by(&new_fence).await?;

    sim.heal("a");
    let late = a.put("plan", "of a").fenced_by(&old_fence).await;
    assert_eq!(late.unwrap_err(), ErrorKind::LockLost);
    Ok(())
}
