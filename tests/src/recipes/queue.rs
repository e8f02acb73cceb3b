//! Tests the work queue: ordering, claims, failures and dead-lettering (contract 13.16).

use std::collections::BTreeMap;
use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_recipes::{Job, Queue};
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
    let [producer, one, other] = ctx.racers().await?.map(|kv| Queue::new(&kv, "jobs"));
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

fn id(number: usize) -> String {
    format!("{number:016x}-00000000")
}

/// Stores jobs with the ids of 0, 1 and so on, and claims for the first of them, as workers write them.
async fn fill(kv: &Handle, jobs: usize, claimed: usize) -> Proof {
    let lease = kv.lease(kv.limits().nearest_ttl(Duration::from_secs(600))).await?;
    let put =
        |key: &String| if key.contains("/claims/") { txn::put(key, "").lease(&lease) } else { txn::put(key, "1") };
    let keys = [("jobs", jobs), ("claims", claimed), ("tries", claimed)];
    let keys =
        keys.iter().flat_map(|(kind, count)| (0..*count).map(move |number| format!("jobs/{kind}/{}", id(number))));
    for keys in keys.collect::<Vec<_>>().chunks(16) {
        keys.iter().fold(kv.txn(), |all, key| all.then(put(key))).await?.or_err()?;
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
    ensure_eq!(finish_next(&queue).await?, (id(70), 1));
    for (back, later) in [(&[0][..], 71), (&[7, 8, 40], 72), (&[64, 69], 73)] {
        // That is what the end of a lease does.
        for number in back {
            other.delete(&format!("jobs/claims/{}", id(*number))).await?;
        }
        for number in back {
            ensure_eq!(finish_next(&queue).await?, (id(*number), 2));
        }
        ensure_eq!(finish_next(&queue).await?, (id(later), 1));
    }
    Ok(())
}

pub(super) async fn after_others(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    fill(&other, 320, 0).await?;
    let queue = Queue::new(&kv, "jobs");
    ensure_eq!(finish_next(&queue).await?.0, id(0));
    let done: Vec<String> = (1..40).filter(|number| *number != 13).map(id).collect();
    for ids in done.chunks(16) {
        ids.iter().fold(other.txn(), |all, id| all.then(txn::delete(format!("jobs/jobs/{id}")))).await?.or_err()?;
    }
    for id in [13, 40, 41].map(id) {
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
    ensure_eq!(ids, Vec::from_iter((0..6).map(id)));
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
    let (queue, other) = (Queue::new(&kv, "jobs"), Queue::new(&other, "jobs"));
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
            ensure_eq!(queue.len().await?, 1);
        }
    }
    // No other worker is needed for that.
    eventually("the job is put aside", async || Ok(queue.is_empty().await?)).await?;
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

/// Writes a running job as an import does: its claim has no lease.
async fn restore_running(kv: &Handle, id: &str) -> Proof {
    for kind in ["claims", "jobs", "tries"] {
        kv.put(&format!("jobs/{kind}/{id}"), "1").await?;
    }
    Ok(())
}

pub(super) async fn restored_claim(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let (queue, living) = (Queue::new(&kv, "jobs"), Queue::new(&other, "jobs"));
    living.put("runs").await?;
    let running = next(&living).await?;
    restore_running(&other, &id(0)).await?;
    ensure_eq!(finish_next(&queue).await?, (id(0), 2));
    let restore = async {
        eventually("it waits", async || Ok(kv.lock_holder("jobs/turn").await?.is_some())).await?;
        restore_running(&other, &id(1)).await
    };
    ensure_eq!(tokio::try_join!(finish_next(&queue), restore)?.0.0, id(1));
    Ok(running.finish().await?)
}

pub(super) async fn delay_after_close(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let queue = Queue::new(&kv, "jobs").ttl(Duration::from_secs(600));
    queue.put("fails").await?;
    next(&queue).await?.fail();
    kv.close().await?;
    let stats = Queue::new(&other, "jobs").stats().await?;
    ensure_eq!((stats.waiting, stats.claimed), (0, 1));
    Ok(())
}

pub(super) async fn revived_among_many_workers(ctx: Ctx) -> Proof {
    const BACKLOG: usize = 640;
    const WORKERS: usize = 16;
    let kv = ctx.open().await?;
    fill(&kv, BACKLOG, 0).await?;
    let queue = Queue::new(&kv, "jobs");
    let round = || futures_util::future::try_join_all((0..WORKERS).map(|_| finish_next(&queue)));
    round().await?;
    let revived = id(0);
    kv.put(&format!("jobs/dead/{revived}"), "revived").await?;
    queue.revive(&revived).await?;
    let mut passed = 0;
    while round().await?.iter().all(|(id, _)| *id != revived) {
        passed += WORKERS;
        ensure!(passed <= BACKLOG / 64 + WORKERS, "{passed} jobs have passed it");
    }
    Ok(())
}

pub(super) async fn alone_after_contention(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    fill(&kv, 200, 0).await?;
    let queues: Vec<Queue> = (0..12).map(|_| Queue::new(&kv, "jobs")).collect();
    futures_util::future::try_join_all(queues.iter().map(finish_next)).await?;
    tokio::time::sleep(Duration::from_millis(1100)).await;
    for queue in &queues {
        let first = kv.keys("jobs/jobs").await?.remove(0);
        ensure_eq!(finish_next(queue).await?.0, first);
    }
    Ok(())
}

pub(super) async fn last_failure(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let (queue, began) = (Queue::new(&kv, "jobs").tries(1), std::time::SystemTime::now() - Duration::from_secs(1));
    let ids = [queue.put("one").await?, queue.put("two").await?];
    next(&queue).await?.give_back().await?;
    for reason in ["exit status: 3", &"long ".repeat(100)] {
        ensure!(next(&queue).await?.fail_with(reason).await?, "it is not dead");
    }
    let (stats, dead) = (queue.stats().await?, queue.dead_jobs().await?);
    ensure_eq!((stats.waiting, stats.claimed, stats.dead), (0, 0, 2));
    ensure_eq!(
        (&dead[0].id, &*dead[0].value, dead[0].reason.as_deref()),
        (&ids[0], &b"one"[..], Some("exit status: 3"))
    );
    ensure!(
        dead[0].failed_at >= Some(began) && dead[1].reason.as_ref().map(|reason| reason.chars().count()) == Some(200),
        "{dead:?}"
    );
    queue.discard(&ids[0]).await?;
    expect_kind(queue.discard(&ids[0]).await, &ErrorKind::NotFound)?;
    queue.revive(&ids[1]).await?;
    expect_kind(queue.discard(&ids[1]).await, &ErrorKind::NotFound)?;
    ensure_eq!(kv.list("jobs").names().await?, [format!("jobs/jobs/{}", ids[1])]);
    let queue = queue.tries(2).ttl(kv.limits().nearest_ttl(Duration::from_secs(60)));
    let job = next(&queue).await?;
    let claim = format!("jobs/claims/{}", job.id);
    let lease = kv.get(&claim).await?.and_then(|claim| claim.lease);
    ensure_eq!(queue.stats().await?.retrying, 0);
    ensure!(!job.fail_with("again").await?, "it has another try");
    let stats = queue.stats().await?;
    ensure_eq!((stats.waiting, stats.claimed, stats.retrying), (0, 1, 1));
    ensure!(lease.is_some() && kv.get(&claim).await?.and_then(|claim| claim.lease) == lease, "the delay must end");
    Ok(())
}
