//! The help text of each metric.

use metrics::{describe_counter, describe_gauge, describe_histogram};

pub(crate) fn describe() {
    describe_counter!("kvdb_calls_total", "Calls that have ended, by their result");
    describe_histogram!("kvdb_call_duration_seconds", "How long calls took, retries included");
    describe_counter!("kvdb_retries_total", "How often calls were repeated");
    describe_gauge!("kvdb_open_watches", "Watches that the program has open");
    describe_gauge!("kvdb_held_locks", "Locks that the program holds");
    describe_gauge!("kvdb_store_reachable", "0 during an outage of the store, otherwise 1");
    describe_gauge!("kvdb_unusable_values", "Live values that do not decode or may not be read");
    describe_gauge!("kvdb_leader", "1 while this process leads, 0 on a standby");
    describe_gauge!("kvdb_shards", "The shards of the whole set");
    describe_gauge!("kvdb_owned_shards", "The shards that this process owns");
    describe_counter!("kvdb_losses_total", "Lost leaderships, shards, jobs and locks");
    describe_counter!("kvdb_work_failures_total", "Failures of the work of a leader or of a shard");
    describe_counter!("kvdb_jobs_total", "Attempts of jobs, by their outcome");
    describe_histogram!("kvdb_job_duration_seconds", "How long attempts of jobs took");
    describe_gauge!("kvdb_job_period_seconds", "The period of a job that runs at a fixed interval");
    describe_gauge!("kvdb_job_due_timestamp_seconds", "When the oldest period of a job that is not done begins");
    describe_gauge!(
        "kvdb_job_last_success_timestamp_seconds",
        "The time of the last record that this process has seen"
    );
}
