//! Run it with `cargo test -p kvdb-client --example service --features sim,metrics`.

#[path = "../sweep/mod.rs"]
mod sweep;

use kvdb::sim::{Fault, Profile, Seeds};

use self::sweep::sweep;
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

/// Starts a replica whose steps take milliseconds.
async fn quick(kv: &Handle) -> kvdb::Result<Service> {
    Ok(Service { tick: Duration::from_millis(2), ..Service::start(kv.clone()).await? })
}

#[test]
fn the_leader_loses_and_repeats_no_number() {
    for fault in [Fault::Crash, Fault::LostWrites] {
        sweep(fault, async |trial| {
            let scheduled = async || trial.observer.get_value::<u64>("scheduled").await;
            let leader = async |kv: &Handle| {
                let service = Service::start(kv.clone()).await?;
                Election::new(kv, "scheduler")
                    .run_until(trial.written("scheduled"), |term| service.schedule(term))
                    .await
            };
            trial.run(leader).await?;
            let mail = Queue::new(&trial.observer, "mail");
            for number in 1..=scheduled().await?.unwrap_or(0) {
                let job = mail.next().await?;
                assert_eq!(job.json::<u64>()?, number);
                job.finish().await?;
            }
            assert!(mail.is_empty().await?);
            Ok(())
        });
    }
}

#[test]
fn a_mail_and_a_report_are_stored_once_and_a_shard_makes_progress() {
    for fault in [Fault::Crash, Fault::LostWrites] {
        sweep(fault, async |trial| {
            Queue::new(&trial.observer, "mail").put_value(&7).await?;
            let replica = async |kv: &Handle| {
                let service = quick(kv).await?;
                let report = Once::new(kv, "report").every(Duration::from_secs(86_400));
                let shards = Shards::new(kv, "tenants", 1);
                // If the store loses a finished run, only a replica that starts later repeats it.
                let reported = timeout(5 * JOB_TIMEOUT, trial.written("report"));
                tokio::try_join!(
                    service.mail.run_until(trial.drained("mail"), |job| service.send(job)),
                    report.run_until(reported, |turn| service.report(turn)),
                    shards.run_until(trial.written("offsets/0"), |shard| service.consume(shard)),
                )
            };
            trial.run(replica).await?;
            for key in ["sent/7", "report"] {
                assert!(trial.observer.get(key).await?.is_some_and(|pair| pair.created_index == pair.modified_index));
            }
            Ok(())
        });
    }
}
