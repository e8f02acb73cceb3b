use kvdb::prelude::*;
use kvdb::recipes::{Election, ElectionOptions};
use kvdb::sim::{Profile, Seeds};
use std::time::Duration;

/// The service. Its leader writes a plan every two seconds; here the plan is only its token.
async fn replica(kv: Handle) -> kvdb::Result<()> {
    let plan = async |fence: Fence| loop {
        let written = kv.put_value("plan", &fence.token()).fenced_by(&fence).await;
        if let Err(error) = written {
            eprintln!("the plan was not written: {error}");
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    };
    Election::new(&kv, "scheduler").run("", ElectionOptions::new(), plan).await
}

fn no_old_leader_overwrites_the_plan() {
    Seeds::new(Profile::Etcd).run(async |sim| {
        for name in ["a", "b", "c"] {
            tokio::spawn(replica(sim.client(name)?));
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
        assert!(observer.get("plan").await?.is_some(), "no leader has worked");
        Ok::<_, kvdb::Error>(())
    });
}

fn main() -> kvdb::Result<()> {
    no_old_leader_overwrites_the_plan();
    Ok(())
}
