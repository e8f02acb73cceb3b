//! Tests listing, retrying and cancelling a queue's jobs as an operator (contract 13.38).

use std::future::ready;
use std::time::{Duration, UNIX_EPOCH};

use kvdb_core::prelude::*;
use kvdb_recipes::{JobInfo, JobState, Queue};
use kvdb_testsuite::help::{eventually, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

const HOUR: Duration = Duration::from_secs(3600);

fn queue(ctx: &Ctx, kv: &Handle) -> Queue {
    Queue::new(kv, "mail").ttl(ctx.ttl(HOUR))
}

/// Lets a service fail the only waiting job.
async fn park(queue: &Queue, id: &str) -> Proof {
    let is_parked = eventually("the retry", async || Ok(queue.job(id).await?.unwrap().state == JobState::Retrying));
    Ok(queue.clone().backoff(2 * HOUR, 2 * HOUR).run_until(is_parked, |_| ready(Err("no mailbox"))).await?)
}

fn summary(job: &JobInfo) -> String {
    let value = String::from_utf8_lossy(&job.value);
    format!("{value}: {} after {}: {}", job.state, job.attempts.unwrap(), job.reason.as_deref().unwrap_or("-"))
}

pub(super) async fn lists(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv);
    ensure_eq!(queue.stats().await?.oldest_due, None);
    park(&queue, &queue.put("parked").await?).await?;
    for value in ["marked", "buried", "claimed"] {
        queue.put(value).await?;
    }
    soon("a job", queue.next()).await??.fail_with("timed out").await?;
    soon("a job", queue.clone().tries(1).next()).await??.fail_with("invalid").await?;
    let _running = soon("a job", queue.next()).await??;
    ensure_eq!(queue.stats().await?.oldest_due, None, "jobs that are not waiting");
    queue.after(2 * HOUR).put("later").await?;
    queue.after(HOUR).put("sooner").await?;
    let new = queue.put("new").await?;
    ensure_eq!(queue.stats().await?.oldest_due, queue.job(&new).await?.unwrap().due);
    let overdue = queue.at(UNIX_EPOCH + HOUR).put("overdue").await?;
    ensure_eq!(queue.stats().await?.oldest_due, queue.job(&overdue).await?.unwrap().due);

    for (state, expected) in [
        (JobState::Waiting, &["overdue: waiting after 0: -", "new: waiting after 0: -"][..]),
        (JobState::Running, &["claimed: running after 1: -"]),
        (JobState::Retrying, &["marked: retrying after 1: timed out", "parked: retrying after 1: no mailbox"]),
        (JobState::Scheduled, &["sooner: scheduled after 0: -", "later: scheduled after 0: -"]),
        (JobState::Dead, &["buried: dead after 1: invalid"]),
    ] {
        let jobs = queue.jobs(state, usize::MAX).await?;
        ensure_eq!(jobs.iter().map(summary).collect::<Vec<_>>(), expected);
        ensure_eq!(queue.jobs(state, 1).await?, jobs[..1]);
        ensure_eq!(queue.jobs(state, 0).await?, []);
        for job in jobs {
            ensure_eq!(job.due.is_none(), state == JobState::Dead, "{job:?}");
            ensure_eq!(job.failed_at.is_some(), job.reason.is_some(), "{job:?}");
            ensure_eq!(queue.job(&job.id).await?, Some(job));
        }
    }
    ensure_eq!(queue.job("unknown").await?, None);
    Ok(())
}

pub(super) async fn makes_due(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv);
    let parked = queue.put("parked").await?;
    park(&queue, &parked).await?;
    let marked = queue.put("marked").await?;
    soon("a job", queue.next()).await??.fail_with("timed out").await?;
    let delayed = queue.after(HOUR).put("delayed").await?;
    for (id, attempt) in [(parked, 2), (marked, 2), (delayed, 1)] {
        ensure_eq!([queue.make_due(&id).await?, queue.make_due(&id).await?], [true, false]);
        let due = queue.job(&id).await?.unwrap();
        ensure_eq!((due.state, due.reason.is_some()), (JobState::Waiting, attempt == 2));
        let job = soon("the job", queue.next()).await??;
        ensure_eq!((&job.id, job.attempt), (&id, attempt));
        ensure!(!queue.make_due(&id).await?, "a running job was moved");
        job.finish().await?;
        ensure!(!queue.make_due(&id).await?, "a finished job came back");
    }
    ensure_eq!(kv.list("mail").names().await?, Vec::<String>::new());
    Ok(())
}
