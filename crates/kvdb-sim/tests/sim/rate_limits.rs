//! Tests that a rate limit holds and is reached, through faults and wrong clocks (contract 13.48).

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use kvdb_core::prelude::*;
use kvdb_recipes::{Permit, Queue, RateLimit, RunningJob};
use kvdb_sim::Profile;
use tokio::time::{Instant, sleep, timeout};

use crate::fleet::SECOND;
use crate::job_costs::fill;
use crate::meter::Meter;
use crate::services::{MINUTE, on_every_profile, on_profiles, skewed_client};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns the most of these rising times that share a second.
fn busiest_second(times: &[Instant]) -> usize {
    times
        .iter()
        .enumerate()
        .map(|(index, time)| times[index..].partition_point(|it| *it < *time + SECOND))
        .max()
        .unwrap()
}

/// Lets four tasks of each handle take permits for `time`. Returns when they got them, and how many each handle got.
async fn saturate(handles: &[Handle], time: Duration) -> (Vec<Instant>, Vec<usize>) {
    let times = RefCell::new(Vec::new());
    let counts = RefCell::new(vec![0; handles.len()]);
    let task = async |index: usize| {
        loop {
            match RateLimit::new(&handles[index], "api", 100, SECOND).acquire().await {
                Ok(()) => {
                    times.borrow_mut().push(Instant::now());
                    counts.borrow_mut()[index] += 1;
                }
                Err(error) if error == ErrorKind::Closed => return,
                Err(error) => assert!(error != ErrorKind::Contention && error.retry() != Retry::Ambiguous, "{error}"),
            }
        }
    };
    let _ = timeout(time, join_all((0..4 * handles.len()).map(|number| task(number / 4)))).await;
    (times.take(), counts.take())
}

#[test]
fn replicas_reach_the_rate_share_it_and_never_exceed_it() {
    for delay in [Duration::ZERO, 15 * MILLISECOND] {
        on_every_profile(async |sim, _| {
            let names = Vec::from_iter((0..8).map(|number| format!("replica-{number}")));
            let handles = Vec::from_iter(names.iter().map(|name| skewed_client(sim, name, Duration::ZERO)));
            names.iter().for_each(|name| sim.delay(name, delay));
            let faults = async {
                for name in &names[..4] {
                    sleep(SECOND).await;
                    sim.lose_next_reply(name);
                }
                sim.crash(&names[7]);
            };
            let ((times, counts), ()) = tokio::join!(saturate(&handles, 10 * SECOND), faults);
            assert!(busiest_second(&times) <= 100, "{}", busiest_second(&times));
            assert!(times.len() >= if delay.is_zero() { 940 } else { 400 }, "{delay:?}: {}", times.len());
            assert!(!delay.is_zero() || counts[..7].iter().all(|count| *count > 100), "{counts:?}");
            Ok(())
        });
    }
}

#[test]
fn a_wrong_clock_neither_blocks_nor_multiplies_the_rate() {
    for lead in [50 * MILLISECOND, 3 * SECOND, 60 * MINUTE] {
        on_profiles(&[Profile::Etcd], async |sim, [a, b]| {
            let handles = [a, skewed_client(sim, "ahead", lead), b];
            let (times, counts) = saturate(&handles, 10 * SECOND).await;
            assert!(
                busiest_second(&times) <= 115 && busiest_second(&times[200..]) <= 100,
                "{lead:?}: {}",
                busiest_second(&times)
            );
            assert!(times.len() >= 900 && counts.iter().all(|count| *count > 250), "{lead:?}: {counts:?}");

            // Once that clock is gone, a caller is refused at most once.
            saturate(&handles[1..2], SECOND).await;
            for round in 0..3 {
                sleep(20 * SECOND).await;
                let permit = RateLimit::new(&handles[0], "api", 100, SECOND).try_acquire().await?;
                assert!(permit == Permit::Granted || round == 0, "{lead:?}: {permit:?}");
            }
            Ok(())
        });
    }
}

#[test]
fn a_permit_that_is_used_late_is_discarded() {
    on_profiles(&[Profile::Etcd], async |_, [kv, _]| {
        let limit = RateLimit::new(&kv, "api", 2, SECOND);
        let mut calls = Vec::from_iter((0..4).map(|_| Box::pin(limit.acquire())));
        calls.iter_mut().for_each(|call| assert!(futures_util::FutureExt::now_or_never(call).is_none()));
        sleep(10 * SECOND).await;
        let times = RefCell::new(Vec::new());
        try_join_all(calls.into_iter().map(async |call| call.await.map(|()| times.borrow_mut().push(Instant::now()))))
            .await?;
        assert_eq!(busiest_second(&times.take()), 2);
        Ok(())
    });
}

