use std::collections::BTreeMap;
use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::recipes::{Job, Queue};
use kvdb_testsuite::help::{drop_after, eventually, expect_kind, soon};
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// How long a call may wait for a job before the test continues.
const QUIET: Duration = Duration::from_millis(50);

fn queue(ctx: &Ctx, kv: &Handle) -> Queue {
    Queue::new(kv, "jobs").ttl(ctx.short_ttl())
}

async fn next(queue: &Queue) -> Proof<Job> {
    Ok(soon("a job", queue.next()).await??)
}

pub(super) async fn in_order(ctx: Ctx) -> Proof {
    let [producer, one, other] = ctx.racers().await?;
    let (producer, one, other) = (queue(&ctx, &producer), queue(&ctx, &one), queue(&ctx, &other));
    for value in ["1", "2", "3"] {
        producer.put(value).await?;
    }
    let (first, second) = (next(&one).await?, next(&other).await?);
    ensure_eq!((&*first.value, &*second.value), (&b"1"[..], &b"2"[..]));
    ensure_eq!((first.attempt, second.attempt), (1, 1));
    second.finish().await?;
    let third = next(&other).await?;
    ensure_eq!(&*third.value, b"3");
    // A job that was returned comes before later ones.
    producer.put("4").await?;
    first.give_back().await?;
    let again = next(&other).await?;
    ensure_eq!((&*again.value, again.attempt), (&b"1"[..], 1), "a job that was given back");
    again.finish().await?;
    third.finish().await?;
    next(&one).await?.finish().await?;
    let kv = ctx.open().await?;
    ensure_eq!(kv.list("jobs").names().await?, Vec::<String>::new());
    Ok(())
}

/// Stores jobs with the ids `000`, `001` and so on, and claims for the first of them, as workers write them.
async fn fill(kv: &Handle, jobs: usize, claimed: usize) -> Proof {
    let keys = [("jobs", jobs), ("claims", claimed), ("tries", claimed)];
    let keys = keys.iter().flat_map(|(kind, count)| (0..*count).map(move |id| format!("jobs/{kind}/{id:03}")));
    for keys in keys.collect::<Vec<_>>().chunks(16) {
        keys.iter().fold(kv.txn(), |all, key| all.then(txn::put(key, "1"))).await?.or_err()?;
    }
    Ok(())
}

async fn finish_next(queue: &Queue) -> Proof<(String, u32)> {
    let job = next(queue).await?;
    let done = (job.id.clone(), job.attempt);
    job.finish().await?;
    Ok(done)
}

pub(super) async fn back_among_many(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    fill(&other, 80, 70).await?;
    let queue = Queue::new(&kv, "jobs");
    ensure_eq!(finish_next(&queue).await?, ("070".to_owned(), 1));
    for (back, later) in [(&["000"][..], "071"), (&["007", "008", "040"], "072"), (&["064", "069"], "073")] {
        // That is what the end of a lease does.
        for id in back {
            other.delete(&format!("jobs/claims/{id}")).await?;
        }
        for id in back {
            ensure_eq!(finish_next(&queue).await?, ((*id).to_owned(), 2));
        }
        ensure_eq!(finish_next(&queue).await?, (later.to_owned(), 1));
    }
    Ok(())
}

pub(super) async fn after_others(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    fill(&other, 320, 0).await?;
    let queue = Queue::new(&kv, "jobs");
    ensure_eq!(finish_next(&queue).await?.0, "000");
    let done: Vec<usize> = (1..40).filter(|id| *id != 13).collect();
    for ids in done.chunks(16) {
        ids.iter().fold(other.txn(), |all, id| all.then(txn::delete(format!("jobs/jobs/{id:03}")))).await?.or_err()?;
    }
    for id in ["013", "040", "041"] {
        ensure_eq!(finish_next(&queue).await?.0, id);
    }
    Ok(())
}

pub(super) async fn clones(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    fill(&kv, 12, 0).await?;
    let queue = Queue::new(&kv, "jobs");
    let jobs = futures_util::future::try_join_all((0..6).map(|_| next(&queue))).await?;
    let mut ids: Vec<&str> = jobs.iter().map(|job| &*job.id).collect();
    ids.sort_unstable();
    ensure_eq!(ids, ["000", "001", "002", "003", "004", "005"]);
    Ok(())
}

pub(super) async fn one_worker_at_a_time(ctx: Ctx) -> Proof {
    const JOBS: usize = 24;
    let racers = ctx.racers().await?;
    let mut workers = JoinSet::new();
    let finished = watch::Sender::new(0);
    for (number, kv) in racers.iter().cloned().enumerate() {
        let (queue, finished) = (queue(&ctx, &kv).tries(u32::MAX), finished.clone());
        workers.spawn(async move {
            let (mut done, mut count) = (Vec::new(), finished.subscribe());
            loop {
                let job = tokio::select! {
                    job = queue.next() => job?,
                    _ = count.wait_for(|count| *count == JOBS) => return Ok::<_, Error>(done),
                };
                // The write proves that no other worker has the job, because its fence would be refused then.
                let key = format!("done/{}", job.id);
                kv.create(&key, number.to_string()).fenced_by(&job).await?;
                // Every third job fails once, and comes again.
                if job.attempt == 1 && job.value.last().is_some_and(|last| last % 3 == 0) {
                    kv.delete(&key).fenced_by(&job).await?;
                    continue;
                }
                done.push(String::from_utf8_lossy(&job.value).into_owned());
                job.finish().await?;
                finished.send_modify(|count| *count += 1);
            }
        });
    }
    let producer = queue(&ctx, &racers[0]);
    for number in 0..JOBS {
        producer.put(format!("job {number:02}")).await?;
    }
    let mut done: BTreeMap<String, usize> = BTreeMap::new();
    while let Some(worker) = soon("the workers", workers.join_next()).await? {
        for job in worker?? {
            *done.entry(job).or_default() += 1;
        }
    }
    let expected: BTreeMap<String, usize> = (0..JOBS).map(|number| (format!("job {number:02}"), 1)).collect();
    ensure_eq!(done, expected);
    Ok(())
}

