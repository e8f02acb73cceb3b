//! The metrics of leaders, shards, jobs and outages.

use std::time::UNIX_EPOCH;

use kvdb_core::monitor::{Monitor, Report};
use kvdb_core::wrapper::Attachment;
use metrics::{Label, counter, gauge, histogram};

use crate::Counted;

#[derive(Debug)]
pub(crate) struct RecipeMetrics {
    pub(crate) store: &'static str,
}

impl Monitor for RecipeMetrics {
    fn report(&self, name: &str, report: Report) -> Option<Attachment> {
        let mut labels = vec![Label::new("store", self.store), Label::new("name", name.to_owned())];
        match report {
            // A standby exports a zero.
            Report::Campaigns => gauge!("kvdb_leader", labels).increment(0),
            Report::Leads => return Some(Box::new(Counted::new(gauge!("kvdb_leader", labels)))),
            Report::Joins(count) => {
                gauge!("kvdb_shards", labels.clone()).set(count);
                gauge!("kvdb_owned_shards", labels).increment(0);
            }
            Report::OwnsShard => return Some(Box::new(Counted::new(gauge!("kvdb_owned_shards", labels)))),
            Report::Lost(recipe) => {
                labels.push(Label::new("recipe", recipe));
                counter!("kvdb_losses_total", labels).increment(1);
            }
            Report::Attempt { recipe, outcome, duration } => {
                labels.extend([Label::new("recipe", recipe), Label::new("outcome", outcome)]);
                counter!("kvdb_jobs_total", labels.clone()).increment(1);
                histogram!("kvdb_job_duration_seconds", labels).record(duration?);
            }
            Report::Period(period) => gauge!("kvdb_job_period_seconds", labels).set(period),
            Report::Succeeded(at) => {
                gauge!("kvdb_job_last_success_timestamp_seconds", labels).set(at.duration_since(UNIX_EPOCH).ok()?);
            }
            Report::Reachable(is_reachable) => {
                gauge!("kvdb_store_reachable", "store" => self.store).set(u8::from(is_reachable))
            }
            _ => {}
        }
        None
    }
}