#[test]
fn a_refusal_tells_when_to_return_and_seldom_costs_a_request() {
    on_every_profile(async |sim, _| {
        let meter = Arc::new(Meter::default());
        let kv = meter.open(sim, "metered");
        // The first write takes longer than a permit is valid.
        sim.delay("metered", 100 * MILLISECOND);
        let limit = RateLimit::new(&kv, "api", 1, 2 * SECOND);
        assert_eq!(limit.try_acquire().await?, Permit::Granted);
        meter.read();
        let mut wait = Duration::ZERO;
        for _ in 0..1000 {
            let Permit::RetryAfter(left) = limit.try_acquire().await? else { panic!("a second permit") };
            wait = left;
        }
        assert!(meter.read().requests() <= 1 && wait <= 3 * SECOND, "{wait:?}");
        sleep(wait).await;
        assert_eq!(limit.try_acquire().await?, Permit::Granted);
        Ok(())
    });
}

#[test]
fn callers_that_give_up_and_a_slower_rate_delay_nobody_for_long() {
    on_profiles(&[Profile::Etcd], async |_, [kv, _]| {
        RateLimit::new(&kv, "api", 1, 60 * MINUTE).acquire().await?;
        let limit = RateLimit::new(&kv, "api", 10, SECOND);
        timeout(11 * SECOND, limit.acquire()).await.unwrap()?;
        let impatient = async |number: u32| {
            sleep(number * 10 * MILLISECOND).await;
            timeout(SECOND / 2, limit.acquire()).await.is_ok()
        };
        let served = join_all((0..1000).map(impatient)).await.into_iter().filter(|is_served| *is_served).count();
        assert!((90..=105).contains(&served), "{served}");
        timeout(SECOND / 4, limit.acquire()).await.unwrap()
    });
}

#[test]
fn workers_start_jobs_at_the_rate_without_using_attempts() {
    for delay in [Duration::ZERO, 20 * MILLISECOND] {
        on_every_profile(async |sim, handles| {
            fill(&handles[0], Queue::new(&handles[0], "mail").after(Duration::ZERO), 250).await?;
            ["a", "b"].into_iter().for_each(|name| sim.delay(name, delay));
            let workers = handles.map(|kv| {
                Queue::new(&kv, "mail").concurrency(16).tries(1).rate_limit(&RateLimit::new(&kv, "api", 10, SECOND))
            });
            let times = RefCell::new(Vec::new());
            let attempts = Cell::new(0);
            let work = async |job: RunningJob| {
                times.borrow_mut().push(Instant::now());
                attempts.set(attempts.get().max(job.attempt));
                Ok::<_, Error>(())
            };
            let all = try_join_all(workers.iter().map(|queue| queue.run_until(pending::<()>(), work)));
            assert!(timeout(20 * SECOND, all).await.is_err());
            let times = times.take();
            assert!(busiest_second(&times) <= 10 && attempts.get() == 1, "{}", busiest_second(&times));
            assert!(times.len() >= if delay.is_zero() { 190 } else { 120 }, "{delay:?}: {}", times.len());
            Ok(())
        });
    }
}

#[test]
fn no_replica_starves_while_the_next_turn_is_far_ahead() {
    on_profiles(&[Profile::Etcd], async |sim, [a, b]| {
        let handles = [a, b, skewed_client(sim, "ahead", 5 * MILLISECOND)];
        sim.delay("a", 5 * MILLISECOND);
        let counts = [(); 3].map(|()| Cell::new(0));
        let take = async |(kv, count): (&Handle, &Cell<u32>)| {
            while RateLimit::new(kv, "api", 1, MINUTE).acquire().await.is_ok() {
                count.update(|count| count + 1);
            }
        };
        assert!(timeout(200 * MINUTE, join_all(handles.iter().zip(&counts).map(take))).await.is_err());
        assert!(counts.iter().all(|count| (15..120).contains(&count.get())), "{counts:?}");
        Ok(())
    });
}

#[test]
fn neither_a_smaller_burst_nor_one_slow_write_disturbs_the_limit() {
    on_profiles(&[Profile::Etcd], async |sim, [a, b]| {
        let bursty = RateLimit::new(&a, "api", 100, 60 * MINUTE).burst(100);
        try_join_all((0..100).map(|_| bursty.acquire())).await?;
        assert!(timeout(2 * MINUTE, RateLimit::new(&b, "api", 100, 60 * MINUTE).acquire()).await.is_err());

        let limit = RateLimit::new(&a, "fast", 100, SECOND).burst(10);
        sim.delay("a", 2 * SECOND);
        let recover = async {
            sleep(SECOND).await;
            sim.delay("a", Duration::ZERO);
        };
        tokio::join!(limit.acquire(), recover).0?;
        let began = Instant::now();
        for _ in 0..10 {
            limit.acquire().await?;
        }
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn a_raised_rate_applies_from_the_last_permit() {
    on_profiles(&[Profile::Etcd], async |_, [a, b]| {
        RateLimit::new(&a, "api", 1, 60 * MINUTE).acquire().await?;
        let began = Instant::now();
        RateLimit::new(&b, "api", 1, SECOND).acquire().await?;
        assert!((SECOND / 2..2 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn next_rejects_an_invalid_rate_although_no_job_is_waiting() {
    on_profiles(&[Profile::Etcd], async |_, [kv, _]| {
        let queue = Queue::new(&kv, "mail").rate_limit(&RateLimit::new(&kv, "api", 0, SECOND));
        assert_eq!(timeout(SECOND, queue.next()).await.unwrap().unwrap_err(), ErrorKind::InvalidArgument);
        Ok(())
    });
}
