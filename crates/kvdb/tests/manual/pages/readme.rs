//! Tests the README's tour of the trait, and its four recipes.

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Election, Once, OnceTurn, Queue, RunningJob, Shard, Shards, Term};
use kvdb::sim::Sim;
use tokio_util::sync::CancellationToken;

use super::until;

const DAY: Duration = Duration::from_secs(86_400);

struct Config {
    store: String,
    endpoints: Vec<String>,
}

async fn tour(config: Config) -> kvdb::Result<()> {
    let kv = kvdb::StoreConfig::new(config.store, "myapp", config.endpoints, Options::new()).open().await?;
    kv.add_wrapper("log", &Options::new())?; // logs each call, on any store

    let mut version = kv.put("version", "1.4").await?;
    version.value = "1.5".into();
    kv.compare_and_set(&version, KvFlags::MODIFIED_INDEX, None).await?; // fails if another process wrote first

    let tx = kv.tx(); // writes both keys, or neither
    tx.put("db/host", "db2")?;
    tx.put("db/port", "5433")?;
    tx.commit().await?;

    let snapshot = kv.snapshot(&["db"]).await?; // a read-only `Kvdb` at one revision
    let settings = snapshot.list("db").await?;

    assert_eq!(kv.info().wrappers, ["log"]);
    assert_eq!(Vec::from_iter(settings.iter().map(|pair| pair.text().unwrap())), ["db2", "5433"]);
    assert_eq!(kv.get("version").await?.unwrap().value, "1.5");
    let stale = kv.compare_and_set(&version, KvFlags::MODIFIED_INDEX, None).await;
    assert_eq!(stale.unwrap_err(), ErrorKind::Modified);
    kv.put("db/host", "db3").await?;
    assert_eq!(snapshot.get("db/host").await?.unwrap().value, "db2");
    kv.close().await
}

#[tokio::test]
async fn the_tour_runs_on_the_configured_store_and_can_be_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.redb").display().to_string();
    for (store, endpoint) in [("mem", "readme"), ("redb", &file), ("redb", &file)] {
        tour(Config { store: store.to_owned(), endpoints: vec![endpoint.to_owned()] }).await.unwrap();
    }
    let unknown = tour(Config { store: "etdc".to_owned(), endpoints: Vec::new() }).await;
    assert_eq!(unknown.unwrap_err(), ErrorKind::UnknownBackend);
}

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
