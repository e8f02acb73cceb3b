//! Tests that no group exceeds its limit or is stranded, and what groups cost (contract 13.47).

#![allow(clippy::print_stdout, reason = "`--nocapture` shows the counts")]

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use kvdb_core::for_recipes::Generator;
use kvdb_core::prelude::*;
use kvdb_recipes::{Priority, Queue, RunningJob};
use kvdb_sim::Profile;
use kvdb_sim::inject::Call;
use tokio::time::{Instant, sleep};

use crate::fleet::SECOND;
use crate::job_costs::{fill, large_backlog};
use crate::job_faults::at_every_step;
use crate::meter::Meter;
use crate::services::{MINUTE, on_every_profile, on_profiles, skewed_client};

/// Counts the handlers that are running in each group.
#[derive(Default)]
struct Running {
    counts: RefCell<HashMap<String, usize>>,
    most: Cell<usize>,
    done: RefCell<BTreeSet<String>>,
}

impl Running {
    async fn run(&self, job: &RunningJob, time: Duration) {
        let group = job.group().unwrap();
        let count = *self.counts.borrow_mut().entry(group.clone()).and_modify(|count| *count += 1).or_insert(1);
        self.most.set(self.most.get().max(count));
        let _leave = std::mem::DropGuard::new((), |()| *self.counts.borrow_mut().get_mut(&group).unwrap() -= 1);
        sleep(time).await;
        self.done.borrow_mut().insert(job.id.clone());
    }
}

async fn until_no_key(kv: &Handle, limit: Duration) -> Result<()> {
    let began = Instant::now();
    loop {
        let mut names = kv.list("mail").names().await?;
        // The tombstone of a cancelled job stays for a day if its worker has crashed.
        names.retain(|name| !name.contains("tries"));
        if names.is_empty() {
            return Ok(());
        }
        assert!(began.elapsed() < limit, "these keys are left: {names:?}");
        sleep(SECOND).await;
    }
}

#[test]
fn a_fault_at_any_request_neither_overfills_nor_strands_a_group() {
    at_every_step(async |faulty, worker, kv| {
        let [first, second] = [&worker, &kv]
            .map(|kv| Queue::new(kv, "mail").concurrency(2).concurrency_per_group(1).backoff(SECOND, SECOND));
        for value in ["finishes", "fails once", "finishes"] {
            second.group("acme").put(value).await?;
        }
        let running = Running::default();
        let work = async |job: RunningJob| {
            running.run(&job, SECOND / 2).await;
            if job.value == "fails once" && job.attempt == 1 { Err("no mailbox") } else { Ok(()) }
        };
        let first = first.run_until(sleep(2 * SECOND), work).then(async |_| pending().await);
        let second = sleep(SECOND / 4).then(|()| second.run_until(pending::<()>(), work));
        tokio::select! {
            drained = until_no_key(&kv, 2 * MINUTE) => drained?,
            ended = second => panic!("{ended:?}"),
            never = first => never,
        }
        assert_eq!((running.most.get(), running.done.take().len()), (1, 3), "{faulty:?}");
        Ok(())
    });
}

