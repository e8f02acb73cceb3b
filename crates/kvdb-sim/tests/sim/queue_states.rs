//! Tests that every combination of a job's keys maps to a state, and that a full store accepts every transition
//! (contract 13.16).

use std::cell::Cell;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvdb_core::prelude::*;
use kvdb_recipes::{JobState, Queue, RunningJob};
use kvdb_sim::inject::Call;
use kvdb_sim::{Profile, Sim};
use tokio::time::{Instant, sleep, timeout};

use crate::fleet::SECOND;
use crate::meter::Meter;
use crate::services::{MINUTE, START, on_every_profile, on_profiles};

const ID: &str = "0000000000000001-00000001";

/// How long the claim of another worker lasts.
const CLAIM_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    None,
    WithoutLease,
    Leased,
}

/// The keys that an import, `del` or `mv` has left.
#[derive(Debug)]
struct Keys {
    /// The keys that have the job's value.
    copies: Vec<String>,
    tries: Option<String>,
    claim: Claim,
}

fn combinations() -> Vec<Keys> {
    let retry = |due: u64| format!("jobs-failed/{:016x}.{:x}.{ID}", due * 1_000_000, 20_000_000);
    let mut all = Vec::new();
    for due in [START - 1, START + 20] {
        let places = [retry(due), format!("jobs/{ID}"), format!("jobs_scheduled/{ID}"), format!("dead/{ID}")];
        let names_the_retry = format!("2 {}", retry(due));
        let names_another_key = format!("1 jobs/{ID}");
        // The due time matters only if the retry exists.
        for chosen in (0..1 << places.len()).filter(|chosen| due < START || chosen & 1 == 1) {
            let copies: Vec<_> =
                (0..places.len()).filter(|bit| chosen >> bit & 1 == 1).map(|bit| places[bit].clone()).collect();
            for tries in [None, Some("1"), Some("+2"), Some(&*names_the_retry), Some(&*names_another_key)] {
                for claim in [Claim::None, Claim::WithoutLease, Claim::Leased] {
                    all.push(Keys { copies: copies.clone(), tries: tries.map(str::to_owned), claim });
                }
            }
        }
    }
    all
}

async fn store(kv: &Handle, keys: &Keys) -> Result<()> {
    for key in &keys.copies {
        kv.put(&format!("mail/{key}"), "job").await?;
    }
    if let Some(tries) = &keys.tries {
        kv.put(&format!("mail/tries/{ID}"), tries.clone()).await?;
    }
    let claim = format!("mail/claims/{ID}");
    match keys.claim {
        Claim::None => {}
        Claim::WithoutLease => drop(kv.put(&claim, "").await?),
        Claim::Leased => drop(kv.put(&claim, "").ttl(CLAIM_TIME).await?),
    }
    Ok(())
}

/// Runs two workers for so long. Returns how many times the job ran, and how many requests they sent.
async fn run_workers(sim: &Sim, time: Duration, not_before: Duration) -> Result<[usize; 2]> {
    let meter = Arc::new(Meter::default());
    let began = Instant::now();
    let runs = Cell::new(0);
    let is_running = Cell::new(false);
    let has_overlapped = Cell::new(false);
    let work = async |_: RunningJob| {
        has_overlapped.set(has_overlapped.get() | is_running.replace(true) | (began.elapsed() < not_before));
        sleep(25 * SECOND).await;
        is_running.set(false);
        runs.set(runs.get() + 1);
        Ok::<_, Error>(())
    };
    let queues = ["one", "other"].map(|name| Queue::new(&meter.open(sim, name), "mail").concurrency(2));
    try_join_all(queues.iter().map(|queue| queue.run_until(sleep(time), work))).await?;
    assert!(!has_overlapped.get(), "the job ran twice at the same time");
    Ok([runs.get(), meter.read().requests()])
}

#[test]
fn with_any_keys_a_job_runs_and_no_worker_spins() {
    for keys in combinations() {
        on_profiles(&[Profile::Etcd, Profile::Consul], async |sim, [kv, _]| {
            store(&kv, &keys).await?;
            let not_before = if keys.claim == Claim::Leased { CLAIM_TIME - SECOND } else { Duration::ZERO };
            let [runs, requests] = run_workers(sim, 2 * MINUTE, not_before).await?;
            let copies = keys.copies.iter().filter(|key| !key.starts_with("dead/")).count();
            assert!(requests < 400, "{requests} requests with {keys:?}");
            assert!((copies.min(1)..=copies).contains(&runs), "{runs} runs with {keys:?}");
            assert!(Queue::new(&kv, "mail").is_empty().await?, "{keys:?}");
            Ok(())
        });
    }
}