pub(super) async fn dead_worker(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let (dying, other) = (queue(&ctx, &kv), queue(&ctx, &ctx.open().await?));
    other.put("1").await?;
    let job = next(&dying).await?;
    tap.faults.die();
    soon("the loss", job.lost()).await?;
    let again = next(&other).await?;
    ensure_eq!((&*again.value, again.attempt), (&b"1"[..], 2));
    tap.faults.revive();
    let fence = job.fence();
    expect_kind(kv.put("result", "1").fenced_by(fence).await, &ErrorKind::LockLost)?;
    expect_kind(job.finish_with([txn::put("result", "late")]).await, &ErrorKind::LockLost)?;
    again.finish_with([txn::put("result", "2")]).await?;
    let kv = ctx.open().await?;
    ensure_eq!(kv.get("result").await?.map(|pair| pair.value), Some("2".into()));
    ensure_eq!(kv.list("jobs").names().await?, Vec::<String>::new());
    Ok(())
}

/// An app does not poll the call while another branch of its `select!` awaits something long.
pub(super) async fn not_polled(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let (queue, other) = (queue(&ctx, &kv), queue(&ctx, &other));
    let mut waiting = Box::pin(queue.next());
    let is_first = eventually("it waits", async || Ok(kv.lock_holder("jobs/turn").await?.is_some()));
    tokio::select! {
        job = &mut waiting => kvdb_testsuite::fail!("{job:?} of an empty queue"),
        waits = is_first => waits?,
    }
    other.put("1").await?;
    let job = next(&other).await?;
    ensure_eq!(&*job.value, b"1");
    job.finish().await?;
    other.put("2").await?;
    let job = soon("a job for the one that is polled again", waiting).await??;
    ensure_eq!(&*job.value, b"2");
    Ok(job.finish().await?)
}

pub(super) async fn waits_for_long(ctx: Ctx) -> Proof {
    let (report, mut delivered) = mpsc::unbounded_channel();
    let options = Options::new().on_fatal(move |error| drop(report.send(error.key().map(str::to_owned))));
    let kv = ctx.open_with(options.lock_hold(QUIET)).await?;
    let queue = queue(&ctx, &kv);
    let reported = async {
        eventually("it waits", async || Ok(kv.lock_holder("jobs/turn").await?.is_some())).await?;
        // This one is reported after it is held for as long.
        let lock = kv.lock("beside").await?;
        let reported = soon("a report", delivered.recv()).await?;
        lock.release().await?;
        Proof::Ok(reported)
    };
    tokio::select! {
        job = queue.next() => kvdb_testsuite::fail!("{job:?} of an empty queue"),
        reported = reported => ensure_eq!(reported?, Some(Some("beside".to_owned()))),
    }
    Ok(())
}

pub(super) async fn dead_letters(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = queue(&ctx, &kv).tries(2);
    let id = queue.put("bad").await?;
    queue.put("good").await?;
    for attempt in [1, 2] {
        let job = next(&queue).await?;
        ensure_eq!((&job.id, job.attempt), (&id, attempt));
        job.fail();
        if attempt == 1 {
            // A failed job is repeated later, so others are not delayed.
            next(&queue).await?.finish().await?;
        }
        ensure_eq!(queue.len().await?, 1);
    }
    eventually("the job is put aside", async || {
        let none = tokio::time::timeout(QUIET, queue.next()).await;
        ensure!(none.is_err(), "a third try");
        Ok(queue.is_empty().await?)
    })
    .await?;
    let dead = queue.dead().await?;
    ensure_eq!(dead.iter().map(|job| (&*job.key, job.text())).collect::<Vec<_>>(), [(&*id, Some("bad"))]);
    expect_kind(queue.revive("unknown").await, &ErrorKind::NotFound)?;
    queue.revive(&id).await?;
    ensure_eq!(queue.dead().await?, []);
    let job = next(&queue).await?;
    ensure_eq!((&job.id, job.attempt), (&id, 1));
    job.finish().await?;
    Ok(())
}

pub(super) async fn dropped_at_any_await(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let (queue, other) = (queue(&ctx, &kv).tries(u32::MAX), queue(&ctx, &other).tries(u32::MAX));
    queue.put("1").await?;
    for polls in 0..24 {
        let dropped = tokio::time::timeout(QUIET, drop_after(queue.next(), polls)).await;
        drop(dropped);
    }
    next(&other).await?.finish().await?;
    eventually("nothing is left", async || Ok(kv.list("jobs").names().await?.is_empty())).await
}
