//! Tests what keys, records, pauses and priorities cost, and that priorities hold beside a backlog (contract 13.42 to 13.46).
//! `KVDB_TEST_BACKLOG` overrides the size of the large backlog.

#![allow(clippy::print_stdout, reason = "`--nocapture` shows the counts")]

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvdb_core::prelude::*;
use kvdb_recipes::{NewJob, Priority, Queue, RunningJob};
use kvdb_sim::Profile;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::fleet::SECOND;
use crate::meter::Meter;
use crate::services::{MINUTE, on_every_profile, on_profiles};

pub(crate) fn large_backlog() -> usize {
    std::env::var("KVDB_TEST_BACKLOG").ok().and_then(|size| size.parse().ok()).unwrap_or(2000)
}

pub(crate) async fn fill(kv: &Handle, job: NewJob<'_>, count: usize) -> Result<()> {
    for _ in 0..count / 25 {
        (0..25).fold(kv.txn(), |all, _| all.then(job.put_op("backlog"))).await?.or_err()?;
    }
    Ok(())
}

#[test]
fn no_option_makes_a_job_dearer_as_the_backlog_grows() {
    const JOBS: usize = 100;
    for profile in [Profile::Etcd, Profile::Consul] {
        for option in ["plain", "key", "record", "priority"] {
            let costs = RefCell::new(Vec::new());
            for backlog in [200, large_backlog()] {
                on_profiles(&[profile], async |sim, [kv, _]| {
                    let meter = Arc::new(Meter::default());
                    let queue = Queue::new(&meter.open(sim, "metered"), "mail");
                    let job = match option {
                        "record" => queue.keep_finished(60 * MINUTE),
                        "priority" => queue.priority(Priority::High),
                        _ => queue.after(Duration::ZERO),
                    };
                    for number in 0..=JOBS {
                        let is_keyed = option == "key";
                        if is_keyed {
                            job.with_key(number.to_string()).put("job").await?
                        } else {
                            job.put("job").await?
                        };
                    }
                    let puts = meter.read().requests();
                    fill(&kv, queue.after(Duration::ZERO), backlog).await?;
                    queue.next().await?.finish().await?;
                    meter.read();
                    for _ in 0..JOBS {
                        let job = queue.next().await?;
                        assert_eq!(job.value, "job");
                        job.finish().await?;
                    }
                    let reading = meter.read();
                    let requests = (puts - 1 + reading.requests()) as f64 / JOBS as f64;
                    let keys = reading.keys / JOBS;
                    println!(
                        "{profile:?}, {option}, backlog {backlog}: {requests:.2} requests and {keys} listed keys a job"
                    );
                    assert!(keys <= 70, "{keys} keys");
                    costs.borrow_mut().push(requests);
                    Ok(())
                });
            }
            let costs = costs.take();
            assert!(costs[1] <= costs[0] * 1.1, "{profile:?}, {option}: {costs:?}");
        }
    }
}

#[test]
fn many_busy_workers_take_an_urgent_job_and_its_retry_within_a_second() {
    on_profiles(&[Profile::Etcd, Profile::Redis], async |_, [kv, other]| {
        let producer = Queue::new(&kv, "mail");
        fill(&kv, producer.priority(Priority::Low), 200).await?;
        fill(&kv, producer.after(Duration::ZERO), large_backlog()).await?;
        fill(&kv, producer.after(Duration::from_micros(1)), large_backlog() / 2).await?;
        let started = Notify::new();
        let work = async |job: RunningJob| {
            assert!(!job.id.starts_with("low-"));
            if job.value == "backlog" {
                sleep(SECOND / 4).await;
                return Ok(());
            }
            started.notify_one();
            if job.attempt == 1 { Err("no mailbox") } else { Ok(()) }
        };
        let produce = async {
            for _ in 0..3 {
                sleep(SECOND).await;
                producer.priority(Priority::High).put("urgent").await.unwrap();
                for pause in [Duration::ZERO, SECOND / 5] {
                    let began = Instant::now();
                    started.notified().await;
                    assert!(began.elapsed() < pause + SECOND + SECOND / 4, "{:?}", began.elapsed());
                }
            }
        };
        let workers = [(); 8].map(|()| Queue::new(&other, "mail").concurrency(4).backoff(SECOND / 10, SECOND / 10));
        tokio::select! {
            () = produce => Ok(()),
            ended = try_join_all(workers.iter().map(|queue| queue.run_until(pending::<()>(), work))) => panic!("{ended:?}"),
        }
    });
}

#[test]
fn paused_workers_send_nothing_and_all_start_within_a_second() {
    on_every_profile(async |sim, [kv, _]| {
        let operator = Queue::new(&kv, "mail");
        let meter = Arc::new(Meter::default());
        let worker = meter.open(sim, "workers");
        operator.pause().await?;
        fill(&kv, operator.after(Duration::ZERO), 50).await?;
        operator.after(2 * MINUTE).put("due during the pause").await?;
        let running = Cell::new(0);
        let work = async |_: RunningJob| {
            running.set(running.get() + 1);
            pending::<Result<()>>().await
        };
        let operate = async {
            sleep(MINUTE).await;
            meter.read();
            sleep(10 * MINUTE).await;
            // Without LEASE_INFO, the handle's check for stray keys is a read.
            let calls = meter.read().calls;
            assert!(!format!("{calls:?}").contains("mail/"), "{calls:?}");
            assert_eq!(running.get(), 0);
            operator.resume().await?;
            sleep(SECOND).await;
            assert_eq!(running.get(), 8);
            Ok(())
        };
        let workers = [(); 4].map(|()| Queue::new(&worker, "mail").concurrency(2));
        tokio::select! {
            operated = operate => operated,
            ended = try_join_all(workers.iter().map(|queue| queue.run_until(pending::<()>(), work))) => panic!("{ended:?}"),
        }
    });
}

#[test]
fn an_idle_worker_does_not_watch_the_records_if_its_watch_would_read_them() {
    on_profiles(&[Profile::Consul, Profile::ZooKeeper], async |sim, [kv, _]| {
        let producer = Queue::new(&kv, "mail");
        producer.cancel(&producer.keep_finished(60 * MINUTE).put("job").await?).await?;
        let meter = Arc::new(Meter::default());
        let worker = Queue::new(&meter.open(sim, "worker"), "mail");
        let produce = async {
            sleep(MINUTE).await;
            producer.put("job").await
        };
        let (job, id) = tokio::try_join!(worker.next(), produce)?;
        assert_eq!(job.id, id);
        let calls = meter.read().calls;
        let watches = calls
            .iter()
            .map(|call| format!("{call:?}"))
            .filter(|call| call.starts_with("Watch") && !call.contains("turn"));
        let last = Vec::from_iter(watches.rev().take(2)).concat();
        assert!(last.contains("mail/jobs") && last.contains("mail/claims/"), "{last}");
        Ok(())
    });
}

#[test]
fn one_urgent_job_leaves_no_slot_empty() {
    on_profiles(&[Profile::Etcd], async |sim, [kv, _]| {
        let producer = Queue::new(&kv, "mail");
        fill(&kv, producer.after(Duration::ZERO), 25).await?;
        producer.priority(Priority::High).put("urgent").await?;
        let meter = Arc::new(Meter::default());
        let worker = Queue::new(&meter.open(sim, "worker"), "mail").concurrency(8).drain(Duration::ZERO);
        let first_batches = async {
            sleep(SECOND / 2).await;
            assert_eq!(meter.read().puts_of("mail/claims/"), 1);
        };
        worker.run_until(first_batches, |_| pending::<Result<()>>()).await
    });
}
