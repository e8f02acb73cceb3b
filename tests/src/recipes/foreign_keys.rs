//! Tests that queues and groups leave alone the keys in their directories that they did not write.

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_recipes::{Job, JobState, Membership, PersistentLeaseOptions, Queue};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

tests! {
    EveryStore {
        "13.16 a queue neither sees nor touches keys that it did not write", needs(LEASES) => queue_ignores;
        "13.10 a key without a lease is not a member", needs(LEASES) => members_have_leases;
    }
    EachKind {
        "13.16 a queue inside another one's directory keeps its jobs", needs(LEASES) => nested_queues;
        "13.16 many foreign keys hide no job from a worker or an operator", needs(LEASES) => many_foreign_keys;
    }
    Simulator {
        "13.16 a foreign key among the claims hides no job", needs(LEASES) => foreign_claim;
    }
}

const HOUR: Duration = Duration::from_secs(3600);
const DIRECTORIES: [&str; 7] = ["jobs", "claims", "tries", "dead", "why", "jobs-failed", "jobs_scheduled"];
const STATES: [JobState; 5] =
    [JobState::Waiting, JobState::Running, JobState::Retrying, JobState::Scheduled, JobState::Dead];

async fn next(queue: &Queue) -> Proof<Job> {
    Ok(soon("a job", queue.next()).await??)
}

/// Writes each name into each of the queue's directories, and returns all keys below the queue.
async fn litter(kv: &Handle, names: &[String]) -> Proof<Vec<String>> {
    let keys = DIRECTORIES.iter().flat_map(|directory| names.iter().map(move |name| format!("q/{directory}/{name}")));
    for keys in keys.collect::<Vec<_>>().chunks(32) {
        kv.put_many(keys.iter().map(|key| (key, "theirs"))).await?;
    }
    Ok(kv.list("q").names().await?)
}

async fn queue_ignores(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let almost = "0000000000000007-00000007";
    let names = [
        "7",
        "0",
        &format!("{almost}0"),
        &format!("{almost}/note"),
        "000000000000000A-00000007",
        "0000000000000007.1.7",
    ];
    let names = names.map(str::to_owned);
    let foreign = litter(&kv, &names).await?;
    let queue = Queue::new(&kv, "q");
    ensure!(queue.is_empty().await?);
    ensure_eq!(queue.len().await?, 0);
    let stats = queue.stats().await?;
    ensure_eq!((stats.waiting, stats.claimed, stats.scheduled, stats.dead), (0, 0, 0, 0));
    ensure_eq!((queue.dead().await?, queue.dead_jobs().await?), (Vec::new(), Vec::new()));
    for state in STATES {
        ensure_eq!(queue.jobs(state, 10).await?, []);
    }
    for name in &names {
        ensure_eq!(queue.job(name).await?, None);
        ensure!(!queue.cancel(name).await? && !queue.make_due(name).await?, "{name}");
        expect_kind(queue.revive(name).await, &ErrorKind::NotFound)?;
        expect_kind(queue.discard(name).await, &ErrorKind::NotFound)?;
    }
    let id = queue.put("ours").await?;
    let job = next(&queue).await?;
    ensure_eq!(job.id, id);
    job.finish().await?;
    ensure_eq!(kv.list("q").names().await?, foreign);
    Ok(())
}

async fn nested_queues(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let inner = ["mail/claims", "mail/jobs", "mail/dead"].map(|name| Queue::new(&kv, name));
    for queue in &inner {
        queue.put("inner").await?;
    }
    let outer = Queue::new(&kv, "mail");
    outer.put("outer").await?;
    ensure_eq!(outer.len().await?, 1);
    for (queue, value) in [(&outer, "outer")].into_iter().chain(inner.iter().map(|queue| (queue, "inner"))) {
        let job = next(queue).await?;
        ensure_eq!(job.text(), Some(value));
        job.finish().await?;
    }
    Ok(())
}

async fn many_foreign_keys(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    // These names sort before and after every id, and fill the pages of a search.
    let names: Vec<String> = (0..30).flat_map(|number| [format!("0000{number:02}"), format!("7{number}")]).collect();
    let foreign = litter(&kv, &names).await?;
    let queue = Queue::new(&kv, "q").tries(1);
    let delayed = queue.after(HOUR).put("delayed").await?;
    let plain = queue.put("plain").await?;
    let first = async |state| Ok::<_, Error>(queue.jobs(state, 1).await?.pop().map(|job| job.id));
    ensure_eq!(first(JobState::Waiting).await?, Some(plain.clone()));
    ensure_eq!(first(JobState::Scheduled).await?, Some(delayed.clone()));
    ensure!(!queue.is_empty().await? && queue.stats().await?.oldest_due.is_some());
    ensure!(next(&queue).await?.fail_with("no").await?);
    ensure_eq!(first(JobState::Dead).await?, Some(plain.clone()));
    queue.discard(&plain).await?;
    ensure!(queue.make_due(&delayed).await?);
    next(&queue).await?.finish().await?;
    ensure_eq!(kv.list("q").names().await?, foreign);
    Ok(())
}

/// The search compares the number of claims with the number of jobs. One more claim would balance one waiting job.
async fn foreign_claim(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let lease = kv.lease(ctx.ttl(HOUR)).await?;
    for (number, is_leased) in [false, true].into_iter().enumerate() {
        for is_first in [false, true] {
            let name = format!("q{number}{is_first}");
            let queue = Queue::new(&kv, &name);
            let mut running = Vec::new();
            for _ in 0..20 {
                queue.put("job").await?;
                running.push(next(&queue).await?);
            }
            let back = running.remove(3);
            let foreign = if is_first { format!("{name}/claims/0") } else { format!("{name}/claims/{}.bak", back.id) };
            let put = kv.put(&foreign, "theirs");
            if is_leased { put.lease(&lease.id) } else { put }.await?;
            let id = back.id.clone();
            back.give_back().await?;
            if is_leased && !is_first {
                // The check reads only the first of the claims if all have leases.
                for job in running.drain(..3) {
                    job.finish().await?;
                }
            }
            ensure_eq!(next(&queue).await?.id, id);
            ensure!(kv.get(&foreign).await?.is_some(), "{foreign} was deleted");
        }
    }
    Ok(())
}

async fn members_have_leases(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put("web/settings", "blue").await?;
    let group = Membership::new(&kv, "web");
    let mut options = PersistentLeaseOptions::default();
    options.ttl = ctx.ttl(Duration::from_secs(60));
    let member = group.join(Some("a".to_owned()), "10.0.0.7", options).await?;
    let ids = |members: Vec<kvdb_recipes::MemberRecord>| Vec::from_iter(members.into_iter().map(|member| member.id));
    ensure_eq!(ids(group.members().await?), ["a"]);
    let mut watch = group.watch()?;
    ensure_eq!(soon("the members", watch.next()).await?.transpose()?.map(ids), Some(vec!["a".to_owned()]));
    member.leave().await?;
    // An import copies a member without its lease.
    kv.put("web/a", "10.0.0.7").await?;
    eventually("nobody is left", async || Ok(group.members().await?.is_empty())).await
}
