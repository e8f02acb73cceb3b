//! Tests the dispatcher of `Queue::run_until`: the cost of its batches and their guarantees under faults
//! (contract 13.16, 13.35).

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_recipes::{LockInspector, Queue, RunningJob};
use kvdb_sim::{Profile, Sim};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fleet::SECOND;
use crate::meter::Meter;
use crate::run_until_errors::WriteRefusal;
use crate::services::{MINUTE, on_every_profile, on_profiles};

const MILLISECOND: Duration = Duration::from_millis(1);

#[derive(Clone, Debug)]
struct Start {
    id: String,
    attempt: u32,
    process: usize,
    at: Instant,
}

/// Processes with one call of `run_until` each.
struct Workers {
    meter: Arc<Meter>,
    starts: Arc<Mutex<Vec<Start>>>,
    calls: JoinSet<Result<()>>,
}

impl Workers {
    fn start(sim: &Sim, processes: usize, concurrency: usize, work: Duration) -> Self {
        let mut workers = Self { meter: Arc::default(), starts: Arc::default(), calls: JoinSet::new() };
        for process in 0..processes {
            let queue = Queue::new(&workers.meter.open(sim, &format!("w{process}")), "mail").concurrency(concurrency);
            let starts = Arc::clone(&workers.starts);
            let send = move |job: RunningJob| {
                starts.lock().unwrap().push(Start { id: job.id, attempt: job.attempt, process, at: Instant::now() });
                async move {
                    if !work.is_zero() {
                        sleep(work).await;
                    }
                    Ok::<_, Error>(())
                }
            };
            workers.calls.spawn(async move { queue.run_until(pending::<()>(), send).await });
        }
        workers
    }

    /// Waits until the queue is empty, and returns the jobs that have started since the last call.
    async fn drain(&mut self, kv: &Handle) -> Vec<Start> {
        let began = Instant::now();
        while !Queue::new(kv, "mail").is_empty().await.unwrap() {
            assert!(self.calls.try_join_next().is_none() && began.elapsed() < 30 * MINUTE);
            sleep(began.elapsed() / 4).await;
        }
        std::mem::take(&mut self.starts.lock().unwrap())
    }
}

/// Adds jobs with as few requests as possible.
pub(crate) async fn fill(kv: &Handle, jobs: usize) -> Result<()> {
    let queue = Queue::new(kv, "mail");
    for chunk in Vec::from_iter(0..jobs).chunks(kv.limits().batch_ops) {
        chunk.iter().fold(kv.txn(), |all, _| all.then(queue.put_op("job"))).await?.or_err()?;
    }
    Ok(())
}

fn is_native(kv: &Handle) -> bool {
    kv.capabilities().contains(Capabilities::NATIVE_TXN)
}

fn assert_each_ran_once(starts: &[Start], jobs: usize) {
    assert_eq!([starts.len(), BTreeSet::from_iter(starts.iter().map(|start| &start.id)).len()], [jobs; 2]);
    assert!(starts.iter().all(|start| start.attempt == 1));
}

#[test]
fn one_request_finishes_and_claims_for_all_slots() {
    on_every_profile(async |sim, [kv, _]| {
        fill(&kv, 400).await?;
        let mut workers = Workers::start(sim, 1, 8, Duration::ZERO);
        assert_each_ran_once(&workers.drain(&kv).await, 400);
        let calls = workers.meter.read().calls.len();
        assert!(calls <= if is_native(&kv) { 100 } else { 1400 }, "{calls} calls");
        Ok(())
    });
}

#[test]
fn eight_processes_lose_few_claims_and_pass_no_job_for_long() {
    const JOBS: usize = 2000;
    on_every_profile(async |sim, [kv, _]| {
        let jobs = if is_native(&kv) { JOBS } else { JOBS / 10 };
        fill(&kv, jobs).await?;
        let mut workers = Workers::start(sim, 8, 8, Duration::ZERO);
        let starts = workers.drain(&kv).await;
        assert_each_ran_once(&starts, jobs);
        let lost = workers.meter.read().lost_claims;
        assert!(lost <= jobs / 2, "{lost} lost claims");
        let mut free = Vec::from_iter(starts.iter().map(|start| &start.id));
        free.sort();
        for start in &starts {
            let position = free.binary_search(&&start.id).unwrap();
            assert!(position < 1024 + 64, "{start:?} has passed {position} jobs");
            free.remove(position);
        }
        Ok(())
    });
}

