//! `kvdb queue ls`, `retry`, `cancel` and `drop`.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use kvdb::prelude::*;
use kvdb::recipes::{JobInfo, JobState, Queue};
use serde_json::json;

use super::job_table;
use crate::failure::{Failure, headline};
use crate::key;
use crate::output::{self, Output, note};

/// Ordered as jobs usually progress, so that a job that advances during a listing is found in its later state.
const STATES: [JobState; 8] = [
    JobState::Scheduled,
    JobState::Waiting,
    JobState::Blocked,
    JobState::Running,
    JobState::Retrying,
    JobState::Dead,
    JobState::Finished,
    JobState::Cancelled,
];

/// Times from the year 10000 onwards cannot be formatted as RFC 3339.
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

#[derive(Debug, Args)]
pub(super) struct List {
    #[arg(value_parser = key::parse)]
    pub(super) name: String,
    /// Show only these jobs, with their whole reason and value; exits with 3 if one does not exist
    #[arg(value_name = "ID", conflicts_with_all = ["state", "limit"])]
    ids: Vec<String>,
    /// Only the jobs in this state; can be repeated
    #[arg(long, value_parser = states(&["waiting", "blocked", "running", "retrying", "scheduled", "dead", "finished", "cancelled"]))]
    state: Vec<JobState>,
    /// The most jobs to print
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Returns a parser for the states with these names.
pub(super) fn states(names: &'static [&'static str]) -> impl TypedValueParser<Value = JobState> {
    PossibleValuesParser::new(names)
        .try_map(|name| STATES.into_iter().find(|state| state.to_string() == name).ok_or(name))
}

/// Returns the ids of all jobs in these states.
pub(super) async fn ids_in(kv: &Handle, name: &str, states: &[JobState]) -> Result<Vec<String>> {
    if states.iter().any(|state| matches!(state, JobState::Waiting | JobState::Scheduled)) {
        kvdb::recipes::internal::empty_inbox(kv, name).await?;
    }
    let queue = Queue::new(kv, name);
    let mut ids = Vec::new();
    for state in STATES.into_iter().filter(|state| states.contains(state)) {
        ids.extend(queue.jobs(state, usize::MAX).await?.into_iter().map(|job| job.id));
    }
    let mut listed = HashSet::new();
    ids.retain(|id| listed.insert(id.clone()));
    Ok(ids)
}

impl List {
    pub(super) async fn run(self, kv: &Handle, out: Output) -> Result<(), Failure> {
        let queue = Queue::new(kv, &self.name);
        if !self.ids.is_empty() {
            let show = async |id: &str| {
                let job = queue.job(id).await?.ok_or_else(|| no_job(id))?;
                out.print(
                    || as_json(&job),
                    || job_table::details(as_row(&job, |value| output::inline(value).into_owned()), &job),
                )
            };
            return for_each_job(&self.ids, show).await;
        }
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let mut jobs = Vec::new();
        for state in STATES.into_iter().filter(|state| self.state.is_empty() || self.state.contains(state)) {
            jobs.extend(queue.jobs(state, limit.saturating_add(1)).await?);
        }
        // If a job changed state during the listing, show it once, in the state that was read last.
        let mut listed = HashSet::new();
        let mut jobs: Vec<JobInfo> = jobs.into_iter().rev().filter(|job| listed.insert(job.id.clone())).collect();
        jobs.sort_by_cached_key(|job| {
            let ending = job.state.has_ended().then_some(job.state != JobState::Dead);
            let is_later = matches!(job.state, JobState::Retrying | JobState::Scheduled);
            let priority = (!is_later).then_some(job.priority);
            (ending, Reverse(priority), job.due.is_none(), job.due, job.id.clone())
        });
        let has_more = jobs.len() > limit;
        jobs.truncate(limit);
        let rows = jobs.iter().map(|job| as_row(job, output::brief));
        out.list(jobs.iter().map(as_json), || job_table::fitted(rows))?;
        let in_inbox = kvdb::recipes::internal::inbox_count(&queue).await?;
        if in_inbox > 0 {
            note(&format!("jobs in the inbox ({in_inbox}) are listed once a worker has moved them into the queue"));
        }
        if has_more {
            note(&format!("there are more jobs than these {limit}; raise --limit, or choose a --state"));
        }
        Ok(())
    }
}

pub(super) fn as_json(job: &JobInfo) -> serde_json::Value {
    json!({
        "id": job.id,
        "state": job.state.to_string(),
        "due": job.due.and_then(rfc3339),
        "attempts": job.attempts,
        "failed_at": job.failed_at.and_then(rfc3339),
        "reason": job.reason,
        "value": output::value_json(&job.value),
        "priority": job.priority.to_string(),
        "key": job.key,
        "group": job.group,
        "worker": job.worker,
        "ended_at": job.ended_at.and_then(rfc3339),
        "result": job.result.as_deref().map(output::value_json),
    })
}

