//! Tests the README's four recipes.

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Election, Once, OnceTurn, Queue, RunningJob, Shard, Shards, Term};
use kvdb::sim::Sim;
use tokio_util::sync::CancellationToken;

use super::until;

const DAY: Duration = Duration::from_secs(86_400);

async fn replica(kv: Handle, stop: CancellationToken) -> kvdb::Result<()> {
    let write =
        async |name: String, fence: Fence| kv.put(&format!("done/{name}"), "yes").fenced_by(fence).await.map(drop);
    let lead = async |term: Term| {
        write("lead".to_owned(), term.fence()).await?;
        term.leaving().await;
        write("lead-drained".to_owned(), term.fence()).await
    };
    let report = |turn: OnceTurn| write("report".to_owned(), turn.fence());
    let send = |job: RunningJob| write("send".to_owned(), job.fence());
    let consume = async |shard: Shard| {
        write(format!("shard/{}", shard.number()), shard.fence()).await?;
        shard.leaving().await;
        Ok::<_, kvdb::Error>(())
    };
    let boss = Election::new(&kv, "boss");
    let reports = Once::new(&kv, "report").every(DAY);
    let mail = Queue::new(&kv, "mail").concurrency(8);
    let ingest = Shards::new(&kv, "ingest", 64);
    tokio::try_join!(
        boss.run_until(stop.cancelled(), lead),
        reports.run_until(stop.cancelled(), report),
        mail.run_until(stop.cancelled(), send),
        ingest.run_until(stop.cancelled(), consume),
    )?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn all_four_work_before_the_stop_and_after_an_outage() -> anyhow::Result<()> {
    let sim = Sim::new();
    let kv = sim.client("observer")?;
    let stop = CancellationToken::new();
    let check = async {
        Queue::new(&kv, "mail").put("ann").await?;
        until(async || Ok(kv.count("done").await? == 3 + 64)).await;

        sim.cut("a");
        tokio::time::sleep(Duration::from_secs(60)).await;
        kv.delete_tree("done").await?;
        Queue::new(&kv, "mail").put("bob").await?;
        sim.heal("a");
        // The report of this day is done.
        until(async || Ok(kv.count("done").await? == 2 + 64)).await;
        stop.cancel();
        Ok(())
    };
    tokio::try_join!(replica(sim.client("a")?, stop.clone()), check)?;
    assert!(kv.get("done/lead-drained").await?.is_some());
    assert_eq!(Election::new(&kv, "boss").leader().await?, None);
    Ok(())
}