/// What a job costs on average while workers drain a long backlog.
#[derive(Clone, Copy, Debug, Default)]
struct JobCost {
    names: f64,
    claims: f64,
    /// The conditions and operations of both branches of the claims.
    claim_parts: f64,
    requests: f64,
}

fn cost_of_a_job(processes: usize, concurrency: usize) -> JobCost {
    let cost = Cell::new(JobCost::default());
    on_profiles(&[Profile::Redis], async |sim, [kv, _]| {
        let jobs = (1000 * processes).min(6000);
        // The rest of the backlog keeps the workers from crowding around the last jobs.
        fill(&kv, jobs + 1500).await?;
        let workers = Workers::start(sim, processes, concurrency, Duration::ZERO);
        let started = || workers.starts.lock().unwrap().len();
        while started() < jobs {
            sleep(MILLISECOND).await;
        }
        let reading = workers.meter.read();
        let claims = reading.claims();
        let parts = claims.iter().map(|claim| claim.compares.len() + claim.then.len() + claim.otherwise.len());
        let per_job = |count: usize| count as f64 / started() as f64;
        cost.set(JobCost {
            names: per_job(reading.keys),
            claims: per_job(claims.len()),
            claim_parts: per_job(parts.sum()),
            requests: per_job(reading.calls.len()),
        });
        Ok(())
    });
    cost.get()
}

#[test]
fn competing_workers_list_only_the_names_up_to_their_start() {
    // Listing all of the first 1,024 jobs after each collision takes 10 names per job with 4 workers, and 43 with 16.
    let few = cost_of_a_job(4, 8);
    assert!(few.names < 6.0 && few.claims < 1.1 && few.requests < 0.3, "{few:?}");
    let many = cost_of_a_job(16, 8);
    assert!(many.names < 26.0 && many.claims < 1.2 && many.requests < 0.4, "{many:?}");
}

#[test]
fn a_lone_worker_with_one_slot_sends_one_request_and_a_short_claim_for_each_job() {
    let cost = cost_of_a_job(1, 1);
    assert!(cost.requests < 1.02 && cost.claim_parts < 7.5, "{cost:?}");
}

#[test]
fn a_tried_job_keeps_its_position_and_its_attempts_after_many_won_claims() {
    on_every_profile(async |sim, [kv, _]| {
        fill(&kv, 100).await?;
        let tried = kv.keys("mail/jobs").await?.remove(90);
        kv.put(&format!("mail/tries/{tried}"), "+2").await?;
        let starts = Workers::start(sim, 1, 1, Duration::ZERO).drain(&kv).await;
        assert!(starts.len() == 100 && starts.is_sorted_by_key(|start| &start.id));
        assert_eq!(starts[90].attempt, 3);
        Ok(())
    });
}

#[test]
fn a_lone_worker_keeps_the_order() {
    on_every_profile(async |sim, [kv, _]| {
        let mut workers = Workers::start(sim, 1, 1, Duration::ZERO);
        for (jobs, pause) in [1, 2, 40, 3].into_iter().cycle().zip(0..24) {
            fill(&kv, jobs).await?;
            sleep(pause * MILLISECOND).await;
        }
        let starts = workers.drain(&kv).await;
        assert!(starts.len() == 276 && starts.is_sorted_by_key(|start| &start.id));
        Ok(())
    });
}

#[test]
fn a_job_is_claimed_only_for_a_free_slot() {
    // With 21 slots, two batches are in flight.
    for slots in [5, 21] {
        on_every_profile(async |sim, [kv, _]| {
            fill(&kv, 20 * slots).await?;
            let _workers = Workers::start(sim, 1, slots, 100 * MILLISECOND);
            let mut most = 0;
            for _ in 0..500 {
                most = most.max(kv.count("mail/claims").await?);
            }
            assert_eq!(most, slots as u64);
            Ok(())
        });
    }
}

