//! Run it with `cargo test -p kvdb-client --example service --features sim,metrics`.

use kvdb::sim::{Profile, Seeds};

use super::*;

#[test]
fn every_replica_survives_the_faults_and_all_work_goes_on() {
    for profile in Profile::ALL {
        Seeds::new(*profile).count(1).run(async |sim| {
            let observer = sim.client("observer")?;
            sim.spare("observer");
            let stop = CancellationToken::new();
            let mut services = Vec::new();
            let mut replicas = JoinSet::new();
            for name in ["a", "b", "c"] {
                let service = Service::start(sim.client(name)?).await?;
                services.push(service.clone());
                let stop = stop.clone();
                replicas.spawn(async move { service.run(name, &stop).await });
            }

            sim.failover_faults(Duration::from_secs(200)).await;
            let healed = observer.put_value("config/greeting", "welcome").await?.modified_index;
            sleep(Duration::from_secs(90)).await;

            let ended = replicas.try_join_next();
            assert!(ended.is_none(), "a replica has ended: {ended:?}");
            let offsets = (0..SHARDS).map(|shard| format!("offsets/{shard}"));
            for key in offsets.chain(["scheduled".to_owned(), "report".to_owned()]) {
                assert!(
                    observer.get(&key).await?.is_some_and(|pair| pair.modified_index > healed),
                    "{key} stands still"
                );
            }
            assert!(observer.list("sent").await?.iter().any(|mail| mail.value == "welcome"));
            assert_eq!(services.iter().filter(|service| service.owns("ann")).count(), 1);

            stop.cancel();
            replicas.join_all().await.into_iter().collect::<kvdb::Result<()>>()?;
            let known = observer.count("sent").await? + Queue::new(&observer, "mail").len().await?;
            assert_eq!(observer.get_value("scheduled").await?, Some(known));
            anyhow::Ok(())
        });
    }
}