#[test]
fn cancel_and_revive_follow_the_state_of_any_keys() {
    for keys in combinations() {
        on_profiles(&[Profile::Etcd, Profile::Consul], async |_, [kv, _]| {
            store(&kv, &keys).await?;
            let queue = Queue::new(&kv, "mail");
            let has = |directory: &str| keys.copies.iter().any(|key| key.starts_with(directory));
            let is_named = has("jobs-failed/") && keys.tries.as_ref().is_some_and(|tries| tries.starts_with("2 "));
            let is_found = has("jobs/") || has("jobs_scheduled/") || is_named;
            let is_running = keys.claim == Claim::Leased;
            assert_eq!(queue.cancel(ID).await?, is_found && !is_running, "{keys:?}");
            if is_running {
                return Ok(());
            }
            // A parked key that `tries` does not name cannot be found by its id.
            assert_eq!(queue.len().await?, u64::from(has("jobs-failed/") && !is_named), "{keys:?}");
            assert_eq!(queue.revive(ID).await.is_ok(), has("dead/"), "{keys:?}");
            if has("dead/") {
                assert_eq!(timeout(SECOND, queue.next()).await.unwrap()?.attempt, 1, "{keys:?}");
            }
            Ok(())
        });
    }
}

#[test]
fn a_retry_that_is_moved_to_the_waiting_jobs_runs_once_and_immediately() {
    on_every_profile(async |_, [kv, _]| {
        let retry = format!("jobs-failed/7fffffffffffffff.7fffffffffffffff.{ID}");
        let copies = vec![format!("jobs/{ID}"), retry.clone()];
        store(&kv, &Keys { copies, tries: Some(format!("3 {retry}")), claim: Claim::None }).await?;
        let attempt = Cell::new(0);
        let record = |job: RunningJob| {
            attempt.set(job.attempt);
            std::future::ready(Ok::<_, Error>(()))
        };
        Queue::new(&kv, "mail").run_until(sleep(SECOND), record).await?;
        assert_eq!((attempt.get(), kv.count("mail").await?), (4, 0));
        Ok(())
    });
}

#[test]
fn a_foreign_key_among_the_jobs_neither_runs_nor_causes_a_spin() {
    for id in ["", "moved/7", "with.two.dots", &format!("{ID}-k1"), &format!("{ID}-t0"), &format!("higher-{ID}")] {
        on_every_profile(async |sim, [kv, _]| {
            kv.put(&format!("mail/jobs/{id}"), "job").await?;
            let [runs, requests] = run_workers(sim, MINUTE, Duration::ZERO).await?;
            assert!(runs == 0 && requests < 400, "{runs} runs and {requests} requests for `{id}`");
            Ok(())
        });
    }
}

#[test]
fn a_full_store_accepts_every_transition() {
    on_profiles(&[Profile::Redis], async |sim, [kv, _]| {
        let large = Bytes::from(vec![7; 10_000]);
        let producer = Queue::new(&kv, "mail");
        let meter = Arc::new(Meter::default());
        let queue = Queue::new(&meter.open(sim, "worker"), "mail").concurrency(8).tries(3);
        let hurried = producer.after(MINUTE).put(large.clone()).await?;
        queue.make_due(&hurried).await?;
        queue.next().await?.give_back().await?;
        queue.clone().tries(1).next().await?.fail_with("dead").await?;
        queue.revive(&hurried).await?;
        queue.next().await?.fail_with("parked").await?;
        for _ in 0..6 {
            producer.put(large.clone()).await?;
        }
        producer.after(SECOND).put(large.clone()).await?;
        queue.next().await?.give_back().await?;
        queue.next().await?.finish_with([txn::put("result", "small")]).await?;
        queue.next().await?.fail_with("marked").await?;
        queue.clone().tries(1).next().await?.fail();
        assert!(queue.make_due(&producer.after(MINUTE).put(large.clone()).await?).await?);
        sleep(SECOND).await;
        // The reply to a claim is lost, so it is given back without a fence.
        sim.lose_next_reply("worker");
        queue.next().await?.give_back().await?;
        // One job has crashed twice, one has no attempt left, and one has a second copy.
        for (number, tries) in [(1, "2"), (2, "3"), (3, "1")] {
            kv.put(&format!("mail/jobs/{number:016x}-00000000"), large.clone()).await?;
            kv.put(&format!("mail/tries/{number:016x}-00000000"), tries).await?;
        }
        kv.put("mail/jobs_scheduled/0000000000000003-00000000", large.clone()).await?;
        kv.put("mail/claims/0000000000000003-00000000", "").ttl(20 * SECOND).await?;
        let calls = Cell::new(0);
        let work = async |job: RunningJob| match calls.replace(calls.get() + 1) {
            0 => job.snooze(SECOND).await,
            1 => job.dead_letter("invalid").await,
            2 | 3 => Err(Error::invalid("no mailbox")),
            _ => Ok(()),
        };
        queue.run_until(sleep(5 * MINUTE), work).await?;
        assert!(queue.is_empty().await?);
        queue.revive(&queue.dead().await?[0].key).await?;
        queue.clone().drain(Duration::ZERO).run_until(sleep(SECOND), |_| pending::<Result<()>>()).await?;

        let mut seen = String::new();
        for call in meter.read().calls {
            let text = format!("{call:?}");
            if let Call::NativeTxn(txn) = call
                && text.contains("Put {")
            {
                assert!(txn.allow_when_full, "{text:.2000}");
                seen += &text;
            }
        }
        for written in ["/claims/", "/jobs-failed/", "/jobs_scheduled/", "/dead/", "/why/", "\"failed\""] {
            assert!(seen.contains(written), "no transition has written {written}");
        }
        Ok(())
    });
}