/// A finished job's result takes the place of its value.
fn as_row(job: &JobInfo, show: fn(&[u8]) -> String) -> job_table::Row {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let due = job.due.map(|due| match due.elapsed() {
        Ok(age) => format!("{} ago", rounded(age)),
        Err(ahead) => format!("in {}", rounded(ahead.duration())),
    });
    [
        key::shown(&job.id).into_owned(),
        job.worker.as_ref().map_or_else(
            || job.state.to_string(),
            |worker| format!("{} on {}", job.state, output::inline(worker.as_bytes())),
        ),
        or_dash(due),
        or_dash(job.attempts.map(|attempts| attempts.to_string())),
        or_dash(job.reason.as_ref().map(|reason| output::inline(reason.as_bytes()).into_owned())),
        show(job.result.as_ref().unwrap_or(&job.value)),
    ]
}

pub(super) fn rfc3339(time: SystemTime) -> Option<String> {
    (time < UNIX_EPOCH + YEAR_10000).then(|| humantime::format_rfc3339_seconds(time).to_string())
}

/// Returns the two largest units of a duration, such as `2h 5m`.
pub(super) fn rounded(time: Duration) -> String {
    let text = humantime::format_duration(Duration::from_secs(time.as_secs())).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// Applies `change` to each job, and prints what it has done.
pub(super) async fn change_each(
    kv: &Handle,
    name: &str,
    ids: &[String],
    change: impl AsyncFn(&Queue, &str) -> Result<&'static str>,
    out: Output,
) -> Result<(), Failure> {
    let queue = Queue::new(kv, name);
    let change = async |id: &str| {
        let done = change(&queue, id).await?;
        out.print(|| json!({ "id": id }), || format!("{} {done}", key::shown(id)))
    };
    for_each_job(ids, change).await
}

/// Calls `act` for each job. If a job is missing or in the wrong state, continues with the others and then fails.
async fn for_each_job(ids: &[String], act: impl AsyncFn(&str) -> Result<(), Failure>) -> Result<(), Failure> {
    let mut refusal: Option<Error> = None;
    for id in ids {
        let error = match act(id).await {
            Ok(()) => continue,
            Err(Failure::Store(error)) => error,
            Err(failure) => return Err(failure),
        };
        let is_about_this_job = error == ErrorKind::NotFound || error == ErrorKind::Modified;
        if let Some(earlier) = refusal.replace(error) {
            note(&headline(&earlier));
        }
        if !is_about_this_job {
            break;
        }
    }
    refusal.map_or(Ok(()), |error| Err(error.into()))
}

pub(super) async fn revive(queue: &Queue, id: &str) -> Result<&'static str> {
    queue.revive(id).await.map(|()| "is in the queue again")
}

pub(super) async fn discard(queue: &Queue, id: &str) -> Result<&'static str> {
    queue.discard(id).await.map(|()| "is deleted")
}

pub(super) async fn retry(queue: &Queue, id: &str) -> Result<&'static str> {
    loop {
        match revive(queue, id).await {
            Err(error) if error == ErrorKind::NotFound => {}
            revived => return revived,
        }
        if queue.make_due(id).await? {
            return Ok("is due now");
        }
        // Scripts expect the exit code of `NotFound` for every job that cannot be retried.
        let message = match queue.job(id).await?.map(|job| job.state) {
            None => return Err(no_job(id)),
            Some(JobState::Waiting) => "the job is already due, and is waiting for a worker",
            Some(JobState::Blocked) => "the job is already due, and is waiting for its turn in its group",
            Some(JobState::Running) => "the job is running now",
            Some(JobState::Finished | JobState::Cancelled) => "the job has ended, and only its record is left",
            // The job has just failed, so try again.
            Some(_) => continue,
        };
        return Err(Error::new(ErrorKind::NotFound, message).with_key(id));
    }
}

/// Like [`retry`], for a job that was chosen by its state. If it has left that state since, it needs no retry.
pub(super) async fn retry_unless_moved(queue: &Queue, id: &str) -> Result<&'static str> {
    retry(queue, id)
        .await
        .or_else(|error| if error == ErrorKind::NotFound { Ok("needs no retry any more") } else { Err(error) })
}

pub(super) async fn cancel(queue: &Queue, id: &str, stops_running: bool) -> Result<&'static str> {
    while !if stops_running { queue.cancel_running(id).await? } else { queue.cancel(id).await? } {
        let message = match queue.job(id).await?.map(|job| job.state) {
            None => return Err(no_job(id)),
            Some(JobState::Cancelled) => break,
            Some(JobState::Finished) => "the job has finished",
            Some(JobState::Running) if !stops_running => "the job is running; add --running to stop it",
            Some(JobState::Dead) => "the job is dead; delete it with `kvdb queue drop`",
            // The job has just failed or been returned to the queue, so try again.
            Some(_) => continue,
        };
        return Err(Error::new(ErrorKind::Modified, message).with_key(id));
    }
    Ok("is cancelled")
}

fn no_job(id: &str) -> Error {
    Error::new(ErrorKind::NotFound, "no job has this id; it may have finished").with_key(id)
}
