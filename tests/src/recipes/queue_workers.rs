//! Tests batches, delays, retries and cancellation in a queue (contract 13.34 to 13.37).

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use kvdb_core::prelude::*;
use kvdb_recipes::{Queue, RunningJob};
use kvdb_testsuite::help::{eventually, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

const HOUR: Duration = Duration::from_secs(3600);

fn queue(ctx: &Ctx, kv: &Handle) -> Queue {
    Queue::new(kv, "mail").ttl(ctx.ttl(HOUR))
}

pub(super) async fn share_a_backlog(ctx: Ctx) -> Proof {
    const JOBS: usize = 60;
    let kv = ctx.open().await?;
    let one = queue(&ctx, &kv).concurrency(4);
    let other = queue(&ctx, &ctx.open().await?).concurrency(4);
    for _ in 0..3 {
        (0..JOBS / 3).fold(kv.txn(), |all, _| all.then(one.put_op("job"))).await?.or_err()?;
    }
    let started = Mutex::new(Vec::new());
    let work = |job: RunningJob| {
        started.lock().unwrap_or_else(PoisonError::into_inner).push(job.id);
        ready(Ok::<_, Error>(()))
    };
    let stop = || eventually("the jobs are done", || async { Ok(one.is_empty().await?) });
    tokio::try_join!(one.run_until(stop(), work), other.run_until(stop(), work))?;
    let started = started.into_inner().unwrap_or_default();
    ensure_eq!([started.len(), BTreeSet::from_iter(&started).len()], [JOBS; 2]);
    ensure_eq!(kv.list("mail").names().await?, Vec::<String>::new());
    Ok(())
}

pub(super) async fn largest_jobs(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv).concurrency(6).backoff(Duration::ZERO, Duration::ZERO);
    let large = Bytes::from(vec![b'x'; kv.limits().value_bytes.min(3 << 19)]);
    for _ in 0..6 {
        queue.put(large.clone()).await?;
        queue.at(UNIX_EPOCH).put(large.clone()).await?;
    }
    let work = |job: RunningJob| {
        let is_done = job.attempt == 2 && job.value == large;
        ready(if is_done { Ok(()) } else { Err("it fails once") })
    };
    queue.run_until(eventually("the jobs are done", || async { Ok(queue.is_empty().await?) }), work).await?;
    ensure_eq!(kv.list("mail").names().await?, Vec::<String>::new());
    Ok(())
}

pub(super) async fn delays(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv);
    queue.after(HOUR).put("later").await?;
    ensure_eq!(Queue::names(&kv).await?, ["mail"]);
    let now = queue.put("now").await?;
    let past = queue.at(UNIX_EPOCH + HOUR).put("past").await?;
    let stats = queue.stats().await?;
    ensure_eq!([stats.waiting, stats.claimed, stats.scheduled, queue.len().await?], [2, 0, 1, 3]);
    for id in [past, now] {
        let job = soon("a job", queue.next()).await??;
        ensure_eq!((&job.id, job.attempt, queue.stats().await?.claimed), (&id, 1, 1));
        job.finish().await?;
    }
    ensure_eq!(kv.count("mail").await?, 1);
    Ok(())
}

pub(super) async fn cancels(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv);
    let failed = queue.put("fails").await?;
    soon("a job", queue.next()).await??.fail_with("no mailbox").await?;
    let retried = queue.put("fails").await?;
    let is_parked = eventually("the retry", async || Ok(queue.stats().await?.retrying == 2));
    queue.clone().backoff(HOUR, HOUR).run_until(is_parked, |_| ready(Err("no mailbox"))).await?;
    let running = queue.put("runs").await?;
    let job = soon("a job", queue.next()).await??;
    for id in [failed, retried, queue.put("waits").await?, queue.after(HOUR).put("later").await?] {
        ensure_eq!([queue.cancel(&id).await?, queue.cancel(&id).await?], [true, false]);
    }
    ensure!(!queue.cancel(&running).await?, "a running job was cancelled");
    job.finish().await?;
    ensure_eq!(kv.list("mail").names().await?, Vec::<String>::new());
    Ok(())
}

pub(super) async fn retries(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv).backoff(Duration::ZERO, Duration::ZERO);
    for value in ["fails", "snoozes", "works"] {
        queue.put(value).await?;
    }
    let attempts = Mutex::new(Vec::new());
    let work = |job: RunningJob| {
        let attempt = format!("{} {}", job.text().unwrap_or_default(), job.attempt);
        attempts.lock().unwrap_or_else(PoisonError::into_inner).push(attempt.clone());
        async move {
            match attempt.as_str() {
                "fails 1" => Err(Error::invalid("no mailbox")),
                "snoozes 1" => job.snooze(HOUR).await,
                _ => Ok(()),
            }
        }
    };
    queue.run_until(eventually("two jobs are done", async || Ok(queue.len().await? == 1)), work).await?;
    ensure_eq!(attempts.into_inner().unwrap_or_default(), ["fails 1", "snoozes 1", "works 1", "fails 2"]);
    let stats = queue.stats().await?;
    ensure_eq!([stats.waiting, stats.claimed, stats.scheduled], [0, 0, 1]);
    Ok(())
}

/// An import over a queue leaves a second copy of each job that has moved since the export.
pub(super) async fn second_copies(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv);
    let running = queue.at(UNIX_EPOCH).put("running").await?;
    let job = soon("a job", queue.next()).await??;
    let failed = queue.put("failed").await?;
    let is_parked = eventually("the retry", async || Ok(queue.stats().await?.retrying == 1));
    queue.clone().backoff(HOUR, HOUR).run_until(is_parked, |_| ready(Err("no mailbox"))).await?;
    kv.put(&format!("mail/jobs_scheduled/{running}"), "running").await?;
    kv.put(&format!("mail/jobs/{failed}"), "failed").await?;

    let retry = soon("the failed job", Queue::new(&kv, "mail").ttl(ctx.ttl(HOUR)).next()).await??;
    ensure_eq!((&retry.id, retry.attempt), (&failed, 2));
    retry.finish().await?;
    job.finish().await?;
    ensure_eq!(kv.list("mail").names().await?, Vec::<String>::new());
    Ok(())
}
