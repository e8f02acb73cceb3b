//! Tests the examples in `docs/periodic_jobs.md`.

use kvdb::prelude::*;

/// Returns the numbers that a job has recorded.
async fn recorded(
    kv: &Handle,
    name: &str,
    replica: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Vec<u64>> {
    let mut records = kv.watch_key(&format!("once/{name}")).await?;
    let mut numbers = Vec::new();
    let collect = async {
        while let Some(event) = records.next().await.transpose()? {
            if let Event::Put(record) = event {
                numbers.extend(record.json::<serde_json::Value>()?.get("number").and_then(serde_json::Value::as_u64));
            }
        }
        anyhow::bail!("the watch has ended")
    };
    tokio::select! {
        biased;
        ended = replica => ended?,
        failed = collect => return failed,
    }
    Ok(numbers)
}

mod nightly {
    use kvdb::prelude::*;
    use kvdb::recipes::{Once, OnceTurn};
    use std::time::Duration;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Sends a report each day at 02:00 UTC.
    async fn reports(kv: &Handle, stop: impl Future) -> kvdb::Result<()> {
        let report = Once::new(kv, "nightly-report").every(24 * HOUR).offset(2 * HOUR).job_timeout(HOUR);
        report.run_until(stop, send_report).await
    }

    async fn send_report(turn: OnceTurn) -> anyhow::Result<()> {
        println!("the period began at the Unix second {}", turn.number());
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn it_runs_at_its_first_deploy_and_then_each_day_at_two() -> anyhow::Result<()> {
        let kv = kvdb::sim::Sim::like(kvdb::sim::Profile::Memory).client("a")?;
        let replica = async { Ok(reports(&kv, tokio::time::sleep(48 * HOUR)).await?) };
        let numbers = super::recorded(&kv, "nightly-report", replica).await?;
        assert_eq!(Vec::from_iter(numbers.iter().map(|number| number % 86_400)), [2 * 3600; 3]);
        assert!(numbers.is_sorted_by(|day, next| day + 86_400 == *next));
        Ok(())
    }

    #[test]
    fn the_run_is_recorded_once_after_a_crash() {
        crate::pages::with_crashes(async |trial| {
            trial.run(async |kv| reports(kv, trial.written("once/nightly-report")).await).await?;
            assert!(crate::pages::was_written_once(&trial.observer, "once/nightly-report").await?);
            Ok(())
        });
    }
}

#[cfg(feature = "cron")]
mod calendar {
    use kvdb::prelude::*;
    use kvdb::recipes::{Once, OnceTurn};

    /// Sends a report on weekdays at 06:30 in Berlin.
    async fn reports(kv: &Handle, stop: impl Future) -> kvdb::Result<()> {
        Once::new(kv, "report").cron("30 6 * * 1-5", "Europe/Berlin")?.run_until(stop, report).await
    }

    async fn report(turn: OnceTurn) -> anyhow::Result<()> {
        println!("the tick was at the Unix second {}", turn.number());
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn it_runs_on_each_weekday_at_half_past_six_in_berlin() -> anyhow::Result<()> {
        let kv = kvdb::sim::Sim::like(kvdb::sim::Profile::Memory).client("a")?;
        let week = tokio::time::sleep(std::time::Duration::from_secs(7 * 86_400));
        let numbers = super::recorded(&kv, "report", async { anyhow::Ok(reports(&kv, week).await?) }).await?;
        let in_berlin = |number: &u64| {
            let time = chrono::DateTime::from_timestamp(number.cast_signed(), 0)
                .unwrap()
                .with_timezone(&chrono_tz::Europe::Berlin);
            format!("{} {}", chrono::Datelike::weekday(&time), time.time())
        };
        let mut ticks = Vec::from_iter(numbers.iter().map(in_berlin));
        ticks.sort();
        assert_eq!(ticks, ["Fri", "Mon", "Thu", "Tue", "Wed"].map(|day| format!("{day} 06:30:00")));
        Ok(())
    }

    #[test]
    fn the_first_tick_is_recorded_once_after_a_crash() {
        crate::pages::with_crashes(async |trial| {
            // The job is deployed on a Tuesday at midnight, and no replica is up at its tick.
            reports(&trial.observer, tokio::time::sleep(crate::pages::SECOND)).await?;
            tokio::time::sleep(6 * 3600 * crate::pages::SECOND).await;
            trial.run(async |kv| anyhow::Ok(reports(kv, trial.written("once/report")).await?)).await?;
            assert!(crate::pages::was_written_once(&trial.observer, "once/report").await?);
            Ok(())
        });
    }
}

mod migration {
    use kvdb::prelude::*;
    use kvdb::recipes::Once;

    const STEPS: [&str; 2] = ["create the table", "add an index"];

    trait Database {
        async fn version(&self) -> anyhow::Result<usize>;
        /// Applies a step and raises the version, in one transaction. Does nothing unless the version is `expected`.
        async fn apply(&self, step: &str, expected: usize) -> anyhow::Result<()>;
    }

    async fn migrate(kv: &Handle, database: &impl Database) -> anyhow::Result<()> {
        let schema = Once::new(kv, "schema");
        let migrated = schema.run(STEPS.len().try_into()?, async |_| {
            for (version, step) in STEPS.iter().enumerate().skip(database.version().await?) {
                database.apply(step, version).await?;
            }
            anyhow::Ok(())
        });
        migrated.await?;
        anyhow::ensure!(
            database.version().await? >= STEPS.len(),
            "the schema is older than its record; if the database was restored, run `kvdb del once/schema` and restart"
        );
        Ok(()) // now this replica may serve
    }

    /// Like a real database, it completes a step even if its client dies.
    #[derive(Default)]
    struct Applied {
        steps: tokio::sync::watch::Sender<Vec<String>>,
        is_quick: bool,
    }

    /// Longer than it takes another replica to get the lock.
    const STEP_TIME: std::time::Duration = std::time::Duration::from_secs(120);

    impl Database for Applied {
        async fn version(&self) -> anyhow::Result<usize> {
            Ok(self.steps.borrow().len())
        }

        async fn apply(&self, step: &str, expected: usize) -> anyhow::Result<()> {
            let steps = self.steps.clone();
            let step = step.to_owned();
            let time = if self.is_quick { std::time::Duration::from_millis(3) } else { STEP_TIME };
            let transaction = async move {
                tokio::time::sleep(time).await;
                steps.send_modify(|steps| {
                    if steps.len() == expected {
                        steps.push(step);
                    }
                });
            };
            Ok(tokio::spawn(transaction).await?)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_that_outlives_its_replica_is_applied_once() -> anyhow::Result<()> {
        let sim = kvdb::sim::Sim::new();
        let database = Applied::default();
        assert!(tokio::time::timeout(STEP_TIME / 10, migrate(&sim.client("a")?, &database)).await.is_err());
        sim.crash("a");
        migrate(&sim.client("b")?, &database).await?;
        assert_eq!(*database.steps.borrow(), STEPS);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn no_replica_serves_on_a_restored_database_until_it_is_migrated() -> anyhow::Result<()> {
        let kv = kvdb::sim::Sim::new().client("a")?;
        migrate(&kv, &Applied::default()).await?;
        let restored = Applied::default();
        assert!(migrate(&kv, &restored).await.unwrap_err().to_string().contains("kvdb del once/schema"));
        kv.delete("once/schema").await?;
        migrate(&kv, &restored).await?;
        assert_eq!(*restored.steps.borrow(), STEPS);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn each_step_is_applied_once_before_any_replica_serves() -> anyhow::Result<()> {
        let sim = kvdb::sim::Sim::new();
        let database = Applied::default();
        let replica = async |name| {
            migrate(&sim.client(name)?, &database).await?;
            assert_eq!(*database.steps.borrow(), STEPS);
            anyhow::Ok(())
        };
        tokio::try_join!(replica("a"), replica("b"))?;
        sim.client("restore")?.delete("once/schema").await?;
        replica("c").await
    }

    #[test]
    fn each_step_is_applied_once_after_a_crash() {
        crate::pages::with_crashes(async |trial| {
            let database = Applied { is_quick: true, ..Applied::default() };
            trial.run(async |kv| migrate(kv, &database).await).await?;
            assert_eq!(*database.steps.borrow(), STEPS);
            Ok(())
        });
    }
}
