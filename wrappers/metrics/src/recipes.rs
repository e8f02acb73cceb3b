//! The metrics of leaders, shards, jobs and outages.

use std::time::UNIX_EPOCH;

use kvdb_core::internal::{Monitor, Report};
use kvdb_core::wrapper::Attachment;
use metrics::{Label, counter, gauge, histogram};

use crate::counted;

const ONCE_OUTCOMES: &[&str] = &["finished", "failed", "lost"];
const QUEUE_OUTCOMES: &[&str] = &["finished", "failed", "lost", "dead", "given_back", "snoozed", "cancelled"];

#[derive(Debug)]
pub(crate) struct RecipeMetrics {
    store: &'static str,
}

impl RecipeMetrics {
    pub(crate) fn new(store: &'static str) -> Self {
        let metrics = Self { store };
        metrics.start_counters("", "lock");
        gauge!("kvdb_unusable_values", "store" => store).increment(0);
        metrics
    }

    fn labels(&self, name: &str) -> Vec<Label> {
        vec![Label::new("store", self.store), Label::new("name", name.to_owned())]
    }

    /// Exports the counters of a recipe as 0. Prometheus's `increase()` misses the first event of a counter that begins at 1.
    fn start_counters(&self, name: &str, recipe: &'static str) {
        let labels = with(self.labels(name), "recipe", recipe);
        let outcomes = match recipe {
            "once" => ONCE_OUTCOMES,
            "queue" => QUEUE_OUTCOMES,
            _ => &[],
        };
        for outcome in outcomes {
            counter!("kvdb_jobs_total", with(labels.clone(), "outcome", outcome)).increment(0);
        }
        if matches!(recipe, "election" | "shards") {
            counter!("kvdb_work_failures_total", labels.clone()).increment(0);
        }
        // `Once` uses a plain lock, so its losses are counted under the `lock` recipe.
        if recipe != "once" {
            counter!("kvdb_losses_total", labels).increment(0);
        }
    }
}

fn with(mut labels: Vec<Label>, key: &'static str, value: &'static str) -> Vec<Label> {
    labels.push(Label::new(key, value));
    labels
}

impl Monitor for RecipeMetrics {
    fn report(&self, name: &str, report: Report) -> Option<Attachment> {
        let labels = self.labels(name);
        match report {
            Report::Campaigns => {
                self.start_counters(name, "election");
                // A standby exports a zero.
                gauge!("kvdb_leader", labels).increment(0);
            }
            Report::Leads => return Some(counted(gauge!("kvdb_leader", labels))),
            Report::Joins(count) => {
                self.start_counters(name, "shards");
                gauge!("kvdb_shards", labels.clone()).set(count);
                gauge!("kvdb_owned_shards", labels).increment(0);
            }
            Report::OwnsShard => return Some(counted(gauge!("kvdb_owned_shards", labels))),
            Report::Works(recipe) => self.start_counters(name, recipe),
            Report::Failed(recipe) => counter!("kvdb_work_failures_total", with(labels, "recipe", recipe)).increment(1),
            Report::Lost(recipe) => counter!("kvdb_losses_total", with(labels, "recipe", recipe)).increment(1),
            Report::Attempt { recipe, outcome, duration } => {
                let labels = with(with(labels, "recipe", recipe), "outcome", outcome);
                counter!("kvdb_jobs_total", labels.clone()).increment(1);
                histogram!("kvdb_job_duration_seconds", labels).record(duration?);
            }
            Report::Period(period) => gauge!("kvdb_job_period_seconds", labels).set(period),
            Report::Due(at) => {
                gauge!("kvdb_job_due_timestamp_seconds", labels).set(at.map_or(f64::INFINITY, |at| at.as_secs_f64()));
            }
            Report::UnusableValue => {
                return Some(counted(gauge!("kvdb_unusable_values", "store" => self.store)));
            }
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