#[test]
fn a_burst_needs_few_handovers_of_the_watch_lock() {
    on_every_profile(async |sim, [kv, _]| {
        let mut workers = Workers::start(sim, 16, 8, SECOND);
        sleep(SECOND).await;
        assert_eq!(LockInspector::new(&kv).list().await?[0].waiters.len(), 15, "one waiter for each call");
        workers.meter.read();
        let arrival = Instant::now();
        fill(&kv, 100).await?;
        let starts = workers.drain(&kv).await;
        assert_each_ran_once(&starts, 100);
        let handovers = workers.meter.read().puts_of("turn/");
        let median = starts[50].at - arrival;
        assert!(
            handovers <= 25 && median < 200 * MILLISECOND,
            "{handovers} handovers, and a median wait of {median:?}"
        );
        Ok(())
    });
}

#[test]
fn jobs_that_arrive_singly_go_to_the_idle_processes_in_turn() {
    on_every_profile(async |sim, [kv, _]| {
        let mut workers = Workers::start(sim, 4, 8, Duration::ZERO);
        for _ in 0..12 {
            sleep(SECOND).await;
            fill(&kv, 1).await?;
        }
        let starts = workers.drain(&kv).await;
        assert_eq!([0, 1, 2, 3].map(|process| starts.iter().filter(|it| it.process == process).count()), [3; 4]);
        Ok(())
    });
}

#[test]
fn the_keys_for_one_job_do_not_grow_with_idle_workers_or_failed_jobs() {
    let keys_for_a_job = |processes, failed| {
        let counts = Mutex::new(Vec::new());
        on_every_profile(async |sim, [kv, _]| {
            if !kv.capabilities().contains(Capabilities::NATIVE_TXN | Capabilities::SHARED) {
                return Ok(());
            }
            fill(&kv, failed).await?;
            let failing = Queue::new(&kv, "mail").ttl(60 * MINUTE);
            for _ in 0..failed {
                failing.next().await?.fail();
            }
            let workers = Workers::start(sim, processes, 8, Duration::ZERO);
            // Each worker passes the failed jobs once.
            sleep(20 * SECOND).await;
            workers.meter.read();
            for _ in 0..10 {
                fill(&kv, 1).await?;
                sleep(2 * SECOND).await;
            }
            counts.lock().unwrap().push(workers.meter.read().keys);
            Ok(())
        });
        counts.into_inner().unwrap()
    };
    let few = keys_for_a_job(4, 16);
    for many in [keys_for_a_job(24, 16), keys_for_a_job(4, 160)] {
        assert!(many.iter().zip(&few).all(|(many, few)| 2 * many <= 3 * few), "{many:?} against {few:?}");
    }
}

#[test]
fn two_ttls_after_a_burst_an_idle_minute_costs_as_much_as_after_one_job() {
    on_every_profile(async |sim, [kv, _]| {
        let mut workers = Workers::start(sim, 1, 100, SECOND);
        let mut costs = Vec::new();
        for jobs in [1, 100] {
            fill(&kv, jobs).await?;
            workers.drain(&kv).await;
            sleep(32 * SECOND).await;
            workers.meter.read();
            sleep(MINUTE).await;
            costs.push(workers.meter.read().calls.len());
        }
        assert!(costs[1] <= costs[0] + 3, "{costs:?}");
        Ok(())
    });
}

#[test]
fn a_lost_reply_of_a_batch_repeats_no_job_and_counts_no_attempt() {
    on_every_profile(async |sim, [kv, _]| {
        let mut workers = Workers::start(sim, 1, 8, Duration::ZERO);
        for moment in (0..40).step_by(3) {
            sleep(SECOND).await;
            fill(&kv, 30).await?;
            let began = Instant::now();
            sleep(moment * MILLISECOND).await;
            sim.lose_next_reply("w0");
            assert_each_ran_once(&workers.drain(&kv).await, 30);
            assert!(began.elapsed() < 15 * SECOND, "a job has waited for its TTL");
            sim.heal("w0");
        }
        Ok(())
    });
}

