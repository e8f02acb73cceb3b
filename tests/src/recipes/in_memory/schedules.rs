//! Tests what a periodic job logs when its schedule has changed.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb::sim::Sim;
use kvdb_core::prelude::*;
use kvdb_recipes::Once;
use kvdb_test_helpers::warnings;
use kvdb_testsuite::decorate::Fault;
use tokio::time::sleep;

use crate::harness::in_memory::{Plan, backend};

const HOUR: Duration = Duration::from_secs(3600);

fn daily(kv: &Handle, hour: u64) -> Once {
    Once::new(kv, "report").schedule(move |after: SystemTime| {
        let day = (after.duration_since(UNIX_EPOCH).ok()?.as_secs() - hour * 3600) / 86_400;
        Some(UNIX_EPOCH + Duration::from_secs((day + 1) * 86_400 + hour * 3600))
    })
}

async fn run(job: &Once, stop: impl Future) {
    job.run_until(stop, async |_| Ok::<_, Error>(())).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_skipped_tick_is_logged_and_can_be_run() {
    const SKIPPED: u64 = 1_893_456_000 + 26 * 3600;
    warnings::collect();
    let sim = Sim::new();
    let kv = sim.client("a").unwrap();
    run(&daily(&kv, 18), sleep(30 * HOUR)).await;
    assert_eq!(warnings::take(&[]), 0);
    let moved = daily(&kv, 2);
    let operator = async {
        sleep(HOUR).await;
        assert_eq!(warnings::take(&["tick_skipped", &SKIPPED.to_string()]), 1);
        assert!(moved.last().await.unwrap().unwrap().number < SKIPPED);
        kv.put("once/report", (SKIPPED - 1).to_string()).await.unwrap();
        sleep(Duration::from_secs(65)).await;
    };
    run(&moved, operator).await;
    assert_eq!(moved.last().await.unwrap().unwrap().number, SKIPPED);
}

#[tokio::test(start_paused = true)]
async fn each_period_that_was_missed_or_has_failed_is_logged_once() {
    warnings::collect();
    let sim = Sim::new();
    let kv = sim.client("a").unwrap();
    let hourly = Once::new(&kv, "report").every(HOUR);
    run(&hourly, sleep(HOUR + HOUR / 2)).await;
    assert_eq!(warnings::take(&["period_skipped"]), 0);
    sleep(4 * HOUR).await;
    run(&hourly, sleep(HOUR)).await;
    assert_eq!(warnings::take(&["period_skipped"]), 3);
    hourly.run_until(sleep(3 * HOUR), async |_| Err("the database is down")).await.unwrap();
    assert_eq!(warnings::take(&["period_skipped"]), 2);
    hourly.reset(Some(0)).await.unwrap();
    run(&hourly, sleep(HOUR)).await;
    assert_eq!(warnings::take(&["period_skipped"]), 0);
}

#[tokio::test(start_paused = true)]
async fn a_reset_only_logs_that_it_may_not_touch_the_hidden_key() {
    warnings::collect();
    let plan = Plan::over(backend());
    plan.then("get", 1, || Fault::Refuse(Error::new(ErrorKind::PermissionDenied, "")));
    daily(&plan.handle(), 2).reset(None).await.unwrap();
    assert_eq!(warnings::take(&["schedule_not_reset"]), 1);
}
