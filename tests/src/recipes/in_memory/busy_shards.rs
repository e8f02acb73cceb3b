//! Tests that a shard whose work is always ready doesn't starve the other shards, which run in the same task.

use std::collections::BTreeSet;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Shard, Shards};
use tokio::sync::{mpsc, watch};

const SHARDS: u32 = 8;

/// Calls on the store in memory never wait, so the work yields only when it has used up the task's budget.
async fn every_shard_makes_progress() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let (advanced, mut progress) = watch::channel(BTreeSet::new());
    let work = |shard: Shard| {
        let kv = kv.clone();
        let advanced = advanced.clone();
        async move {
            let mut offset = 0;
            while !shard.is_leaving() {
                kv.put_value(&format!("offsets/{}", shard.number()), &offset).fenced_by(&shard).await?;
                offset += 1;
                advanced.send_if_modified(|shards| offset == 1_000 && shards.insert(shard.number()));
            }
            anyhow::Ok(())
        }
    };
    let all = progress.wait_for(|shards| shards.len() == SHARDS as usize);
    Shards::new(&kv, "ingest", SHARDS).run_until(tokio::time::timeout(Duration::from_secs(60), all), work).await?;
    assert_eq!(*advanced.borrow(), BTreeSet::from_iter(0..SHARDS));
    Ok(())
}

#[tokio::test]
async fn on_one_thread() -> anyhow::Result<()> {
    every_shard_makes_progress().await
}

#[tokio::test(flavor = "multi_thread")]
async fn in_main_and_in_a_task() -> anyhow::Result<()> {
    every_shard_makes_progress().await?;
    tokio::spawn(every_shard_makes_progress()).await?
}

#[tokio::test]
async fn busy_work_is_dropped_at_the_end_of_the_drain_time() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let (report, mut reports) = mpsc::unbounded_channel();
    let (begun, mut has_begun) = watch::channel(false);
    let set = Shards::new(&kv, "ingest", SHARDS)
        .drain(Duration::from_millis(50))
        .on_failure(move |_, failure| drop(report.send(failure.to_string())));
    let work = async |shard: Shard| -> kvdb::Result<()> {
        loop {
            kv.put("offset", "1").fenced_by(&shard).await?;
            begun.send_replace(true);
        }
    };
    let stopped = set.run_until(has_begun.wait_for(|begun| *begun), &work);
    tokio::time::timeout(Duration::from_secs(60), stopped).await??;
    assert!(reports.try_recv()?.contains("the end of the drain time"));
    Ok(())
}
