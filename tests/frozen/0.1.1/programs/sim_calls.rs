use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kvdb::prelude::*;
use kvdb::sim::inject::{Call, Injected, Transport};
use kvdb::sim::{Fault, Profile, Sim};
use tokio::time::Instant;

async fn network(sim: Sim) -> kvdb::Result<()> {
    let a = sim.client_with("a", "app", &Options::new().set("timeout", "30s"))?;
    let b = sim.client("b")?;

    sim.delay("a", Duration::from_secs(1));
    let start = Instant::now();
    a.put("color", "red").await?;
    assert!(start.elapsed() >= Duration::from_secs(2));

    sim.cut("a");
    assert!(a.get("color").await.is_err());
    assert!(b.get("app/color").await?.is_some());
    sim.heal("a");

    sim.lose_next_reply("a");
    let _ = a.put("color", "blue").await;
    assert_eq!(b.get("app/color").await?.unwrap().text(), Some("blue"));

    sim.outage();
    assert!(b.get("app/color").await.is_err());
    sim.recover();
    sim.compact();
    assert!(a.get("color").await?.is_some());
    Ok(())
}

async fn holders(sim: Sim) -> kvdb::Result<()> {
    let a = sim.client("a")?;
    let b = sim.client("b")?;
    let first = a.lock("job").await?;
    sim.crash("a");
    assert_eq!(a.get("color").await.unwrap_err(), ErrorKind::Closed);
    let second = b.lock("job").wait(Duration::from_secs(600)).await?;
    assert!(second.fencing_token() > first.fencing_token());

    sim.end_leases("b");
    assert_eq!(second.lost().await, ErrorKind::LockLost);
    sim.client("a")?.lock("job").wait(Duration::from_secs(600)).await?.release().await
}

async fn lost_writes(sim: Sim) -> kvdb::Result<()> {
    let kv = sim.client("a")?;
    kv.put("color", "red").await?;
    kv.put("color", "blue").await?;
    assert_eq!(sim.lose_writes(1), 1);
    assert_eq!(kv.get("color").await?.unwrap().text(), Some("red"));
    Ok(())
}

async fn all_faults(sim: Sim) -> kvdb::Result<()> {
    let _kv = sim.client("a")?;
    let lasting = [Fault::Cut, Fault::Delay, Fault::LostReply, Fault::Outage, Fault::Compaction];
    let losing = [Fault::Crash, Fault::EndedLeases, Fault::LostWrites];
    sim.random_faults(&lasting, Duration::from_secs(60)).await;
    sim.random_faults(&losing, Duration::from_secs(60)).await;
    sim.client("a")?.put("color", "red").await?;
    assert!(!sim.into_report().is_empty());
    Ok(())
}

#[derive(Debug)]
struct ReadOnly;

impl Transport for ReadOnly {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, kvdb::Result<()>> {
        match call {
            Call::Commit(_) | Call::NativeTxn(_) => async { Err(Error::new(ErrorKind::PermissionDenied, "no")) }.boxed(),
            _ => request.map(Ok).boxed(),
        }
    }
}

async fn transport(sim: Sim) -> kvdb::Result<()> {
    let backend = Injected::new(sim.backend("a"), Arc::new(ReadOnly));
    let kv = Handle::open(Profile::Etcd.name(), Arc::new(backend), "app", &Options::new())?;
    assert_eq!(kv.put("color", "red").await.unwrap_err(), ErrorKind::PermissionDenied);
    assert!(kv.get("color").await?.is_none());
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> kvdb::Result<()> {
    use Profile::{Consul, Etcd, File, Memory, Postgres, ZooKeeper};
    for profile in [Memory, File, Etcd, Consul, ZooKeeper, Postgres] {
        assert!(Profile::ALL.contains(&profile));
        // Each assertion holds for every seed.
        for seed in 0..3 {
            network(Sim::with_seed(profile, seed)).await?;
            holders(Sim::with_seed(profile, seed)).await?;
            lost_writes(Sim::with_seed(profile, seed)).await?;
            all_faults(Sim::with_seed(profile, seed)).await?;
        }
    }
    transport(Sim::like(Etcd)).await
}
