//! Tests the limits of groups and rate limits, and what every store shares of cron and the inbox (contract 13.47 to 13.50).

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use kvdb_core::prelude::*;
use kvdb_recipes::{JobState, Once, OnceTurn, Permit, Priority, Queue, RateLimit, RunningJob};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;

use super::job_life::{ensure_no_keys, next};

const HOUR: Duration = Duration::from_hours(1);

async fn until_blocked(queue: &Queue, jobs: u64) -> Proof {
    eventually("the blocked jobs", async || Ok(queue.stats().await?.blocked == jobs)).await
}

pub(super) async fn groups_stay_within_their_limit(ctx: Ctx) -> Proof {
    let handles = [ctx.open().await?, ctx.open().await?];
    let [first, second] = handles.each_ref().map(|kv| Queue::new(kv, "mail").concurrency(4).concurrency_per_group(2));
    for number in 0..24 {
        first.group(if number < 16 { "acme" } else { "globex" }).put("job").await?;
    }
    let running = Mutex::new(HashMap::<String, usize>::new());
    let counts = Mutex::new(Vec::new());
    // The first jobs wait for each other, so both groups must reach their limit.
    let gate = Semaphore::new(0);
    let work = async |job: RunningJob| {
        let group = job.group().unwrap();
        let count = *running.lock().unwrap().entry(group.clone()).and_modify(|count| *count += 1).or_insert(1);
        counts.lock().unwrap().push(count);
        if counts.lock().unwrap().len() == 4 {
            gate.close();
        }
        let _ = gate.acquire().await;
        sleep(Duration::from_millis(5)).await;
        *running.lock().unwrap().get_mut(&group).unwrap() -= 1;
        Ok::<_, Error>(())
    };
    let drained = || eventually("an empty queue", async || Ok(first.is_empty().await?));
    try_join(first.run_until(drained(), work), second.run_until(drained(), work)).await?;
    let counts = counts.into_inner().unwrap();
    ensure_eq!((counts.len(), counts.iter().max()), (24, Some(&2)));
    ensure_eq!(handles[0].list("mail").names().await?, Vec::<String>::new());
    Ok(())
}

pub(super) async fn every_ending_frees_the_slot(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").concurrency(3).concurrency_per_group(1).backoff(HOUR, HOUR);
    let mut ids = Vec::new();
    for value in ["hold", "cancel", "fail", "snooze", "bury", "result", "hold", "last", "removed"] {
        ids.push(queue.group("acme").put(value).await?);
    }
    let (starts, mut started) = mpsc::unbounded_channel();
    let release = Semaphore::new(0);
    let work = async |job: RunningJob| {
        starts.send(job.id.clone()).unwrap();
        match job.text().unwrap() {
            "hold" => release.acquire().await.unwrap().forget(),
            "fail" => return Err(Error::invalid("no mailbox")),
            "snooze" => job.snooze(HOUR).await?,
            "bury" => job.dead_letter("no mailbox").await?,
            "result" => job.finish_with([]).await?,
            _ => {}
        }
        Ok(())
    };
    let operate = async {
        let mut expect = async |id: &String| -> Proof {
            ensure_eq!(soon("a start", started.recv()).await?.as_ref(), Some(id));
            Ok(())
        };
        expect(&ids[0]).await?;
        until_blocked(&queue, 8).await?;
        let blocked = queue.jobs(JobState::Blocked, 100).await?;
        ensure_eq!(Vec::from_iter(blocked.iter().map(|job| &job.id)), Vec::from_iter(&ids[1..]));
        ensure_eq!(queue.job(&ids[1]).await?.as_ref(), blocked.first());
        ensure_eq!((queue.len().await?, queue.stats().await?.waiting), (9, 8));
        ensure!(queue.cancel(&ids[1]).await?, "a blocked job was not cancelled");
        expect(&queue.group("globex").put("other").await?).await?;

        release.add_permits(1);
        for id in &ids[2..7] {
            expect(id).await?;
        }
        ensure!(queue.cancel(&ids[8]).await? && queue.cancel_running(&ids[6]).await?, "a job is missing");
        expect(&ids[7]).await?;
        ensure!(queue.cancel(&ids[2]).await? && queue.cancel(&ids[3]).await?, "a parked job is missing");
        queue.discard(&ids[4]).await?;
        ensure_no_keys(&kv).await
    };
    tokio::select! {
        operated = operate => operated,
        ended = queue.run_until(std::future::pending::<()>(), work) => Ok(ended?),
    }
}

