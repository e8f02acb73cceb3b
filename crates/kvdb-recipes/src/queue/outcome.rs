//! Logs and counts how each attempt of a job ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvdb_core::Result;
use kvdb_core::for_recipes::{MonitorSlot, Report};
use tokio::time::Instant;

use super::Queue;

/// The failure reason that is recorded if the worker gave none.
pub(super) const DROPPED: &str = "the job was dropped before it was finished";

#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    Finished,
    GivenBack,
    Snoozed,
    Failed(&'a str),
    Dead(&'a str),
    Cancelled,
    Lost,
}

impl Outcome<'_> {
    pub(super) const fn removes_the_job(self) -> bool {
        matches!(self, Self::Finished | Self::Dead(_))
    }
}

/// Reports the first outcome of an attempt. If it is dropped without one, the attempt has failed.
///
/// If a job's last attempt fails, it is counted only once, as dead, by the worker that dead-letters the job.
pub(super) struct OutcomeReporter {
    monitor: Arc<MonitorSlot>,
    queue: String,
    id: String,
    /// `None` if the attempts ran elsewhere, or are reported already.
    attempt: Option<u32>,
    is_last: bool,
    began: Instant,
    has_reported: AtomicBool,
}

impl OutcomeReporter {
    pub(super) fn new(queue: &Queue, id: &str, attempt: Option<u32>) -> Self {
        Self {
            monitor: Arc::clone(queue.kv.engine().monitor()),
            queue: queue.name.clone(),
            id: id.to_owned(),
            attempt,
            is_last: attempt.is_some_and(|attempt| queue.retry_policy().is_last(attempt)),
            began: Instant::now(),
            has_reported: AtomicBool::new(false),
        }
    }

    pub(super) fn report(&self, outcome: Outcome<'_>) {
        if self.has_reported.swap(true, Ordering::AcqRel) {
            return;
        }
        let Self { queue, id: job_id, attempt, .. } = self;
        let outcome = match outcome {
            Outcome::Finished => "finished",
            Outcome::GivenBack => "given_back",
            Outcome::Snoozed => "snoozed",
            Outcome::Cancelled => "cancelled",
            Outcome::Failed(error) => {
                tracing::warn!(event = "work_failed", queue, job_id, attempt, error, "a job failed");
                if self.is_last {
                    return;
                }
                "failed"
            }
            Outcome::Dead(error) => {
                tracing::warn!(event = "job_dead", queue, job_id, attempt, error, "a job was moved to the dead jobs");
                "dead"
            }
            Outcome::Lost => {
                tracing::warn!(event = "job_lost", queue, job_id, attempt, "this process lost a job");
                self.monitor.report(queue, Report::Lost("queue"));
                "lost"
            }
        };
        self.monitor.report(
            queue,
            Report::Attempt { recipe: "queue", outcome, duration: attempt.map(|_| self.began.elapsed()) },
        );
    }
}

impl Drop for OutcomeReporter {
    fn drop(&mut self) {
        if !self.is_last {
            self.report(Outcome::Failed(DROPPED));
        }
    }
}

pub(super) fn report_start(queue: &Queue) {
    queue.kv.engine().monitor().report(&queue.name, Report::Works("queue"));
}

/// Reports a job that was moved to the dead jobs after its last attempt had ended.
pub(super) fn report_buried(queue: &Queue, id: &str, reason: &str) {
    OutcomeReporter::new(queue, id, None).report(Outcome::Dead(reason));
}

/// Logs a failed write whose error reaches no caller. The job then stays unchanged until its claim expires.
pub(super) fn log_if_failed<T>(written: &Result<T>, transition: &'static str, queue: &Queue, job_id: &str) {
    if let Err(error) = written {
        let queue = &queue.name;
        let message = "the end of an attempt was not recorded; the job is retried when its claim has expired";
        tracing::warn!(event = "job_write_failed", queue, job_id, transition, %error, "{message}");
    }
}
