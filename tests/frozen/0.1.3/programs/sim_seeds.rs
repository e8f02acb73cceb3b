use kvdb::prelude::*;
use kvdb::recipes::{Election, Term};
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

fn main() -> kvdb::Result<()> {
    no_old_leader_overwrites_the_plan();
    Ok(())
}