pub(super) async fn changed_limits(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let old = Queue::new(&kv, "mail").concurrency_per_group(1);
    for value in ["1", "2", "3", "4"] {
        old.group("acme").put(value).await?;
    }
    let first = next(&old).await?;
    let others = async {
        until_blocked(&old, 3).await?;
        let urgent = old.group("acme").priority(Priority::High).put("urgent").await?;
        until_blocked(&old, 4).await?;
        let new = Queue::new(&kv, "mail").concurrency_per_group(3);
        let mut jobs = vec![next(&new).await?, next(&new).await?];
        ensure_eq!((&jobs[0].id, jobs[1].text()), (&urgent, Some("2")));
        let unlimited = Queue::new(&kv, "mail");
        tokio::select! {
            biased;
            job = new.next() => ensure!(false, "a full group has started {job:?}"),
            job = next(&unlimited) => jobs.push(job?),
        }
        ensure_eq!(Queue::names(&kv).await?, ["mail"]);
        ensure!(old.cancel(&old.jobs(JobState::Blocked, 1).await?[0].id).await?, "the last job is missing");
        Proof::Ok(jobs)
    };
    let jobs = tokio::select! {
        biased;
        job = old.next() => return Err(Error::invalid(format!("the old worker has taken {job:?}")).into()),
        jobs = others => jobs?,
    };
    try_join_all(jobs.into_iter().chain([first]).map(kvdb_recipes::Job::finish)).await?;
    ensure_no_keys(&kv).await
}

pub(super) async fn any_group(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").concurrency_per_group(1);
    let long = ["é".repeat(500) + "a", "é".repeat(500) + "b"];
    let groups = ["", ".", "..", "a-t5-kx-gy", "../_kvdb//a b\n\0é%2F/", "A", "a", &long[0], &long[1]];
    let mut running = Vec::new();
    for group in groups {
        queue.group(group).put("first").await?;
        queue.group(group).with_key(format!("key {}", running.len())).put("second").await?;
        running.push(next(&queue).await?);
        let name = running.last().unwrap().group().unwrap();
        ensure!(name == group || (group.len() > 80 && name.starts_with("ééé")), "{name}");
    }
    let largest = vec![b'x'; kv.limits().value_bytes.min(1 << 20)];
    queue.group(&long[1]).put(largest.clone()).await?;
    let plain = queue.put("plain").await?;
    running.push(next(&queue).await?);
    ensure_eq!(running.last().unwrap().id, plain);
    try_join_all(running.into_iter().map(kvdb_recipes::Job::finish)).await?;
    for _ in 0..=groups.len() {
        let job = next(&queue).await?;
        ensure!(job.value == "second" || job.value == largest, "{job:?}");
        job.finish().await?;
    }
    ensure_no_keys(&kv).await
}

pub(super) async fn copied_groups(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let source = Queue::new(&kv, "source").concurrency_per_group(1);
    for value in ["running", "blocked"] {
        source.group("acme").put(value).await?;
    }
    source.put("plain").await?;
    let _running = next(&source).await?;
    next(&source).await?.finish().await?;
    until_blocked(&source, 1).await?;
    // The copy has a claim and a slot without a lease, and lacks the marker of the group's line.
    for pair in kv.list("source").await?.into_iter().filter(|pair| !pair.key.contains("/jobs-waiting/")) {
        kv.put(&pair.key.replacen("source", "mail", 1), pair.value).await?;
    }
    let copy = Queue::new(&kv, "mail").concurrency_per_group(1);
    for value in ["running", "blocked"] {
        let job = next(&copy).await?;
        ensure_eq!(job.value, value);
        job.finish().await?;
    }
    ensure_no_keys(&kv).await
}

