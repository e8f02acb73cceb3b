//! The tests that `docs/testing.md` shows. A doctest would not run them.

use kvdb::prelude::*;
use kvdb::recipes::{Election, ElectionOptions};

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_cut_off_cannot_write() -> kvdb::Result<()> {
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

#[tokio::test(start_paused = true)]
async fn a_counter_loses_no_acknowledged_step() -> kvdb::Result<()> {
    use kvdb::sim::{Fault, Profile, Sim};
    for seed in 0..10 {
        let sim = Sim::with_seed(Profile::Consul, seed);
        let (kv, mut acknowledged) = (sim.client("a")?, 0);
        let work = async {
            loop {
                let step = kv.transact(async |tx| tx.put_value("n", &(tx.get_value("n").await?.unwrap_or(0) + 1)));
                acknowledged += u64::from(step.await.is_ok());
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            () = sim.random_faults(Fault::USUAL, std::time::Duration::from_secs(120)) => {}
            () = work => {}
        }
        assert!(kv.get_value::<u64>("n").await? >= Some(acknowledged));
    }
    Ok(())
}

#[test]
fn the_page_shows_these_tests() {
    let blocks =
        include_str!("../../../../docs/testing.md").split("```").filter_map(|part| part.strip_prefix("rust\n"));
    let tests: Vec<&str> = blocks.filter(|block| block.contains("#[tokio::test")).collect();
    assert_eq!(tests.len(), 2);
    assert!(tests.iter().all(|test| include_str!("failover.rs").contains(test)));
}
