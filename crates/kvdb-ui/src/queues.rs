//! Queues and their jobs.

use std::borrow::Cow;
use std::time::SystemTime;

use axum::Json;
use axum::extract::{Query, State};
use kvdb::key_text::{escape, from_bytes};
use kvdb::prelude::*;
use kvdb::recipes::{JobInfo, JobState, Queue};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::coordination::milliseconds;
use crate::page::AppState;
use crate::reply::{Name, Named, Reply};

/// How many jobs are shown, and how many characters of each value.
const SHOWN_JOBS: usize = 50;
const SHOWN_CHARS: usize = 200;

pub(crate) async fn names(State(app): AppState) -> Reply {
    Ok(Json(Queue::names(&app.kv).await?.iter().map(|name| escape(name)).collect()))
}

/// Returns the counts of a queue. No watch reports that a job becomes due, so `next_due_in_ms` says when to ask again.
pub(crate) async fn counts(State(app): AppState, Query(Named { key }): Query<Named>) -> Reply {
    let queue = Queue::new(&app.kv, &key.0);
    let stats = queue.stats().await?;
    let mut due_times = Vec::new();
    for (state, count) in [(JobState::Retrying, stats.retrying), (JobState::Scheduled, stats.scheduled)] {
        if count > 0 {
            // If the job is missing, it has become due since it was counted.
            due_times.extend(queue.jobs(state, 1).await?.first().map_or(Some(SystemTime::now()), |job| job.due));
        }
    }
    let next_due_in = due_times.iter().min().map(|due| due.duration_since(SystemTime::now()).unwrap_or_default());
    let has_jobs = async |state| queue.jobs(state, 1).await.map(|jobs| !jobs.is_empty());
    Ok(Json(json!({
        "waiting": stats.waiting,
        "blocked": stats.blocked,
        "in_inbox": stats.in_inbox,
        "rejected": stats.rejected,
        "claimed": stats.claimed,
        "retrying": stats.retrying,
        "scheduled": stats.scheduled,
        "dead": stats.dead,
        "has_finished": has_jobs(JobState::Finished).await?,
        "has_cancelled": has_jobs(JobState::Cancelled).await?,
        "paused": stats.is_paused,
        "next_due_in_ms": next_due_in.map(|time| time.as_secs_f64() * 1e3),
    })))
}

/// A queue with one of the states of its jobs.
#[derive(Debug, Deserialize)]
pub(crate) struct Listed {
    key: Name,
    state: String,
}

/// Returns a job's value, or its result once it is finished.
fn bytes_of(job: &JobInfo) -> &[u8] {
    job.result.as_ref().unwrap_or(&job.value)
}

/// A binary value is escaped like a key, so that no byte is lost.
fn text_of(job: &JobInfo) -> Cow<'_, str> {
    str::from_utf8(bytes_of(job)).map_or_else(|_| escape(&from_bytes(bytes_of(job))).into_owned().into(), Cow::Borrowed)
}

/// Returns the first `jobs` of a state, and whether there are `more`.
pub(crate) async fn jobs(State(app): AppState, Query(Listed { key, state }): Query<Listed>) -> Reply {
    use JobState::{Blocked, Cancelled, Dead, Finished, Retrying, Running, Scheduled, Waiting};
    let states = [Waiting, Blocked, Running, Retrying, Scheduled, Dead, Finished, Cancelled];
    let state = states.into_iter().find(|known| known.to_string() == state);
    let state = state.ok_or_else(|| Error::invalid("this is not a state of a job"))?;
    let describe = |job: &JobInfo| {
        let text = text_of(job);
        json!({
            "id": escape(&job.id),
            "value": text.chars().take(SHOWN_CHARS).collect::<String>(),
            "cut": text.chars().nth(SHOWN_CHARS).is_some(),
            "binary": str::from_utf8(bytes_of(job)).is_err(),
            "due": milliseconds(job.due),
            "attempts": job.attempts,
            "failed_at": milliseconds(job.failed_at),
            "reason": job.reason,
            "key": job.key,
            "group": job.group,
            "worker": job.worker,
            "ended_at": milliseconds(job.ended_at),
        })
    };
    let jobs = Queue::new(&app.kv, &key.0).jobs(state, SHOWN_JOBS + 1).await?;
    let shown: Value = jobs.iter().take(SHOWN_JOBS).map(describe).collect();
    Ok(Json(json!({ "jobs": shown, "more": jobs.len() > SHOWN_JOBS })))
}

/// A queue with the id of one of its jobs.
#[derive(Debug, Deserialize)]
pub(crate) struct Chosen {
    key: Name,
    id: Name,
}

/// Returns the whole value of a job.
pub(crate) async fn job_value(State(app): AppState, Query(Chosen { key, id }): Query<Chosen>) -> Reply {
    let job = Queue::new(&app.kv, &key.0).job(&id.0).await?;
    let job = job.ok_or_else(|| Error::new(ErrorKind::NotFound, "the job has finished, or has been removed"))?;
    Ok(Json(json!({ "text": text_of(&job) })))
}

pub(crate) async fn revive(State(app): AppState, Query(Chosen { key, id }): Query<Chosen>) -> Reply {
    Queue::new(&app.kv, &key.0).revive(&id.0).await?;
    Ok(Json(Value::Null))
}

pub(crate) async fn make_due(State(app): AppState, Query(Chosen { key, id }): Query<Chosen>) -> Reply {
    let is_done = Queue::new(&app.kv, &key.0).make_due(&id.0).await?;
    done_or_moved(is_done, "the job is no longer retrying or scheduled; nothing was changed", id)
}

pub(crate) async fn cancel(State(app): AppState, Query(Chosen { key, id }): Query<Chosen>) -> Reply {
    let is_done = Queue::new(&app.kv, &key.0).cancel(&id.0).await?;
    done_or_moved(is_done, "the job is running, has finished or is dead; nothing was removed", id)
}

pub(crate) async fn cancel_running(State(app): AppState, Query(Chosen { key, id }): Query<Chosen>) -> Reply {
    let is_done = Queue::new(&app.kv, &key.0).cancel_running(&id.0).await?;
    done_or_moved(is_done, "the job has already ended; nothing was removed", id)
}

pub(crate) async fn pause(State(app): AppState, Query(Named { key }): Query<Named>) -> Reply {
    Queue::new(&app.kv, &key.0).pause().await?;
    Ok(Json(Value::Null))
}

pub(crate) async fn resume(State(app): AppState, Query(Named { key }): Query<Named>) -> Reply {
    Queue::new(&app.kv, &key.0).resume().await?;
    Ok(Json(Value::Null))
}

fn done_or_moved(is_done: bool, message: &'static str, id: Name) -> Reply {
    if !is_done {
        return Err(Error::new(ErrorKind::Modified, message).with_key(id.0).into());
    }
    Ok(Json(Value::Null))
}