#[test]
fn workers_that_crash_and_lose_replies_keep_every_limit() {
    let seeds = std::env::var("KVDB_TEST_GROUP_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(1);
    for seed in 0..seeds {
        on_every_profile(async |sim, [kv, _]| {
            let random = &Generator::from_seed(seed);
            let producer = Queue::new(&kv, "mail");
            let running = Running::default();
            let work = async |job: RunningJob| {
                running.run(&job, Duration::from_millis(random.within(0..1500))).await;
                match random.within(0..8) {
                    0 => Err(Error::invalid("no mailbox")),
                    1 => job.snooze(SECOND).await,
                    _ => Ok(()),
                }
            };
            let faults_end = Instant::now() + 40 * SECOND;
            let replica = async |number: u32| {
                for life in 0.. {
                    let name = format!("worker-{number}-{life}");
                    let kv = skewed_client(sim, &name, number * 700 * Duration::from_millis(1));
                    let queue = Queue::new(&kv, "mail").concurrency(4).concurrency_per_group(1 + number % 2);
                    let faults = async {
                        while Instant::now() < faults_end {
                            sleep(Duration::from_millis(random.within(0..4000))).await;
                            match random.within(0..5) {
                                0 => return sim.crash(&name),
                                1 => sim.delay(&name, Duration::from_millis(random.within(0..50))),
                                _ => sim.lose_next_reply(&name),
                            }
                        }
                        pending().await
                    };
                    let queue = queue.backoff(SECOND, SECOND);
                    tokio::select! {
                        () = faults => {}
                        ended = queue.run_until(pending::<()>(), work) => panic!("{ended:?}"),
                    }
                }
                Ok::<_, Error>(())
            };
            let produce = async {
                let mut ids = Vec::new();
                for number in 0..80 {
                    let priority =
                        [Priority::Normal, Priority::Normal, Priority::High, Priority::Low][random.within(0..4)];
                    ids.push(producer.group(["a", "b", "c"][number % 3]).priority(priority).put("job").await?);
                    if number % 8 == 7 {
                        let id = ids.swap_remove(random.within(0..ids.len()));
                        producer.cancel_running(&id).await?;
                        sleep(3 * SECOND).await;
                    }
                }
                until_no_key(&kv, 5 * MINUTE).await?;
                assert!(ids.iter().all(|id| running.done.borrow().contains(id)), "seed {seed}: a job has not run");
                assert_eq!(running.most.get(), 2, "seed {seed}");
                Ok(())
            };
            tokio::select! {
                produced = produce => produced,
                ended = try_join_all((0..3).map(replica)) => ended.map(drop),
            }
        });
    }
}

#[test]
fn a_job_that_joins_a_line_while_it_closes_is_not_stranded() {
    for step in 0..40 {
        on_profiles(&[Profile::Etcd, Profile::Consul], async |sim, [slow, fast]| {
            let [slow, fast] = [&slow, &fast].map(|kv| Queue::new(kv, "mail").concurrency_per_group(1));
            let blocks = || tokio::time::timeout(SECOND / 100, fast.next()).map(|job| assert!(job.is_err()));
            fast.group("acme").put("running").await?;
            let running = fast.next().await?;
            let cancelled = fast.group("acme").put("cancelled").await?;
            blocks().await;
            sim.delay("a", SECOND / 10);
            let join = async {
                sleep(step * SECOND / 25).await;
                fast.group("acme").put("joins").await?;
                blocks().await;
                Ok(())
            };
            tokio::try_join!(slow.cancel(&cancelled), join)?;
            running.finish().await?;
            assert_eq!(tokio::time::timeout(SECOND, fast.next()).await.unwrap()?.value, "joins");
            Ok(())
        });
    }
}

#[test]
fn a_full_group_causes_no_request_and_delays_no_other() {
    on_every_profile(async |sim, [kv, _]| {
        let producer = Queue::new(&kv, "mail");
        fill(&kv, producer.group("acme"), large_backlog()).await?;
        let meter = Arc::new(Meter::default());
        let workers =
            ["c", "d"].map(|name| Queue::new(&meter.open(sim, name), "mail").concurrency(2).concurrency_per_group(3));
        let ran = Cell::new(0);
        let work = async |job: RunningJob| {
            ran.update(|ran| ran + 1);
            if job.value == "backlog" { pending().await } else { Ok::<_, Error>(()) }
        };
        let observe = async {
            producer.group("globex").put("other").await?;
            sleep(SECOND).await;
            assert_eq!(ran.get(), 4);
            sleep(MINUTE).await;
            meter.read();
            sleep(10 * MINUTE).await;
            // Running jobs check for a cancellation, and leases for strays.
            let calls = Vec::from_iter(meter.read().calls.into_iter().map(|call| format!("{call:?}")));
            let searches = Vec::from_iter(calls.iter().filter(|call| call.contains("mail/job")));
            assert!(searches.is_empty(), "{searches:?}");
            assert_eq!(producer.stats().await?.blocked, large_backlog() as u64 - 3);
            Ok(())
        };
        tokio::select! {
            observed = observe => observed,
            ended = try_join_all(workers.iter().map(|queue| queue.run_until(pending::<()>(), work))) => ended.map(drop),
        }
    });
}

#[test]
fn groups_take_turns_even_if_one_could_keep_every_worker_busy() {
    on_profiles(&[Profile::Etcd, Profile::Consul], async |_, [kv, _]| {
        let queue = Queue::new(&kv, "mail").concurrency(2).concurrency_per_group(2);
        fill(&kv, queue.group("acme"), 5000).await?;
        let other = queue.group("globex").put("other").await?;
        let order = RefCell::new(Vec::new());
        let work = async |job: RunningJob| {
            order.borrow_mut().push(job.id);
            sleep(2 * SECOND).await;
            Ok::<_, Error>(())
        };
        queue.run_until(sleep(MINUTE), work).await?;
        let mut order = order.take();
        assert!(order[..8].contains(&other), "{order:?}");
        order.retain(|id| *id != other);
        assert!(order.is_sorted(), "{order:?}");
        Ok(())
    });
}

#[test]
fn a_job_costs_the_same_writes_in_few_groups_and_in_many() {
    for profile in [Profile::Etcd, Profile::Consul] {
        for groups in [10, large_backlog() / 2] {
            on_profiles(&[profile], async |sim, [kv, _]| {
                let jobs = large_backlog();
                let producer = Queue::new(&kv, "mail");
                for number in 0..jobs {
                    producer.group(&(number * groups / jobs).to_string()).put("job").await?;
                }
                let meter = Arc::new(Meter::default());
                let queue = Queue::new(&meter.open(sim, "metered"), "mail").concurrency(16).concurrency_per_group(1);
                let left = Cell::new(jobs);
                let drained = tokio::sync::Notify::new();
                let work = async |_| {
                    sleep(SECOND / 100).await;
                    left.update(|left| left - 1);
                    (left.get() == 0).then(|| drained.notify_one());
                    Ok::<_, Error>(())
                };
                queue.run_until(drained.notified(), work).await?;
                let reading = meter.read();
                let writes = reading.calls.iter().filter(|call| matches!(call, Call::Commit(_) | Call::NativeTxn(_)));
                let written: usize = writes
                    .map(|call| format!("{call:?}"))
                    .map(|call| call.matches("Put {").count() + call.matches("Delete {").count())
                    .sum();
                let [written, requests, listed] =
                    [written, reading.requests(), reading.keys].map(|sum| sum as f64 / jobs as f64);
                println!(
                    "{profile:?}, {groups} groups: {written:.1} keys written, {requests:.1} requests and {listed:.0} listed keys a job"
                );
                assert!(written < 13.0 && listed < 300.0, "{written}, {listed}");
                assert_eq!(kv.count("mail").await?, 0);
                Ok(())
            });
        }
    }
}
