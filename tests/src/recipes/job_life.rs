//! Tests job keys, records, cancellation, pauses and priorities (contract 13.42 to 13.46).

use std::future::{pending, ready};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use kvdb_core::prelude::*;
use kvdb_recipes::{Job, JobState, Priority, Queue, RunningJob};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::sync::{Notify, mpsc};

const HOUR: Duration = Duration::from_hours(1);

pub(super) async fn next(queue: &Queue) -> Proof<Job> {
    Ok(soon("a job", queue.next()).await??)
}

pub(super) async fn ensure_no_keys(kv: &Handle) -> Proof {
    eventually("the deletion of all keys", async || Ok(kv.list("mail").names().await?.is_empty())).await
}

pub(super) async fn one_job_for_a_key(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").tries(1);
    for key in ["welcome/7", "../_kvdb//a b\n\0é/"] {
        let ids = try_join_all((0..8).map(|_| queue.with_key(key).put("first"))).await?;
        ensure!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
        let job = next(&queue).await?;
        ensure_eq!(queue.with_key(key).after(HOUR).put("second").await?, job.id);
        let found = queue.job_by_key(key).await?.unwrap();
        ensure_eq!((found.state, found.key.as_deref(), &*found.value), (JobState::Running, Some(key), &b"first"[..]));
        job.finish().await?;
        ensure_eq!(queue.job_by_key(key).await?, None);
    }
    let put = async || queue.with_key("reminder").after(HOUR).put("later").await;
    let cancelled = put().await?;
    ensure_eq!(put().await?, cancelled);
    ensure!(queue.cancel(&cancelled).await?, "the delayed job is missing");

    let dead = put().await?;
    ensure!(dead != cancelled && queue.make_due(&dead).await?, "the cancelled job has kept its key");
    next(&queue).await?.fail_with("no mailbox").await?;
    ensure_eq!(put().await?, dead);
    queue.discard(&dead).await?;

    // A partial restore can leave the key without its job.
    let deleted = put().await?;
    kv.delete(&format!("mail/jobs_scheduled/{deleted}")).await?;
    let last = put().await?;
    ensure!(last != deleted && queue.make_due(&last).await?, "a deleted job has kept its key");

    // An import can give the key a second job, and both may finish in one batch.
    for id in [deleted, cancelled] {
        kv.put(&format!("mail/jobs/{id}"), "imported").await?;
    }
    let is_empty = eventually("the jobs", async || Ok(queue.is_empty().await?));
    queue.clone().concurrency(4).run_until(is_empty, |_| ready(Ok::<_, Error>(()))).await?;
    ensure_no_keys(&kv).await
}

pub(super) async fn key_in_a_transaction(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail");
    let mut ids = Vec::new();
    for user in ["ann", "bob"] {
        let tx = kv.tx();
        tx.put("last-user", user)?;
        for _ in 0..2 {
            ids.push(queue.with_key("welcome").put_in(&tx, user).await?);
        }
        tx.commit().await?;
        ensure_eq!(kv.get("last-user").await?.unwrap().value, user);
    }
    ensure_eq!(ids, vec![ids[0].clone(); 4]);

    // The transaction has seen a duplicate, but that job ends before the commit.
    let late = kv.tx();
    late.put("last-user", "eve")?;
    queue.with_key("welcome").put_in(&late, "eve").await?;
    let job = next(&queue).await?;
    ensure_eq!((job.text(), queue.len().await?), (Some("ann"), 1));
    job.finish().await?;
    expect_kind(late.commit().await, &ErrorKind::Modified)?;
    Ok(())
}

pub(super) async fn bad_input(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail");
    expect_kind(queue.with_key("").put("job").await, &ErrorKind::InvalidArgument)?;
    expect_kind(queue.with_key("k".repeat(1025)).put("job").await, &ErrorKind::TooLarge { limit: 1024 })?;
    ensure_no_keys(&kv).await?;

    let id = queue.with_key("k".repeat(1024)).keep_finished(Duration::MAX).put("job").await?;
    let work = async |job: RunningJob| {
        let error = job.finish_with_result(vec![0; kv.limits().value_bytes + 1]).await.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::TooLarge { .. }), "{error}");
        job.finish_with_result("").await
    };
    soon("the job", queue.run_until(queue.wait(&id), work)).await??;
    let job = queue.job(&id).await?.unwrap();
    ensure_eq!((job.state, job.attempts, job.result), (JobState::Finished, Some(1), Some(Bytes::new())));
    Ok(())
}

