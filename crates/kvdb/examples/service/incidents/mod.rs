//! Tests of `alerts.yml`. The service runs through an incident in simulated time, and `promtool` evaluates what it has exported.

mod recording;
mod trouble;

use std::future::pending;

use kvdb::ErrorKind;

use self::recording::{MINUTE, Recording, SLOW_TICK, Scene, assert_alerts, record};
use self::trouble::Trouble;
use super::*;

/// How long the service is healthy before an incident, and how soon that must fire an alert.
const CALM: u32 = 2;
const SOON: u32 = 30;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns the series of a healthy replica, and runs it only once.
fn healthy() -> &'static Recording {
    static HEALTHY: OnceLock<Recording> = OnceLock::new();
    HEALTHY.get_or_init(|| record(CALM + SOON, async |scene| scene.start()))
}

/// Wants these alerts for an incident, although a healthy service has the same names in another namespace.
fn assert_fires(alerts: &[&str], incident: impl AsyncFn(&Scene) -> anyhow::Result<()>) {
    let broken = record(CALM + SOON, async |scene| {
        scene.start()?;
        sleep(CALM * MINUTE).await;
        incident(scene).await
    });
    assert_alerts(&[broken.of("broken", "a"), healthy().of("healthy", "a")], alerts);
}

async fn fail<T>(_: T) -> Result<(), &'static str> {
    Err("the dependency is down")
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_all_jobs_hang() {
    assert_fires(&["KvdbQueueStalled", "KvdbJobsFail"], async |scene| scene.cause(Trouble::Stall("sent/")));
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_all_jobs_fail() {
    assert_fires(&["KvdbJobsFail"], async |scene| scene.cause(Trouble::Refuse("sent/", ErrorKind::InvalidArgument)));
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_a_nightly_job_fails_or_hangs() {
    assert_fires(&["KvdbJobOverdue", "KvdbJobsFail"], async |scene| {
        let nightly = Once::new(&scene.service().kv, "nightly").every(DAY);
        Ok(nightly.run_until(pending::<()>(), fail).await?)
    });
    assert_fires(&["KvdbJobOverdue"], async |scene| {
        let nightly = Once::new(&scene.service().kv, "nightly").every(DAY);
        Ok(nightly.run_until(pending::<()>(), |_| pending::<kvdb::Result<()>>()).await?)
    });
}

/// Runs a periodic job whose work fails for this time in each period.
async fn late_job(scene: &Scene<'_>, period: Duration, delay: Duration) -> anyhow::Result<()> {
    let mut first_attempts = std::collections::HashMap::new();
    let work = |turn: kvdb::recipes::OnceTurn| {
        let began = first_attempts.entry(turn.number()).or_insert_with(tokio::time::Instant::now);
        std::future::ready(if began.elapsed() < delay { Err("the dependency is down") } else { Ok(()) })
    };
    Ok(Once::new(&scene.service().kv, "late").every(period).run_until(pending::<()>(), work).await?)
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_are_silent_for_a_nightly_job_that_succeeds_late() {
    for minutes in [2, 10] {
        let nightly = record(CALM + SOON, async |scene| {
            scene.start()?;
            sleep(CALM * MINUTE).await;
            late_job(scene, DAY, minutes * MINUTE).await
        });
        assert_alerts(&[nightly.of("healthy", "a")], &[]);
    }
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_most_attempts_of_a_frequent_job_fail() {
    assert_fires(&["KvdbJobsFail"], async |scene| late_job(scene, MINUTE, MINUTE / 6).await);
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_the_leader_or_one_shard_fails() {
    for key in ["Key(scheduled)", "offsets/7"] {
        assert_fires(&["KvdbWorkFails", "KvdbNoProgress"], async |scene| {
            scene.cause(Trouble::Refuse(key, ErrorKind::InvalidArgument))
        });
    }
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_all_replicas_are_down() {
    assert_fires(&["KvdbServiceDown"], async |scene| {
        scene.kill();
        Ok(())
    });
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_all_replicas_restart_during_an_outage() {
    assert_fires(&["KvdbNotStarted", "KvdbStoreUnreachable"], async |scene| {
        scene.sim.outage();
        scene.kill();
        scene.start()
    });
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_for_a_crash_loop_beside_a_healthy_replica() {
    let crashing = record(CALM + SOON, async |scene| {
        loop {
            scene.start()?;
            sleep(Duration::from_secs(50)).await;
            scene.kill();
            sleep(Duration::from_secs(20)).await;
        }
    });
    assert_alerts(&[crashing.of("broken", "a"), healthy().of("broken", "b")], &["KvdbReplicaCrashes"]);
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_the_configuration_does_not_decode() {
    assert_fires(&["KvdbUnusableConfiguration"], async |scene| {
        scene.service().kv.put("config/greeting", "no JSON").await?;
        Ok(())
    });
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_a_clock_was_ahead() {
    assert_fires(&["KvdbJobOverdue"], async |scene| {
        Ok(Once::new(&scene.service().kv, "report").reset(Some(u64::from(u32::MAX))).await?)
    });
}

/// Adds a job to the service's second queue every 20 s, and runs `work` for each.
async fn second_queue(scene: &Scene<'_>, work: impl AsyncFn(RunningJob) -> kvdb::Result<()>) -> anyhow::Result<()> {
    let hooks = Queue::new(&scene.service().kv, "hooks");
    let adding = async {
        while hooks.put("hook").await.is_ok() {
            sleep(MINUTE / 3).await;
        }
    };
    Ok(hooks.run_until(adding, |job| work(job)).await?)
}

async fn take_a_minute(_: RunningJob) -> kvdb::Result<()> {
    sleep(MINUTE).await;
    Ok(())
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_the_backlog_of_a_second_queue_grows() {
    assert_fires(&["KvdbJobsWaitTooLong"], async |scene| second_queue(scene, take_a_minute).await);
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_fire_if_every_job_snoozes() {
    assert_fires(&["KvdbJobsOnlySnooze"], async |scene| {
        second_queue(scene, async |job| job.snooze(120 * MINUTE).await).await
    });
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_are_silent_for_a_batch_that_drains_in_20_minutes() {
    let nightly = record(CALM + SOON, async |scene| {
        scene.start()?;
        sleep(CALM * MINUTE).await;
        let hooks = Queue::new(&scene.service().kv, "hooks");
        for _ in 0..20 {
            hooks.put("hook").await?;
        }
        Ok(hooks.run_until(pending::<()>(), take_a_minute).await?)
    });
    assert_alerts(&[nightly.of("healthy", "a")], &[]);
}

/// An idle queue, a delayed job, a job that snoozes, single failures, a deploy and a schedule that rests.
async fn ordinary_life(scene: &Scene<'_>) -> anyhow::Result<()> {
    scene.start()?;
    sleep(MINUTE).await;
    scene.deploy().await?;
    sleep(MINUTE).await;
    for key in ["sent/", "offsets/7"] {
        scene.cause(Trouble::Refuse(key, ErrorKind::InvalidArgument))?;
        sleep(SLOW_TICK).await;
    }
    scene.cause(Trouble::None)?;
    let kv = scene.service().kv;
    scene.service().mail.after(7 * DAY).put_value(&7).await?;
    let hooks = Queue::new(&kv, "hooks");
    hooks.put("snoozes").await?;
    let weekly = Once::new(&kv, "weekly").schedule(|after| Some(after + 7 * DAY));
    tokio::try_join!(
        hooks.run_until(pending::<()>(), async |job: RunningJob| job.snooze(20 * MINUTE).await),
        weekly.run_until(pending::<()>(), fail),
    )?;
    Ok(())
}

#[test]
#[ignore = "needs: redis, promtool; run: gate"]
fn the_alert_rules_are_silent_for_a_healthy_service() {
    assert_alerts(&[record(CALM + SOON, ordinary_life).of("healthy", "a")], &[]);
}

#[test]
#[ignore = "needs: redis, promtool; run: soak-load"]
fn the_alert_rules_are_silent_for_a_healthy_day() {
    assert_alerts(&[record(24 * 60, ordinary_life).of("healthy", "a")], &[]);
}
