//! Tests that the recipes read the key layouts of every release, and write those of the newest one.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures_util::TryStreamExt;
use kvdb::backend::{Backend, Batch, KeyRange, Op, Page, Scan};
use kvdb::prelude::*;
use kvdb::recipes::{
    Election, JobState, LockInspector, Mirror, MirrorStage, Once, OnceOutcome, Permit, Priority, Queue, RateLimit,
    RunningJob, RwLock, Semaphore, Shard, Shards,
};
use kvdb_memory::{MemoryBackend, MemoryConfig};
use serde::{Deserialize, Serialize};

/// The releases that have a fixture, oldest first. The last one has the layouts that are written now.
const RELEASES: [&str; 10] =
    ["0.1.0-439cbd7", "0.1.1", "0.1.2", "0.1.3", "0.1.4", "0.1.5", "0.1.6", "0.1.7", "0.2.0", "job-options"];

/// A key as the backend has it.
#[derive(Debug, Serialize, Deserialize)]
struct Row {
    key: String,
    value: String,
    leased: bool,
}

/// The rows of each recipe, in the order of their last writes.
type Layouts = BTreeMap<String, Vec<Row>>;

fn fixture(release: &str) -> Layouts {
    serde_json::from_slice(&std::fs::read(format!("fixtures/released/{release}/recipes.json")).unwrap()).unwrap()
}

/// Returns a layout as each release that has it wrote it.
fn of_each_release(layout: &str) -> Vec<Vec<Row>> {
    let found = Vec::from_iter(RELEASES.into_iter().filter_map(|release| fixture(release).remove(layout)));
    assert!(!found.is_empty(), "no release has {layout}");
    found
}

async fn soon<T>(future: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("it does not happen")
}

/// A store in memory, seen by an app and from below.
struct Store {
    kv: Handle,
    backend: Arc<dyn Backend>,
    /// The leases of loaded rows, in their order.
    leases: Vec<LeaseId>,
}

impl Store {
    fn new() -> Self {
        let backend: Arc<dyn Backend> = Arc::new(MemoryBackend::new(&MemoryConfig::default()));
        let kv = kvdb_test_helpers::open_handle("mem", Arc::clone(&backend), "app", &Options::new()).unwrap();
        Self { kv, backend, leases: Vec::new() }
    }

    async fn load(rows: &[Row]) -> Result<Self> {
        Self::load_commits(rows.chunks(1)).await
    }

    async fn load_commits(commits: impl IntoIterator<Item = &[Row]>) -> Result<Self> {
        let mut store = Self::new();
        for rows in commits {
            let mut ops = Vec::new();
            for row in rows {
                let lease =
                    if row.leased { Some(store.backend.grant(Duration::from_secs(600)).await?.0) } else { None };
                store.leases.extend(lease.clone());
                ops.push(Op::Put {
                    key: row.key.as_str().into(),
                    value: row.value.clone().into(),
                    lease,
                    previous: false,
                });
            }
            store.backend.commit(&Batch { guards: Vec::new(), ops }).await?;
        }
        Ok(store)
    }

    /// Ends the oldest lease, as if its holder had died.
    async fn expire_first(&mut self) -> Result<()> {
        self.backend.revoke(&self.leases.remove(0)).await
    }

    async fn rows(&self) -> Vec<Row> {
        let pages: Vec<Page> = self.backend.list(&KeyRange::all(), &Scan::default()).try_collect().await.unwrap();
        let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        // A mirror's position comes after the data of its commit: later data counts as somebody else's.
        entries.sort_by_key(|entry| (entry.modified, text(entry.key.as_bytes()).contains("/_kvdb/")));
        let rows = entries.iter().map(|entry| Row {
            key: text(entry.key.as_bytes()),
            value: text(&entry.value),
            leased: entry.lease.is_some(),
        });
        rows.collect()
    }

