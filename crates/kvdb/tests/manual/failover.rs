//! Runs the failover tests shown in `docs/testing.md`, which a doctest would not run.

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

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_cut_off_cannot_write() -> kvdb::Result<()> {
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

use kvdb::sim::{Profile, Seeds};
use std::time::Duration;

/// The service. Its leader writes a plan every two seconds; here the plan is only its token.
async fn replica(kv: Handle) -> kvdb::Result<()> {
    Election::new(&kv, "scheduler").run_until(std::future::pending::<()>(), |term| plan(&kv, term)).await
}

async fn plan(kv: &Handle, term: Term) -> kvdb::Result<()> {
    while !term.is_leaving() {
        kv.put_value("plan", &term.fence().token()).fenced_by(&term).await?;
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    Ok(())
}

#[test]
fn no_old_leader_overwrites_the_plan() {
    Seeds::new(Profile::Etcd).run(async |sim| {
        let mut replicas = tokio::task::JoinSet::new();
        for name in ["a", "b", "c"] {
            replicas.spawn(replica(sim.client(name)?));
        }
        let observer = sim.client("observer")?;
        sim.spare("observer");
        let mut plans = observer.watch_key("plan").await?;
        let check = async {
            let mut highest = 0;
            while let Some(event) = plans.next().await.transpose()? {
                if let Event::Put(plan) = event {
                    let token: u64 = plan.json()?;
                    assert!(token >= highest, "the token {token} wrote after {highest}");
                    highest = token;
                }
            }
            Ok::<_, kvdb::Error>(())
        };
        tokio::select! {
            biased;
            () = sim.failover_faults(Duration::from_secs(300)) => {}
            ended = check => ended?,
        }
        observer.put("plan", "old").await?;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(observer.get("plan").await?.is_some_and(|plan| plan.value != "old"), "no leader works");
        assert!(replicas.try_join_next().is_none(), "a replica has ended");
        Ok::<_, kvdb::Error>(())
    });
}

#[test]
fn the_page_shows_these_tests() {
    let blocks =
        include_str!("../../../../docs/testing.md").split("```").filter_map(|part| part.strip_prefix("rust\n"));
    let tests: Vec<&str> =
        blocks.filter(|block| block.contains("#[tokio::test") || block.contains("#[test]")).collect();
    assert_eq!(tests.len(), 2);
    // The second block repeats the imports of the first.
    let shown = tests.iter().map(|test| test.find("use kvdb::sim::").map_or(*test, |at| &test[at..]));
    assert!(shown.into_iter().all(|test| include_str!("failover.rs").contains(test)));
}
