use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Once, OnceOutcome, OnceTurn, Shard, Shards};
use kvdb::sim::{Fault, Profile, Sim};
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(30);

async fn once(kv: Handle) -> anyhow::Result<()> {
    let report = Once::new(&kv, "report").id("a").ttl(TTL).wait(TTL);
    let failed = report.run(7, |_| async { Err::<(), _>(anyhow::anyhow!("no mail server")) }).await;
    assert_eq!(failed.unwrap_err().to_string(), "no mail server");
    let send = |turn: OnceTurn| async move {
        assert_eq!(turn.number(), 7);
        assert_eq!(turn.last(), None);
        turn.finish_with([txn::put("sent", "7")]).await
    };
    assert!(matches!(report.run(7, send).await?, OnceOutcome::Ran(())));
    let record = report.last().await?.unwrap();
    assert!(record.number == 7 && record.by == "a" && record.at.is_some());
    report.reset(None).await?;
    assert!(report.last().await?.is_none());
    Ok(())
}

async fn consume(kv: Handle, shard: Shard) -> anyhow::Result<()> {
    anyhow::ensure!(shard.number() != 3, "a bad record");
    assert!(shard.valid_until().is_some());
    shard.leaving().await;
    assert!(shard.is_leaving());
    kv.put(&format!("offsets/{}", shard.number()), "1").fenced_by(shard.fence()).await?;
    Ok(())
}

async fn shards(kv: Handle) -> anyhow::Result<()> {
    let (report, failures) = std::sync::mpsc::channel();
    let set = Shards::new(&kv, "ingest", 4).id("a").address("a:80").ttl(TTL).drain(TTL);
    let set = set.on_failure(move |number, error| report.send(format!("{number}: {error}")).unwrap());
    let stop = async {
        sleep(TTL).await;
        let owner = set.owners().await.unwrap().remove(0).unwrap();
        assert!(owner.id == "a" && owner.address == "a:80" && owner.token > Revision::ZERO);
    };
    set.run_until(stop, |shard| consume(kv.clone(), shard)).await?;
    assert_eq!(failures.try_recv()?, "3: a bad record");
    assert_eq!(kv.count("offsets").await?, 3);
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let sim = Sim::like(Profile::Redis);
    tokio::spawn(once(sim.client("a")?)).await??;
    tokio::spawn(shards(sim.client("b")?)).await??;
    sim.hold_writes("a");
    assert!(sim.timeline().contains("hold_writes"));
    let _: &[Fault] = Profile::Redis.faults();
    Ok(())
}