pub(super) async fn records(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").concurrency(4).backoff(Duration::from_millis(1), Duration::from_millis(1));
    let kept = queue.keep_finished(HOUR);
    let ids = [
        kept.with_key("sum").put("result").await?,
        kept.put("retried").await?,
        kept.put("dead").await?,
        kept.after(HOUR).put("cancelled").await?,
        queue.put("plain").await?,
    ];
    let work = async |job: RunningJob| match (job.text(), job.attempt) {
        (Some("result"), _) => job.finish_with_value(&3).await,
        (Some("retried"), 1) => Err(Error::invalid("no mailbox")),
        (Some("dead"), _) => job.dead_letter("invalid").await,
        _ => Ok(()),
    };
    let mut ended = Vec::new();
    let waiting = async {
        let (jobs, _) =
            tokio::try_join!(try_join_all(ids.iter().map(|id| queue.wait(id))), queue.cancel(&ids[3])).unwrap();
        ended = jobs;
    };
    soon("the jobs", queue.run_until(waiting, work)).await??;
    ensure_eq!(ended.pop(), Some(None));
    let expected = [(JobState::Finished, 1), (JobState::Finished, 2), (JobState::Dead, 1), (JobState::Cancelled, 0)];
    for (job, (state, attempts)) in ended.iter().flatten().zip(expected) {
        ensure_eq!((job.state, job.attempts, job.ended_at.is_some()), (state, Some(attempts), true));
        ensure_eq!(queue.wait(&job.id).await?.as_ref(), Some(job));
        ensure!(queue.jobs(state, 10).await?.contains(job), "{job:?} is not listed");
        ensure!(!queue.cancel_running(&job.id).await?, "{job:?} has ended twice");
    }
    ensure_eq!(ended.iter().flatten().count(), 4);
    ensure_eq!(queue.job_by_key("sum").await?.unwrap().result_value()?, Some(3));
    ensure_eq!(queue.with_key("sum").put("again").await?, ids[0]);
    queue.discard(&ids[2]).await?;
    ensure_eq!((queue.len().await?, Queue::names(&kv).await?), (0, vec!["mail".to_owned()]));
    Ok(())
}

pub(super) async fn records_expire(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    // On a simulated store, only tokio's clock advances.
    let began = tokio::time::Instant::now();
    let start = SystemTime::now();
    kvdb_core::internal::set_clock(&kv, move || start + began.elapsed());
    let producer = Queue::new(&kv, "mail");
    let brief = producer.keep_finished(Duration::from_secs(1));
    for number in 0..40 {
        brief.with_key(number.to_string()).put("job").await?;
    }
    let is_empty = eventually("the jobs", async || Ok(producer.is_empty().await?));
    Queue::new(&kv, "mail").concurrency(8).run_until(is_empty, |_| ready(Ok::<_, Error>(()))).await?;

    // This worker never runs a job, and has to learn of the last record from its watch.
    let cancel_and_wait = async {
        ensure_no_keys(&kv).await?;
        producer.cancel(&brief.after(HOUR).with_key("0").put("job").await?).await?;
        ensure_no_keys(&kv).await
    };
    let worker = Queue::new(&kv, "mail");
    tokio::select! {
        deleted = cancel_and_wait => deleted,
        job = worker.next() => panic!("{job:?}"),
    }
}