    /// Runs a call that does not end, and returns the rows once there are `count`.
    async fn rows_during(&self, call: impl IntoFuture, count: usize) -> Vec<Row> {
        let written = async {
            while self.rows().await.len() < count {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            self.rows().await
        };
        tokio::select! {
            _ = call.into_future() => panic!("the call does not wait"),
            rows = soon(written) => rows,
        }
    }
}

async fn write_lock() -> Result<Vec<Row>> {
    let store = Store::new();
    let _held = store.kv.lock("jobs/nightly").id("holder").await?;
    Ok(store.rows_during(store.kv.lock("jobs/nightly").id("waiter"), 2).await)
}

async fn write_shared_locks() -> Result<Vec<Row>> {
    let store = Store::new();
    let _read = RwLock::new(&store.kv, "index").read().id("reader").await?;
    let _permit = Semaphore::new(&store.kv, "pool", 2)?.acquire().id("user").await?;
    Ok(store.rows().await)
}

async fn write_election() -> Result<Vec<Row>> {
    let store = Store::new();
    let election = Election::new(&store.kv, "primary");
    let mut leader = election.clone().id("leader").campaign("one:80").await?;
    leader.elected().await?;
    let mut candidate = election.clone().id("candidate").campaign("two:80").await?;
    Ok(store.rows_during(candidate.elected(), 2).await)
}

async fn write_queue() -> Result<Vec<Row>> {
    let store = Store::new();
    let queue = Queue::new(&store.kv, "mail").tries(1).id("worker");
    for value in ["dead", "claimed", "waiting"] {
        queue.put(value).await?;
    }
    queue.next().await?.fail();
    for lease in store.kv.list("mail").await?.into_iter().filter_map(|pair| pair.lease) {
        store.kv.revoke(&lease).await?;
    }
    let _claimed = queue.next().await?;
    Ok(store.rows().await)
}

async fn write_purposes() -> Result<Vec<Row>> {
    let store = Store::new();
    let _held = store.kv.lock("backup").id("holder").value("disk 1").await?;
    let mut leader = Election::new(&store.kv, "primary").id("leader").campaign("").await?;
    leader.elected().await?;
    let mut rows = store.rows_during(Queue::new(&store.kv, "mail").next(), 3).await;
    // The id of a worker names the user, the host and the process.
    let worker = &mut rows[2].value;
    *worker =
        worker.replace(&serde_json::from_str::<serde_json::Value>(worker).unwrap()["id"].to_string(), r#""worker""#);
    Ok(rows)
}

async fn write_failed_job() -> Result<Vec<Row>> {
    let store = Store::new();
    let queue = Queue::new(&store.kv, "mail").tries(1);
    queue.put("job").await?;
    queue.next().await?.fail_with("no mailbox").await?;
    Ok(store.rows().await)
}

async fn write_retrying_job() -> Result<Vec<Row>> {
    let store = Store::new();
    let queue = Queue::new(&store.kv, "mail");
    queue.put("job").await?;
    queue.next().await?.fail_with("no mailbox").await?;
    Ok(store.rows().await)
}

const HOUR: Duration = Duration::from_secs(3600);

/// The random factor leaves a pause of two hours its number of digits.
async fn write_parked_jobs() -> Result<Vec<Row>> {
    let store = Store::new();
    let queue = Queue::new(&store.kv, "mail").backoff(2 * HOUR, 2 * HOUR);
    queue.put("given back").await?;
    for _ in 0..2 {
        queue.next().await?.fail();
        store.kv.revoke(&store.kv.list("mail/claims").await?[0].lease.clone().unwrap()).await?;
    }
    let given_back = queue.next().await?;
    queue.after(HOUR).put("delayed").await?;
    queue.put("failed").await?;
    queue.put("snoozed").await?;
    let work = async |job: RunningJob| {
        if job.value == "snoozed" { job.snooze(HOUR).await } else { Err(Error::invalid("no mailbox")) }
    };
    let snoozed = async {
        while queue.stats().await.unwrap().scheduled < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    queue.run_until(snoozed, work).await?;
    given_back.give_back().await?;
    Ok(store.rows().await)
}

async fn write_job_options() -> Result<Vec<Row>> {
    let store = Store::new();
    kvdb_core::internal::set_clock(&store.kv, fixed_time);
    let queue = Queue::new(&store.kv, "mail").id("worker");
    let kept = queue.keep_finished(HOUR);
    kept.with_key("finished").put("job").await?;
    queue.next().await?.finish_with_value(&7).await?;
    let cancelled = kept.with_key("cancelled").put("job").await?;
    let _running = queue.next().await?;
    queue.cancel_running(&cancelled).await?;
    queue.priority(Priority::Low).put("low").await?;
    queue.with_key("waiting").put("normal").await?;
    queue.make_due(&queue.priority(Priority::High).after(HOUR).put("high").await?).await?;
    queue.pause().await?;
    Ok(store.rows().await)
}

async fn write_groups() -> Result<Vec<Row>> {
    let store = Store::new();
    kvdb_core::internal::set_clock(&store.kv, fixed_time);
    let queue = Queue::new(&store.kv, "mail").id("worker").concurrency_per_group(1);
    for value in ["running", "blocked"] {
        queue.group("acme/eu").put(value).await?;
    }
    queue.put("plain").await?;
    let _running = queue.next().await?;
    queue.next().await?.finish().await?;
    Ok(store.rows().await)
}

#[tokio::test]
async fn a_released_slot_fills_its_group_until_its_lease_ends() -> Result<()> {
    for rows in of_each_release("groups") {
        let mut store = Store::load(&rows).await?;
        let queue = Queue::new(&store.kv, "mail").concurrency_per_group(1);
        assert_eq!(queue.jobs(JobState::Blocked, 9).await?[0].group.as_deref(), Some("acme/eu"));
        let plain = queue.put("plain").await?;
        let job = soon(queue.next()).await?;
        assert_eq!(job.id, plain);
        job.finish().await?;
        store.expire_first().await?;
        store.expire_first().await?;
        for value in ["running", "blocked"] {
            let job = soon(queue.next()).await?;
            assert_eq!(job.value, value);
            job.finish().await?;
        }
        assert_eq!(store.kv.count("mail").await?, 0);
    }
    Ok(())
}

async fn write_rate_limit() -> Result<Vec<Row>> {
    let store = Store::new();
    kvdb_core::internal::set_clock(&store.kv, fixed_time);
    RateLimit::new(&store.kv, "api", 1, HOUR).acquire().await?;
    Ok(store.rows().await)
}

#[tokio::test]
async fn a_released_rate_limit_keeps_its_next_turn() -> Result<()> {
    for rows in of_each_release("rate limit") {
        let store = Store::load(&rows).await?;
        kvdb_core::internal::set_clock(&store.kv, || fixed_time() + HOUR / 2);
        let permit = RateLimit::new(&store.kv, "api", 1, HOUR).try_acquire().await?;
        assert!(matches!(permit, Permit::RetryAfter(wait) if wait.as_secs() == 1801), "{permit:?}");
    }
    Ok(())
}

async fn write_periodic_job() -> Result<Vec<Row>> {
    let store = Store::new();
    let report = Once::new(&store.kv, "report").id("runner").every(HOUR);
    let running = report.run_until(std::future::pending::<()>(), |_| std::future::pending::<Result<()>>());
    Ok(store.rows_during(running, 1).await)
}

async fn write_once() -> Result<Vec<Row>> {
    let store = Store::new();
    Once::new(&store.kv, "report").id("runner").run(7, async |_| Ok::<_, Error>(())).await?;
    let mut rows = store.rows().await;
    let at = serde_json::from_str::<serde_json::Value>(&rows[0].value).unwrap()["at"].to_string();
    let fixed = r#""2026-01-02T03:04:05Z""#;
    assert_eq!(at.len(), fixed.len(), "{at}");
    rows[0].value = rows[0].value.replace(&at, fixed);
    Ok(rows)
}

/// 2026-01-02T03:04:05.5Z
fn fixed_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(1_767_323_045_500)
}

/// Returns a job that ticks at this time after each full hour, in a store whose clock stands `elapsed` after the fixed time.
fn hourly(store: &Store, offset: u64, elapsed: Duration) -> Once {
    kvdb_core::internal::set_clock(&store.kv, move || fixed_time() + elapsed);
    Once::new(&store.kv, "report").id("runner").schedule(move |after| {
        let second = after.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs();
        Some(SystemTime::UNIX_EPOCH + Duration::from_secs((second + 1 - offset).next_multiple_of(3600) + offset))
    })
}

/// Runs a replica until the store has the wanted row, and returns all rows.
async fn rows_after_replica(store: &Store, job: &Once, is_wanted: impl Fn(&Row) -> bool) -> Result<Vec<Row>> {
    let written = async {
        while !store.rows().await.iter().any(&is_wanted) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    Box::pin(job.run_until(written, async |_| Ok::<_, Error>(()))).await?;
    Ok(store.rows().await)
}

async fn write_new_schedule() -> Result<Vec<Row>> {
    let store = Store::new();
    let mut rows = rows_after_replica(&store, &hourly(&store, 0, Duration::ZERO), |row| !row.leased).await?;
    rows.retain(|row| !row.leased);
    Ok(rows)
}

/// Runs the first tick of a new schedule, an hour after it was first seen.
async fn run_first_tick(first_seen: &[Row]) -> Result<Vec<Row>> {
    let store = Store::load(first_seen).await?;
    rows_after_replica(&store, &hourly(&store, 0, HOUR), |row| row.key.ends_with("once/report")).await
}

async fn until_leaving(shard: Shard) -> Result<()> {
    shard.leaving().await;
    Ok(())
}

async fn write_shards() -> Result<Vec<Row>> {
    let store = Store::new();
    let set = Shards::new(&store.kv, "ingest", 1).id("owner").address("one:80");
    Ok(store.rows_during(set.run_until(std::future::pending::<()>(), until_leaving), 2).await)
}

/// A member that joins an established one records `peers`.
async fn write_second_member() -> Result<Vec<Row>> {
    let mut rows = write_shards().await?;
    for row in &mut rows {
        let since = serde_json::from_str::<serde_json::Value>(&row.value).unwrap()["since"].to_string();
        row.value = row.value.replace(&since, "1000000000000");
    }
    let store = Store::load(&rows).await?;
    Ok(store
        .rows_during(
            Shards::new(&store.kv, "ingest", 1).id("second").run_until(std::future::pending::<()>(), until_leaving),
            3,
        )
        .await)
}

async fn mirror_source() -> Result<Handle> {
    let source = Store::new().kv;
    for key in ["conf/a", "conf/b", "conf/c"] {
        source.put(key, "1").await?;
    }
    Ok(source)
}

async fn write_mirror() -> Result<Vec<Row>> {
    let (source, target) = (mirror_source().await?, Store::new());
    let mirror = || Mirror::new(&source, &target.kv).prefix("conf").id("mirror");
    mirror().once().run().await?;
    Ok(target.rows_during(mirror().run(), 5).await)
}

/// The position is ahead of the source, which lacks one of the copied keys.
async fn write_mirror_after_a_loss() -> Result<Vec<Row>> {
    let source = mirror_source().await?;
    let first = Store::new();
    Mirror::new(&source, &first.kv).once().run().await?;
    let mut rows = first.rows().await;
    for row in &mut rows {
        row.value = row.value.replace(r#""revision":4"#, r#""revision":6"#);
    }
    source.delete("conf/a").await?;
    let target = Store::load(&rows).await?;
    assert_eq!(Mirror::new(&source, &target.kv).once().run().await.unwrap_err(), ErrorKind::NotEmpty);
    Ok(target.rows().await)
}

/// The futures are boxed, because together they would overflow the stack of a debug build.
async fn written() -> Result<Layouts> {
    Ok(Layouts::from([
        ("lock".into(), Box::pin(write_lock()).await?),
        ("shared locks".into(), Box::pin(write_shared_locks()).await?),
        ("election".into(), Box::pin(write_election()).await?),
        ("queue".into(), Box::pin(write_queue()).await?),
        ("mirror".into(), Box::pin(write_mirror()).await?),
        ("mirror after a loss".into(), Box::pin(write_mirror_after_a_loss()).await?),
        ("purposes".into(), Box::pin(write_purposes()).await?),
        ("failed job".into(), Box::pin(write_failed_job()).await?),
        ("retrying job".into(), Box::pin(write_retrying_job()).await?),
        ("once".into(), Box::pin(write_once()).await?),
        ("shards".into(), Box::pin(write_shards()).await?),
        ("second member".into(), Box::pin(write_second_member()).await?),
        ("parked jobs".into(), Box::pin(write_parked_jobs()).await?),
        ("job options".into(), Box::pin(write_job_options()).await?),
        ("groups".into(), Box::pin(write_groups()).await?),
        ("rate limit".into(), Box::pin(write_rate_limit()).await?),
        ("periodic job".into(), Box::pin(write_periodic_job()).await?),
        ("new schedule".into(), Box::pin(write_new_schedule()).await?),
        ("scheduled run".into(), Box::pin(run_first_tick(&Box::pin(write_new_schedule()).await?)).await?),
        ("parked jobs with reasons".into(), Box::pin(write_parked_jobs()).await?),
    ]))
}

/// Finds the random ids and the times in a text.
fn ids(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_hexdigit()).filter(|digits| digits.len() >= 8)
}

/// Decodes the value in the record of a lock, which can have a random id.
fn decoded(record: &str) -> String {
    let json: serde_json::Value = serde_json::from_str(record).unwrap_or_default();
    let Some(value) = json["value"].as_str() else { return record.to_owned() };
    record.replace(value, &String::from_utf8(BASE64_STANDARD.decode(value).unwrap()).unwrap())
}

/// Describes rows with only the length left of each id and time.
fn shapes(rows: &[Row]) -> Vec<String> {
    let lines = rows.iter().map(|row| format!("{} = {} (leased: {})", row.key, decoded(&row.value), row.leased));
    lines.map(|line| ids(&line).fold(line.clone(), |line, id| line.replacen(id, &"#".repeat(id.len()), 1))).collect()
}

#[track_caller]
fn assert_held_by<T: std::fmt::Debug>(attempt: Result<T>, id: &str) {
    assert_eq!(*attempt.unwrap_err().kind(), ErrorKind::LockTimeout { holder: Some(id.to_owned()) });
}

#[tokio::test]
#[ignore = "run: manual"]
async fn record() -> Result<()> {
    let path = std::env::var("KVDB_RECORD").expect("run this by `./test upgrade --record`");
    std::fs::write(path, serde_json::to_string_pretty(&soon(written()).await?).unwrap() + "\n").unwrap();
    Ok(())
}

#[tokio::test]
async fn recipes_write_the_released_layouts() -> Result<()> {
    let written = soon(written()).await?;
    let [.., newest] = RELEASES;
    for (recipe, rows) in fixture(newest) {
        assert_eq!(shapes(&written[&recipe]), shapes(&rows), "{recipe} of {newest}");
    }
    Ok(())
}

#[tokio::test]
async fn a_released_holder_and_waiter_have_the_lock_first() -> Result<()> {
    for rows in of_each_release("lock") {
        let mut store = Store::load(&rows).await?;
        for (row, id) in rows.iter().zip(["holder", "waiter"]) {
            assert_held_by(store.kv.try_lock("jobs/nightly").await, id);
            let since = Duration::from_millis(ids(&row.value).next().unwrap().parse().unwrap());
            assert_eq!(
                store.kv.lock_holder("jobs/nightly").await?.unwrap().since,
                Some(SystemTime::UNIX_EPOCH + since)
            );
            store.expire_first().await?;
        }
        soon(store.kv.lock("jobs/nightly")).await?.release().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_released_reader_and_permit_count() -> Result<()> {
    for rows in of_each_release("shared locks") {
        let store = Store::load(&rows).await?;
        let (index, pool) = (RwLock::new(&store.kv, "index"), Semaphore::new(&store.kv, "pool", 2)?);
        index.try_read().await?.release().await?;
        assert_held_by(index.try_write().await, "reader");
        let _second = pool.try_acquire().await?;
        assert_held_by(pool.try_acquire().await, "user");
    }
    Ok(())
}

#[tokio::test]
async fn a_released_leader_and_candidate_lead_first() -> Result<()> {
    for rows in of_each_release("election") {
        let mut store = Store::load(&rows).await?;
        let election = Election::new(&store.kv, "primary");
        let mut campaign = election.campaign("three:80").await?;
        store.rows_during(campaign.elected(), 3).await;
        for (id, address) in [("leader", "one:80"), ("candidate", "two:80")] {
            let leader = election.leader().await?.unwrap();
            assert_eq!((leader.id.as_str(), leader.value), (id, Bytes::from(address)));
            assert!(!campaign.is_leader());
            store.expire_first().await?;
        }
        soon(campaign.elected()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn released_parked_jobs_are_delivered_with_their_attempts() -> Result<()> {
    for rows in of_each_release("parked jobs") {
        let store = Store::load(&rows).await?;
        kvdb_core::internal::set_clock(&store.kv, || SystemTime::now() + 24 * HOUR);
        let queue = Queue::new(&store.kv, "mail");
        for (value, attempt) in [("given back", 3), ("delayed", 1), ("snoozed", 1), ("failed", 2)] {
            let job = soon(queue.next()).await?;
            assert_eq!((job.text(), job.attempt), (Some(value), attempt));
            job.finish().await?;
        }
        assert_eq!(store.kv.count("mail").await?, 0);
    }
    Ok(())
}

#[tokio::test]
async fn released_job_options_hold() -> Result<()> {
    for rows in of_each_release("job options") {
        let store = Store::load(&rows).await?;
        kvdb_core::internal::set_clock(&store.kv, || fixed_time() + HOUR / 2);
        let queue = Queue::new(&store.kv, "mail");
        assert_eq!(queue.job_by_key("finished").await?.unwrap().result_value()?, Some(7));
        assert_eq!(queue.job_by_key("cancelled").await?.unwrap().state, JobState::Cancelled);
        queue.with_key("waiting").put("duplicate").await?;
        assert!(queue.is_paused().await?);
        queue.resume().await?;
        for value in ["high", "normal", "low"] {
            let job = soon(queue.next()).await?;
            assert_eq!(job.value, value);
            job.finish().await?;
        }
        assert!(queue.is_empty().await?);

        let store = Store::load(&store.rows().await).await?;
        let queue = Queue::new(&store.kv, "mail");
        let are_swept = async {
            while store.kv.count("mail").await.unwrap() > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        soon(queue.run_until(are_swept, |_| std::future::pending::<Result<()>>())).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_released_queue_is_drained() -> Result<()> {
    for rows in of_each_release("queue") {
        let mut store = Store::load(&rows).await?;
        let queue = Queue::new(&store.kv, "mail");
        let finish = async |value: &str, attempt: u32| {
            let job = soon(queue.next()).await?;
            assert_eq!((job.text(), job.attempt), (Some(value), attempt));
            job.finish().await
        };
        assert_eq!(queue.len().await?, 2);
        finish("waiting", 1).await?;
        store.expire_first().await?;
        finish("claimed", 2).await?;
        queue.revive(&queue.dead().await?[0].key).await?;
        finish("dead", 1).await?;
        assert_eq!(store.kv.count("mail").await?, 0);
    }
    Ok(())
}

async fn load_mirror(mut rows: Vec<Row>, source: &Handle) -> Result<Store> {
    // The position names its source, and each store in memory has a new id.
    let (_, id) = source.info().details.into_iter().find(|(name, _)| *name == "store").unwrap();
    let position = rows.iter_mut().find(|row| row.value.contains("source")).unwrap();
    let recorded = ids(&position.value).next().unwrap().to_owned();
    position.value = position.value.replace(&recorded, &id);
    // The copies share a commit, as they did when the position recorded their revisions.
    Store::load_commits(rows.chunk_by(|_, next| !next.key.contains("/_kvdb/"))).await
}

#[tokio::test]
async fn a_released_mirror_remembers_a_loss() -> Result<()> {
    for rows in of_each_release("mirror after a loss") {
        let source = mirror_source().await?;
        let target = load_mirror(rows, &source).await?;
        for key in ["conf/a", "conf/b", "conf/c"] {
            source.put(key, "2").await?;
        }
        let error = soon(Mirror::new(&source, &target.kv).once().run()).await.unwrap_err();
        assert!(error.message().contains("only copy"), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_released_mirror_excludes_another_and_is_resumed() -> Result<()> {
    for rows in of_each_release("mirror") {
        let source = mirror_source().await?;
        let mut target = load_mirror(rows, &source).await?;
        source.delete("conf/a").await?;
        source.put("conf/d", "1").await?;

        let mirror = |target: &Store| Mirror::new(&source, &target.kv).prefix("conf").once();
        assert_held_by(soon(mirror(&target).wait(Duration::ZERO).run()).await, "mirror");
        target.expire_first().await?;
        let resumed =
            mirror(&target).on_progress(|now| assert!(!matches!(now.stage, MirrorStage::Copying(_)), "{now:?}"));
        let end = soon(resumed.run()).await?;
        assert_eq!((end.read, end.copied, end.deleted), (2, 1, 1));
        assert_eq!(target.kv.list("conf").names().await?, ["conf/b", "conf/c", "conf/d"]);
    }
    Ok(())
}

#[tokio::test]
async fn a_released_purpose_is_the_kind_of_its_lock() -> Result<()> {
    for rows in of_each_release("purposes") {
        let store = Store::load(&rows).await?;
        let locks = LockInspector::new(&store.kv).list().await?;
        let kinds: Vec<_> = locks.iter().map(|lock| format!("{}: {}", lock.name, lock.kind())).collect();
        assert_eq!(kinds, ["backup: lock", "mail/turn: worker", "primary: election"]);
        assert_held_by(store.kv.try_lock("backup").await, "holder");
        assert_eq!(Election::new(&store.kv, "primary").leader().await?.unwrap().id, "leader");
    }
    Ok(())
}

#[tokio::test]
async fn the_reason_of_a_released_dead_job_is_read_and_deleted_with_the_job() -> Result<()> {
    for rows in of_each_release("failed job") {
        let store = Store::load(&rows).await?;
        let queue = Queue::new(&store.kv, "mail");
        let dead = queue.dead_jobs().await?.remove(0);
        let at = Duration::from_millis(ids(&rows[1].value).next().unwrap().parse().unwrap());
        assert_eq!(dead.failed_at, Some(SystemTime::UNIX_EPOCH + at));
        assert_eq!(dead.reason.as_deref(), Some("no mailbox"));
        queue.discard(&dead.id).await?;
        assert_eq!(store.kv.count("mail").await?, 0);
    }
    Ok(())
}

#[tokio::test]
async fn a_released_failed_job_is_retrying_until_its_claim_ends() -> Result<()> {
    for rows in of_each_release("retrying job") {
        let mut store = Store::load(&rows).await?;
        let queue = Queue::new(&store.kv, "mail");
        let stats = queue.stats().await?;
        assert_eq!([stats.claimed, stats.retrying], [1, 1]);
        store.expire_first().await?;
        assert_eq!(soon(queue.next()).await?.attempt, 2);
    }
    Ok(())
}

#[tokio::test]
async fn a_released_record_of_a_job_counts() -> Result<()> {
    for rows in of_each_release("once") {
        let store = Store::load(&rows).await?;
        let once = Once::new(&store.kv, "report");
        let work = async |_| Ok::<_, Error>(());
        let OnceOutcome::Done(record) = once.run(7, work).await? else { panic!("the job ran again") };
        assert_eq!(record.by, "runner");
        assert_eq!(record.at, Some(SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_323_045)));
        assert_eq!(once.run(8, work).await?, OnceOutcome::Ran(()));
    }
    Ok(())
}

#[tokio::test]
async fn the_first_tick_of_a_released_schedule_runs_after_a_restart() -> Result<()> {
    for (first_seen, run) in of_each_release("new schedule").iter().zip(of_each_release("scheduled run")) {
        let rows = soon(run_first_tick(first_seen)).await?;
        assert_eq!(Vec::from_iter(rows.iter().map(|row| &row.value)), [&run[0].value]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_released_next_tick_keeps_a_moved_tick_from_running() -> Result<()> {
    for rows in of_each_release("scheduled run") {
        let store = Store::load(&rows).await?;
        let moved = hourly(&store, 60, HOUR);
        Box::pin(moved.run_until(tokio::time::sleep(HOUR), async |_| Ok::<_, Error>(()))).await?;
        assert_eq!(moved.last().await?.unwrap().number, 1_767_326_400);
    }
    Ok(())
}

#[tokio::test]
async fn the_reason_of_a_released_retry_is_read() -> Result<()> {
    for rows in of_each_release("parked jobs with reasons") {
        let store = Store::load(&rows).await?;
        kvdb_core::internal::set_clock(&store.kv, fixed_time);
        let retry = Queue::new(&store.kv, "mail").jobs(JobState::Retrying, 1).await?.remove(0);
        assert!(retry.reason.unwrap().contains("no mailbox") && retry.failed_at.is_some());
    }
    Ok(())
}

#[tokio::test]
async fn a_released_member_keeps_its_shard_until_its_lease_ends() -> Result<()> {
    for rows in of_each_release("shards") {
        let mut store = Store::load(&rows).await?;
        let set = Shards::new(&store.kv, "ingest", 1).id("next");
        let owner = set.owners().await?.remove(0).unwrap();
        assert_eq!([owner.id, owner.address], ["owner", "one:80"]);
        assert_eq!(
            soon(Shards::new(&store.kv, "ingest", 2).run_until(std::future::pending::<()>(), until_leaving))
                .await
                .unwrap_err(),
            ErrorKind::InvalidArgument
        );

        let mut standby = std::pin::pin!(set.run_until(std::future::pending::<()>(), until_leaving));
        store.rows_during(&mut standby, 3).await;
        assert_eq!(set.owners().await?.remove(0).unwrap().id, "owner");
        store.expire_first().await?;
        store.expire_first().await?;
        store.rows_during(&mut standby, 2).await;
        assert_eq!(set.owners().await?.remove(0).unwrap().id, "next");
    }
    Ok(())
}

#[tokio::test]
async fn a_released_second_member_does_not_change_the_owner() -> Result<()> {
    for rows in of_each_release("second member") {
        let store = Store::load(&rows).await?;
        assert_eq!(Shards::new(&store.kv, "ingest", 1).owners().await?.remove(0).unwrap().id, "owner");
    }
    Ok(())
}

#[tokio::test]
async fn a_released_periodic_job_holds_its_lock() -> Result<()> {
    for rows in of_each_release("periodic job") {
        let store = Store::load(&rows).await?;
        assert_eq!(store.kv.lock_holder("report").await?.unwrap().id, "runner");
    }
    Ok(())
}
