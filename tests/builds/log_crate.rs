//! Tests an app that has a logger for the `log` crate and no `tracing` subscriber, as in `docs/monitoring.md`.
//!
//! This is a separate program because `tracing` stops forwarding events to `log` once any thread has set a subscriber.
#![allow(clippy::unwrap_used)]

use std::sync::Mutex;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::sim::{Profile, Sim};
use tokio::time::sleep;

/// Longer than both a call's timeout and a lock's TTL.
const OUTAGE: Duration = Duration::from_secs(25);
const WAIT: Duration = Duration::from_secs(200);

static LOGGER: Logger = Logger { lines: Mutex::new(Vec::new()) };

struct Logger {
    lines: Mutex<Vec<String>>,
}

impl Logger {
    #[track_caller]
    fn assert_has(&self, text: &str) {
        let lines = self.lines.lock().unwrap();
        assert!(lines.iter().any(|line| line.contains(text)), "`{text}` is missing from {lines:#?}");
    }
}

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        self.lines.lock().unwrap().push(record.args().to_string());
    }

    fn flush(&self) {}
}

#[tokio::test(start_paused = true)]
async fn events_reach_the_logger_before_and_after_a_lock_waits_through_an_outage() {
    log::set_logger(&LOGGER).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let sim = Sim::like(Profile::Etcd);
    let holder = sim.client("holder").unwrap();
    let waiter = sim.client("waiter").unwrap();
    let held = holder.lock("job").await.unwrap();
    tracing::info!("the app has started");
    LOGGER.assert_has("the app has started");

    let outage = async {
        sleep(Duration::from_secs(5)).await;
        sim.cut("waiter");
        sleep(OUTAGE).await;
        held.release().await.unwrap();
        sim.heal("waiter");
    };
    let (lock, ()) = tokio::join!(waiter.lock("job").wait(WAIT), outage);
    lock.unwrap().release().await.unwrap();

    tracing::info!("the app has finished");
    LOGGER.assert_has("the app has finished");
    LOGGER.assert_has("outage_began");
    LOGGER.assert_has("outage_ended");
}
