//! Tests the handlers of the small example programs under crashes and lost writes.
#![allow(dead_code, clippy::duplicate_mod, reason = "each program brings its `main` and its signal handling")]

#[path = "../../../examples/leader.rs"]
mod leader;
#[path = "../../../examples/nightly_report.rs"]
mod nightly_report;
#[path = "../../../examples/queue.rs"]
mod queue;

use kvdb::prelude::*;
use kvdb::recipes::{Election, Once, Queue};
use kvdb::sim::Fault;

use super::{SECOND, sweep};

const FAULTS: [Fault; 2] = [Fault::Crash, Fault::LostWrites];

#[test]
fn a_leader_writes_the_plan() {
    for fault in FAULTS {
        sweep(fault, async |trial| {
            let replica = async |kv: &Handle| {
                Election::new(kv, "planner").run_until(trial.written("plan"), |term| leader::lead(kv, term)).await
            };
            trial.run(replica).await?;
            assert_eq!(trial.observer.get("plan").await?.unwrap().value, "ready");
            Ok(())
        });
    }
}

#[test]
fn the_result_of_a_job_is_stored_once() {
    for fault in FAULTS {
        sweep(fault, async |trial| {
            Queue::new(&trial.observer, "emails").put_value("ann").await?;
            trial
                .run(async |kv| Queue::new(kv, "emails").run_until(trial.drained("emails"), queue::send).await)
                .await?;
            assert!(super::was_written_once(&trial.observer, "sent/ann").await?);
            Ok(())
        });
    }
}

#[test]
fn the_report_of_the_night_is_sent() {
    for fault in FAULTS {
        sweep(fault, async |trial| {
            let reports = std::cell::Cell::new(0);
            let replica = async |kv: &Handle| {
                let send =
                    async |turn| nightly_report::send_report(kv, turn).await.map(|()| reports.set(reports.get() + 1));
                let stop = trial.until(async || Ok(reports.get() > 0));
                Once::new(kv, "report").every(86_400 * SECOND).run_until(stop, send).await
            };
            trial.run(replica).await?;
            assert!((1..=2).contains(&reports.get()));
            Ok(())
        });
    }
}
