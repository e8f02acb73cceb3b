//! Replicas that share the partitions of a stream. Each record is counted once, also when a partition moves.
//!
//! Start `cargo run -p kvdb-client --example consume_partitions` in several terminals, and stop some with Ctrl-C or `kill -9`.
//! They share the file `kvdb.redb`. After `--`, a URI names another store.
#![allow(clippy::print_stdout)]

mod signals;

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Shard, Shards};

const PARTITIONS: u32 = 12;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let uri = std::env::args().nth(1).unwrap_or_else(|| "redb:kvdb.redb?domain=examples&shared=true".to_owned());
    let kv = kvdb::connect(&uri).await?;
    replica(&kv, signals::shutdown_signal()?).await?;
    Ok(kv.close().await?)
}

/// Consumes its share of the partitions until `stop` resolves.
async fn replica(kv: &Handle, stop: impl Future) -> kvdb::Result<()> {
    Shards::new(kv, "ingest", PARTITIONS).run_until(stop, |shard| consume(kv, shard)).await
}

async fn consume(kv: &Handle, shard: Shard) -> anyhow::Result<()> {
    let offset_key = format!("offsets/{}", shard.number());
    let sum_key = format!("sums/{}", shard.number());
    let mut offset: u64 = kv.get_value(&offset_key).await?.unwrap_or(0);
    println!("partition {}: from offset {offset}", shard.number());
    loop {
        // Only the wait for a record is cancelled. A record that has arrived is counted.
        let record = tokio::select! {
            biased;
            () = shard.leaving() => break,
            record = read(offset) => record,
        };
        // The result and the offset change in one step, and only while this replica owns the partition.
        let count = kv.run_transaction(async |tx| {
            // The stored offset is ahead if a reply was lost, and behind if the store has lost writes. Either way, continue there.
            let stored = tx.get_value(&offset_key).await?.unwrap_or(0);
            if stored != offset {
                return Ok(stored);
            }
            let sum: u64 = tx.get_value(&sum_key).await?.unwrap_or(0);
            tx.put_value(&sum_key, &(sum + record))?;
            tx.put_value(&offset_key, &(offset + 1))?;
            anyhow::Ok(offset + 1)
        });
        offset = count.fenced_by(&shard).await?;
    }
    println!("partition {}: handed over at offset {offset}", shard.number());
    Ok(())
}

/// Stands for the client of a stream: each second it has a record, whose value is its offset.
async fn read(offset: u64) -> u64 {
    tokio::time::sleep(Duration::from_secs(1)).await;
    offset
}

/// Run it with `cargo test -p kvdb-client --example consume_partitions --features sim`.
#[cfg(all(test, feature = "sim"))]
mod tests {
    use std::future::pending;

    use kvdb::sim::{Profile, Sim};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_record_is_counted_once_through_a_stop_a_cut_and_a_crash() -> anyhow::Result<()> {
        let sim = Sim::new();
        let a = sim.client("a")?;
        let b = sim.client("b")?;
        let c = sim.client("c")?;
        let observer = sim.client("observer")?;
        let seconds = |seconds| sleep(Duration::from_secs(seconds));
        let faults = async {
            seconds(20).await;
            sim.cut("b");
            seconds(30).await;
            sim.heal("b");
            seconds(10).await;
            sim.crash("c");
            seconds(60).await;
        };
        let (stopped, survived, _) =
            tokio::join!(replica(&a, seconds(10)), replica(&b, faults), replica(&c, pending::<()>()));
        stopped.and(survived)?;
        check_sums(&observer).await
    }

    #[tokio::test(start_paused = true)]
    async fn counting_continues_after_the_store_has_lost_writes() -> anyhow::Result<()> {
        for profile in [Profile::Redis, Profile::Postgres] {
            let sim = Sim::like(profile);
            let kv = sim.client("a")?;
            let faults = async {
                sleep(Duration::from_millis(40_700)).await;
                assert_eq!(sim.lose_writes(30), 30);
                sleep(Duration::from_secs(100)).await;
            };
            replica(&kv, faults).await?;
            check_sums(&kv).await?;
        }
        Ok(())
    }

    async fn check_sums(observer: &Handle) -> anyhow::Result<()> {
        for partition in 0..PARTITIONS {
            let offset: u64 = observer.get_value(&format!("offsets/{partition}")).await?.unwrap_or(0);
            // At least two minutes, less two failovers.
            assert!(offset > 75, "partition {partition} is at {offset}");
            assert_eq!(observer.get_value(&format!("sums/{partition}")).await?, Some((0..offset).sum::<u64>()));
        }
        Ok(())
    }
}