#[test]
fn after_a_crash_in_the_middle_of_a_batch_only_its_jobs_are_repeated() {
    on_every_profile(async |sim, [kv, _]| {
        for moment in (10..40).step_by(3) {
            fill(&kv, 60).await?;
            let mut crashing = Workers::start(sim, 1, 8, Duration::ZERO);
            sleep(moment * MILLISECOND).await;
            sim.crash("w0");
            crashing.calls.shutdown().await;
            let mut starts = Workers::start(sim, 1, 8, Duration::ZERO).drain(&kv).await;
            starts.append(&mut crashing.starts.lock().unwrap());
            assert_eq!(BTreeSet::from_iter(starts.iter().map(|start| &start.id)).len(), 60);
            assert!(starts.len() <= 68 && kv.keys("mail").await?.is_empty(), "{} starts", starts.len());
        }
        Ok(())
    });
}

#[test]
fn a_lost_claim_does_not_touch_the_other_jobs_of_its_batch() {
    on_every_profile(async |sim, [kv, _]| {
        fill(&kv, 8).await?;
        let mut workers = Workers::start(sim, 1, 8, SECOND);
        sleep(SECOND / 2).await;
        let lost = kv.keys("mail/claims").await?.remove(3);
        kv.delete(&format!("mail/claims/{lost}")).await?;
        let starts = workers.drain(&kv).await;
        assert_eq!(Vec::from_iter(starts[8..].iter().map(|start| &start.id)), [&lost]);
        Ok(())
    });
}

#[test]
fn an_ended_lease_costs_only_its_own_job() {
    on_every_profile(async |sim, [kv, _]| {
        let mut workers = Workers::start(sim, 1, 8, Duration::ZERO);
        for _ in 0..2 {
            fill(&kv, 30).await?;
            assert_each_ran_once(&workers.drain(&kv).await, 30);
            sim.end_leases("w0");
        }
        Ok(())
    });
}

#[test]
fn jobs_are_finished_while_the_store_refuses_claims() {
    on_every_profile(async |sim, [kv, _]| {
        fill(&kv, 20).await?;
        let (refusing, refusal) = WriteRefusal::open(sim, "worker");
        let send = async |_| {
            sleep(SECOND).await;
            refusal.begin_for("Put {", ErrorKind::Recovering { left: MINUTE }, MINUTE);
            Ok::<_, Error>(())
        };
        let queue = Queue::new(&refusing, "mail").concurrency(8);
        let count = async {
            sleep(2 * SECOND).await;
            assert_eq!(queue.len().await.unwrap(), 12);
        };
        queue.run_until(count, send).await
    });
}

#[test]
fn a_call_that_is_not_polled_blocks_no_other_process() {
    on_every_profile(async |sim, [kv, other]| {
        let queue = Queue::new(&other, "mail").concurrency(8);
        let mut unpolled = pin!(queue.run_until(pending::<()>(), |_| ready(Ok::<_, Error>(()))));
        assert!(timeout(SECOND, &mut unpolled).await.is_err());
        let mut workers = Workers::start(sim, 1, 1, Duration::ZERO);
        let began = Instant::now();
        fill(&kv, 5).await?;
        let starts = workers.drain(&kv).await;
        assert!(starts.len() == 5 && starts[4].at - began < 6 * SECOND);
        Ok(())
    });
}

#[test]
fn a_dropped_next_gives_its_job_back_without_a_counted_attempt() {
    on_every_profile(async |_, [kv, other]| {
        let queue = Queue::new(&kv, "mail").tries(1);
        queue.put("7").await?;
        for moment in 0..30 {
            if let Ok(job) = timeout(moment * MILLISECOND, queue.next()).await {
                job?.give_back().await?;
            }
            let job = timeout(SECOND, Queue::new(&other, "mail").tries(1).next()).await.unwrap()?;
            job.give_back().await?;
        }
        Ok(())
    });
}

#[test]
fn a_finish_whose_reply_is_lost_succeeds() {
    on_every_profile(async |sim, [kv, _]| {
        fill(&kv, 1).await?;
        let job = Queue::new(&kv, "mail").next().await?;
        sim.lose_next_reply("a");
        job.finish_with([txn::put("sent", "")]).await
    });
}