pub(super) async fn shared_rate(ctx: Ctx) -> Proof {
    let handles = [ctx.open().await?, ctx.open().await?];
    let limit = |index: usize| RateLimit::new(&handles[index % 2], "api", 1, HOUR).burst(5);
    let limits = Vec::from_iter((0..40).map(limit));
    let permits = try_join_all(limits.iter().map(RateLimit::try_acquire)).await?;
    ensure_eq!(permits.iter().filter(|permit| **permit == Permit::Granted).count(), 5);
    let is_right = |permit: &Permit| !matches!(permit, Permit::RetryAfter(wait) if wait.abs_diff(HOUR) > HOUR / 10);
    ensure!(permits.iter().all(is_right), "{permits:?}");

    let fast = handles.each_ref().map(|kv| RateLimit::new(kv, "fast", 2000, Duration::from_secs(10)));
    soon("all permits", try_join_all((0..40).map(|index| fast[index % 2].acquire()))).await??;

    let kv = &handles[0];
    expect_kind(RateLimit::new(kv, "none", 0, HOUR).acquire().await, &ErrorKind::InvalidArgument)?;
    kv.put("rate/other", "text").await?;
    expect_kind(RateLimit::new(kv, "other", 1, HOUR).acquire().await, &ErrorKind::Serialization)?;
    ensure_eq!(kv.get("rate/other").await?.unwrap().value, "text");
    Ok(())
}

pub(super) async fn throttled_queue(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail").rate_limit(&RateLimit::new(&kv, "api", 1, Duration::from_secs(2)));
    let produce = async {
        sleep(Duration::from_millis(100)).await;
        ensure_eq!(kv.get("rate/api").await?, None);
        Ok(queue.put("first").await?)
    };
    let (first, _) = try_join(next(&queue), produce).await?;
    first.finish().await?;

    let slow = RateLimit::new(&kv, "slow", 1, HOUR);
    ensure_eq!(slow.try_acquire().await?, Permit::Granted);
    let queue = queue.rate_limit(&slow);
    let normal = queue.put("normal").await?;
    let overtake = async {
        sleep(Duration::from_millis(100)).await;
        let waiting = queue.job(&normal).await?.unwrap();
        ensure_eq!((waiting.state, waiting.attempts), (JobState::Waiting, Some(0)));
        let urgent = queue.priority(Priority::High).put("urgent").await?;
        // Deleting the key resets the limit. A refused call makes the handle read it again.
        kv.delete("rate/slow").await?;
        Ok(urgent)
    };
    let nudge = async {
        loop {
            sleep(Duration::from_millis(100)).await;
            if slow.try_acquire().await.is_ok_and(|permit| permit == Permit::Granted) {
                let _ = kv.delete("rate/slow").await;
            }
        }
    };
    let (second, urgent) = tokio::select! {
        both = try_join(next(&queue), overtake) => both?,
        never = nudge => never,
    };
    ensure_eq!((second.id, second.attempt), (urgent, 1));
    Ok(())
}

pub(super) async fn missed_periods(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let report = Once::new(&kv, "report").every(HOUR);
    let started = kv.now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    report.run(started - 5 * 3600, async |_| Ok::<_, Error>(())).await?;
    let (runs, mut ran) = mpsc::unbounded_channel();
    let mut first = None;
    report
        .run_until(async { first = ran.recv().await }, |turn: OnceTurn| std::future::ready(runs.send(turn.number())))
        .await?;
    ensure!(first > Some(started - 3600), "{first:?}");
    Ok(())
}

pub(super) async fn empty_inbox(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    // PostgreSQL's own tests install it, because the tests here share their store.
    if kv.engine().inbox().is_none() {
        expect_kind(Queue::install_inbox(&kv, &[]).await, &ErrorKind::InvalidArgument)?;
    }
    let queue = Queue::new(&kv, "mail");
    queue.put("job").await?;
    ensure_eq!((queue.len().await?, kv.snapshot(&["mail"]).await?.count("mail").await?), (1, 1));
    Ok(next(&queue).await?.finish().await?)
}