#[test]
fn the_keys_of_a_list_do_not_grow_with_the_backlog() {
    on_profiles(&[Profile::Etcd, Profile::Redis], async |sim, [kv, _]| {
        let meter = Arc::new(Meter::default());
        let operator = Queue::new(&meter.open(sim, "operator"), "mail");
        let queue = Queue::new(&kv, "mail");
        let mut costs = Vec::new();
        for batches in [1, 10] {
            for delay in [Duration::ZERO, Duration::from_micros(1), 600 * MINUTE].repeat(batches) {
                (0..50).fold(kv.txn(), |all, _| all.then(queue.after(delay).put_op(""))).await?.or_err()?;
            }
            for state in [JobState::Waiting, JobState::Running, JobState::Retrying, JobState::Scheduled, JobState::Dead]
            {
                operator.jobs(state, 10).await?;
            }
            costs.push(meter.read().keys);
        }
        assert_eq!(costs, [30, 30]);
        Ok(())
    });
}

#[test]
fn a_reason_belongs_to_the_last_attempt() {
    on_every_profile(async |_, [kv, _]| {
        let queue = Queue::new(&kv, "mail");
        let id = queue.put("job").await?;
        queue.next().await?.fail_with("no mailbox").await?;
        let why = kv.get(&format!("mail/why/{id}")).await?.unwrap();
        queue.next().await?.fail();
        assert_eq!(kv.get(&why.key).await?, None);
        // An older worker would have left it behind.
        kv.put(&why.key, why.value).await?;
        assert_eq!(queue.job(&id).await?.unwrap().reason, None);

        // A worker with a lower limit keeps the reason that the work gave.
        queue.next().await?.fail_with("mailbox full").await?;
        assert!(timeout(MINUTE, queue.clone().tries(3).next()).await.is_err());
        let dead = queue.job(&id).await?.unwrap();
        assert_eq!(
            (dead.state, dead.attempts, dead.reason.as_deref()),
            (JobState::Dead, Some(3), Some("mailbox full"))
        );
        Ok(())
    });
}

#[test]
fn the_list_of_dead_jobs_does_not_read_the_reason_of_every_retry() {
    for dead in [1, 200] {
        on_profiles(&[Profile::Etcd], async |sim, [kv, _]| {
            let key = |directory: &str, number: usize| format!("mail/{directory}/{number:016x}-00000000");
            kv.put_many((0..2000).map(|number| (key("why", number), format!(r#"{{"reason":"{number}"}}"#)))).await?;
            kv.put_many((0..dead).map(|number| (key("dead", 10 * number), (10 * number).to_string()))).await?;
            let meter = Arc::new(Meter::default());
            let jobs = Queue::new(&meter.open(sim, "operator"), "mail").dead_jobs().await?;
            assert!(jobs.len() == dead && jobs.iter().all(|job| job.value == job.reason.as_deref().unwrap()));
            assert!(meter.read().keys <= 3 * dead);
            Ok(())
        });
    }
}

#[test]
fn a_long_reason_keeps_both_ends() {
    on_profiles(&[Profile::Memory], async |_, [kv, _]| {
        let queue = Queue::new(&kv, "mail");
        let id = queue.put("job").await?;
        queue.next().await?.fail_with(&format!("cannot send: {}: refused", "ü".repeat(300))).await?;
        let reason = queue.job(&id).await?.unwrap().reason.unwrap();
        assert!(reason.starts_with("cannot send") && reason.contains("ü…ü") && reason.ends_with("refused"), "{reason}");
        assert_eq!(reason.chars().count(), 200);
        Ok(())
    });
}