pub(super) async fn cancels_a_running_job(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").ttl(ctx.ttl(HOUR)).id("worker 7").on_failure(|_, error| panic!("{error}"));
    let operator = Queue::new(&ctx.open().await?, "mail");

    let id = queue.with_key("export").put("by hand").await?;
    let job = next(&queue).await?;
    ensure_eq!(operator.job(&id).await?.unwrap().worker.as_deref(), Some("worker 7"));
    ensure_eq!([operator.cancel(&id).await?, operator.cancel_running(&id).await?], [false, true]);
    expect_kind(kv.put("result", "late").fenced_by(&job).await, &ErrorKind::LockLost)?;
    let error = expect_kind(job.finish().await, &ErrorKind::LockLost)?;
    ensure_eq!(error.message(), "the job was cancelled");
    ensure_no_keys(&kv).await?;

    let hanging = queue.keep_finished(HOUR).put("hangs").await?;
    let following = queue.put("follows").await?;
    let started = Notify::new();
    let work = async |job: RunningJob| {
        if job.value == "hangs" {
            started.notify_one();
            pending::<()>().await;
        }
        Ok::<_, Error>(())
    };
    let cancel = async {
        started.notified().await;
        assert!(operator.cancel_running(&hanging).await.unwrap());
        operator.wait(&following).await.unwrap();
    };
    soon("the only slot", queue.run_until(cancel, work)).await??;
    let record = queue.job(&hanging).await?.unwrap();
    ensure_eq!((record.state, record.attempts, queue.len().await?), (JobState::Cancelled, Some(1), 0));
    Ok(())
}

pub(super) async fn pauses(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").concurrency(4);
    let paused = Notify::new();
    let (started, mut starts) = mpsc::unbounded_channel();
    let work = async |job: RunningJob| {
        started.send(queue.is_paused().await?).unwrap();
        if job.value == "running" {
            paused.notified().await;
        }
        Ok::<_, Error>(())
    };
    let operate = async {
        let running = queue.put("running").await?;
        ensure_eq!(starts.recv().await, Some(false));
        queue.pause().await?;
        let waiting = try_join_all((0..10).map(|_| queue.put("waiting"))).await?;
        paused.notify_one();
        queue.wait(&running).await?;

        // A worker that starts now has to find out about the pause too, before it becomes the second idle one.
        let late = Queue::new(&kv, "mail");
        let are_idle = eventually("two idle workers", async || {
            Ok(kv.engine().lock_queue("mail/turn", kvdb_core::LockLayout::Kvdb).await? == 2)
        });
        tokio::select! {
            job = late.next() => panic!("{job:?}"),
            idle = are_idle => idle?,
        }
        let stats = queue.stats().await?;
        ensure_eq!((stats.is_paused, stats.waiting, stats.claimed), (true, 10, 0));
        queue.resume().await?;
        try_join_all(waiting.iter().map(|id| queue.wait(id))).await?;
        ensure_eq!(Vec::from_iter(std::iter::from_fn(|| starts.try_recv().ok())), [false; 10]);
        Ok(())
    };
    tokio::select! {
        ended = queue.run_until(pending::<()>(), work) => panic!("{ended:?}"),
        operated = soon("the operator", operate) => operated?,
    }
}

pub(super) async fn priorities(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").ttl(ctx.ttl(HOUR));
    let retried = queue.priority(Priority::High).put("high, retried").await?;
    next(&queue).await?.fail_with("no mailbox").await?;
    let oldest = queue.priority(Priority::Low).put("low").await?;
    queue.put("normal").await?;
    let delayed = queue.priority(Priority::Low).after(HOUR).put("low, delayed").await?;
    queue.with_key("a").put("normal, with a key").await?;
    kv.txn().then(queue.priority(Priority::High).put_op("high")).await?.or_err()?;
    ensure_eq!(queue.jobs(JobState::Scheduled, 1).await?[0].priority, Priority::Low);
    ensure!(queue.make_due(&retried).await? && queue.make_due(&delayed).await?, "a job is missing");
    ensure_eq!(queue.stats().await?.oldest_due, queue.job(&oldest).await?.unwrap().due);

    let expected = ["high", "high, retried", "normal", "normal, with a key", "low", "low, delayed"];
    for limit in [3, 10] {
        let listed = Vec::from_iter(queue.jobs(JobState::Waiting, limit).await?.into_iter().map(|job| job.value));
        ensure_eq!(listed, expected[..limit.min(expected.len())]);
    }
    let ran = Mutex::new(Vec::new());
    let work = |job: RunningJob| {
        ran.lock().unwrap().push(job.value);
        ready(Ok::<_, Error>(()))
    };
    soon("the jobs", Queue::new(&kv, "mail").run_until(queue.wait(&delayed), work)).await??;
    ensure_eq!(*ran.lock().unwrap(), expected);
    ensure_no_keys(&kv).await
}
