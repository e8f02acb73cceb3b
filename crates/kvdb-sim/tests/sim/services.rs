//! Tests that services built on `run_until` survive a failing dependency, a deploy and an outage (contract 13.28 to
//! 13.34).

use std::cell::{Cell, RefCell};
use std::future::{pending, ready};
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join_all;
use kvdb_core::prelude::*;
use kvdb_recipes::{Election, Once, OnceTurn, Queue, RunningJob, Shard, Shards, Term};
use kvdb_sim::{Profile, Sim};
use tokio::time::{Instant, sleep, timeout};

use crate::fleet::SECOND;

pub(crate) const MINUTE: Duration = Duration::from_secs(60);

/// The Unix second at which a simulation starts.
pub(crate) const START: u64 = 1_893_456_000;

thread_local! {
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns the clock that the clients of [`on_every_profile`] have, for a handle that a test opens by itself. In other tests, it starts now.
pub(crate) fn wall_clock() -> impl Fn() -> SystemTime {
    let began = BEGAN.get().unwrap_or_else(Instant::now);
    move || UNIX_EPOCH + Duration::from_secs(START) + began.elapsed()
}

/// Opens a handle whose wall clock is ahead of the others by `lead`.
pub(crate) fn skewed_client(sim: &Sim, name: &str, lead: Duration) -> Handle {
    let backend = sim.backend_with(name, &Options::new().set("recovery_delay", "0s")).unwrap();
    let kv = Handle::open("skewed", backend, "", &Options::new()).unwrap();
    let clock = wall_clock();
    kvdb_core::internal::set_clock(&kv, move || clock() + lead);
    kv
}

pub(crate) fn on_every_profile(test: impl AsyncFn(&Sim, [Handle; 2]) -> Result<()>) {
    on_profiles(Profile::ALL, test);
}

pub(crate) fn on_profiles(profiles: &[Profile], test: impl AsyncFn(&Sim, [Handle; 2]) -> Result<()>) {
    for profile in profiles {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let sim = Sim::like(*profile);
            BEGAN.set(Some(Instant::now()));
            let options = Options::new().set("recovery_delay", "0s");
            let clients = ["a", "b"].map(|name| sim.client_with(name, "", &options).unwrap());
            timeout(600 * MINUTE, test(&sim, clients)).await.unwrap().unwrap();
        });
    }
}

fn dependency(is_up: bool) -> Result<(), &'static str> {
    if is_up { Ok(()) } else { Err("the dependency is down") }
}

#[test]
fn a_periodic_job_outlasts_its_dependency_and_runs_once_in_each_period() {
    on_every_profile(async |_, clients| {
        let began = Instant::now();
        let sent = RefCell::new(Vec::new());
        let report = |turn: OnceTurn| {
            ready(dependency(began.elapsed() > 9 * SECOND).map(|()| sent.borrow_mut().push(turn.number() - START)))
        };
        let jobs = clients.map(|kv| Once::new(&kv, "report").every(MINUTE));
        try_join_all(jobs.iter().map(|job| job.run_until(sleep(150 * SECOND), report))).await?;
        assert_eq!(sent.take(), [0, 60, 120]);

        let longer = jobs[0].clone().every(10 * MINUTE).offset(30 * SECOND);
        longer.run_until(sleep(20 * MINUTE), report).await?;
        assert_eq!(sent.take(), [630, 1230]);
        Ok(())
    });
}

#[test]
fn periodic_work_may_outlast_its_period_and_missed_periods_are_skipped() {
    on_every_profile(async |_, clients| {
        let sent = RefCell::new(Vec::new());
        let report = async |turn: OnceTurn| {
            sleep(if turn.last().is_none() { 130 * SECOND } else { SECOND }).await;
            sent.borrow_mut().push(turn.number() - START);
            dependency(true)
        };
        let jobs = clients.map(|kv| Once::new(&kv, "report").every(MINUTE));
        try_join_all(jobs.iter().map(|job| job.run_until(sleep(200 * SECOND), &report))).await?;
        assert_eq!(sent.take(), [0, 120, 180]);
        Ok(())
    });
}

#[test]
fn a_job_outlives_a_failure_of_an_hour() {
    on_every_profile(async |_, [kv, _]| {
        let began = Instant::now();
        let queue = Queue::new(&kv, "mail");
        queue.put("7").await?;
        let attempts = Cell::new(0);
        let send = |job: RunningJob| {
            attempts.set(job.attempt);
            ready(dependency(began.elapsed() > 60 * MINUTE))
        };
        queue.run_until(sleep(72 * MINUTE), send).await?;
        assert!(queue.is_empty().await? && queue.dead_jobs().await?.is_empty());
        assert!((10..=17).contains(&attempts.get()), "{attempts:?}");
        Ok(())
    });
}

#[test]
fn work_writes_its_results_or_dead_letters_its_job() {
    on_every_profile(async |_, [kv, _]| {
        let queue = Queue::new(&kv, "mail").concurrency(20).tries(1);
        for value in ["invalid", "0"].into_iter().chain(["1"; 28]) {
            queue.put(value).await?;
        }
        let send = async |job: RunningJob| {
            sleep(8 * SECOND).await;
            match job.json::<u32>() {
                Ok(0) => Err(Error::invalid("zero")),
                Ok(_) => job.finish_with([txn::put(format!("sent/{}", job.id), "")]).await,
                Err(_) => job.dead_letter("not a number").await,
            }
        };
        queue.run_until(sleep(5 * SECOND), send).await?;
        assert_eq!(kv.count("sent").await?, 18);
        queue.run_until(sleep(MINUTE), send).await?;
        let reasons: Vec<_> = queue.dead_jobs().await?.into_iter().filter_map(|job| job.reason).collect();
        assert_eq!(reasons, ["not a number", "invalid argument: zero"]);
        assert_eq!(kv.count("sent").await?, 28);
        Ok(())
    });
}

#[test]
fn a_stop_at_any_moment_gives_the_job_back_without_a_counted_attempt() {
    on_every_profile(async |sim, [_, other]| {
        let queue = Queue::new(&other, "mail");
        queue.put("7").await?;
        for millis in (0..60).step_by(2) {
            let worker = Queue::new(&sim.client("a")?, "mail").concurrency(2).tries(1).drain(SECOND);
            worker.run_until(sleep(Duration::from_millis(millis)), |_| pending::<Result<()>>()).await?;
            sim.crash("a");
            let job = timeout(SECOND, queue.next()).await.unwrap()?;
            assert_eq!(job.attempt, 1);
            job.give_back().await?;
        }
        Ok(())
    });
}

#[test]
fn a_leader_whose_work_ends_makes_way_and_leads_again() {
    on_every_profile(async |_, [a, b]| {
        let leaders = RefCell::new(Vec::new());
        let lead = async |term: Term| {
            let leader = Election::new(&a, "boss").leader().await.unwrap().unwrap();
            leaders.borrow_mut().push(leader.text().unwrap().to_owned());
            let terms = leaders.borrow().len();
            if terms > 2 {
                term.leaving().await;
            }
            dependency(terms != 1)
        };
        let first = Election::new(&a, "boss").address("a:80");
        let second = Election::new(&b, "boss").address("b:80");
        tokio::try_join!(first.run_until(sleep(MINUTE), &lead), second.run_until(sleep(MINUTE), &lead))?;
        let leaders = leaders.take();
        assert!(leaders.len() == 3 && leaders[0] != leaders[1], "{leaders:?}");
        Ok(())
    });
}

#[test]
fn a_deploy_repeats_no_batch_and_stalls_no_shard() {
    on_every_profile(async |_, [a, b]| {
        let batches = RefCell::new(Vec::new());
        let consume = async |shard: Shard| {
            let mut offset: u32 = b.get_value("offset").await?.unwrap_or(0);
            while !shard.is_leaving() {
                batches.borrow_mut().push(offset);
                sleep(3 * SECOND).await;
                offset += 1;
                b.put_value("offset", &offset).fenced_by(&shard).await?;
            }
            Ok::<_, Error>(())
        };
        let old = Shards::new(&a, "ingest", 1);
        let new = async {
            sleep(SECOND).await;
            Shards::new(&b, "ingest", 1).run_until(sleep(28 * SECOND), &consume).await
        };
        tokio::try_join!(old.run_until(sleep(10 * SECOND), &consume), new)?;
        assert_eq!(batches.take(), Vec::from_iter(0..10));
        Ok(())
    });
}

#[test]
fn in_an_outage_the_stop_and_the_close_take_less_than_30_s() {
    for fault in [|sim: &Sim| sim.cut("a"), Sim::outage] {
        on_every_profile(async |sim, [kv, _]| {
            let election = Election::new(&kv, "boss");
            let report = Once::new(&kv, "report").every(MINUTE);
            let queue = Queue::new(&kv, "mail").concurrency(2);
            let shards = Shards::new(&kv, "ingest", 4);
            queue.put("7").await?;
            let stop_at = Instant::now() + SECOND;
            let stop = async || {
                tokio::time::sleep_until(stop_at).await;
                fault(sim);
            };
            tokio::try_join!(
                election.run_until(stop(), |_| pending::<Result<()>>()),
                report.run_until(stop(), |_| pending::<Result<()>>()),
                queue.run_until(stop(), |_| pending::<Result<()>>()),
                shards.run_until(stop(), |_| pending::<Result<()>>()),
            )?;
            let _ = kv.close().await;
            assert!(stop_at.elapsed() < 26 * SECOND, "{:?}", stop_at.elapsed());
            Ok(())
        });
    }
}

#[test]
fn work_is_not_polled_after_a_freeze() {
    on_every_profile(async |_, [kv, _]| {
        let polls = Cell::new(0);
        let work = || {
            std::future::poll_fn(|_| {
                polls.set(polls.get() + 1);
                std::task::Poll::<Result<()>>::Pending
            })
        };
        let once = Once::new(&kv, "once-job");
        let election = Election::new(&kv, "boss");
        let queue = Queue::new(&kv, "mail");
        queue.put("7").await?;
        let mut all = pin!(async {
            tokio::join!(
                kv.lock("plain").run(|_| work()),
                once.run(1, |_| work()),
                election.run("", |_| work()),
                queue.run_until(pending::<()>(), |_| work()),
            )
        });
        assert!(timeout(SECOND, &mut all).await.is_err() && polls.take() >= 4);
        // The first poll moves the clock. No other task runs before the work could.
        let _ = futures_util::poll!(pin!(tokio::time::advance(MINUTE)));
        let _ = futures_util::poll!(&mut all);
        assert_eq!(polls.get(), 0);
        Ok(())
    });
}

#[tokio::test(start_paused = true)]
async fn once_tells_a_recovery_delay_from_a_runner() -> Result<()> {
    let sim = Sim::like(Profile::Redis);
    let kv = sim.client("a")?;
    let once = Once::new(&kv, "report").wait(Duration::ZERO);
    let refusal = async || once.run(1, |_| ready(Ok::<_, Error>(()))).await.unwrap_err();
    assert!(matches!(refusal().await.kind(), ErrorKind::Recovering { .. }));
    let _runner = kv.lock("report").await?;
    sim.outage();
    sim.recover();
    assert!(refusal().await.is_lock_busy());
    Ok(())
}

#[test]
fn a_live_value_has_the_given_default_whenever_its_key_is_absent() {
    on_every_profile(async |_, [kv, _]| {
        let mut workers = kv.live_value_with_default("workers", std::num::NonZeroU8::MAX).await?;
        assert_eq!(workers.borrow().get(), 255);
        kv.put("workers", "2").await?;
        workers.wait_for(|count| count.get() == 2).await.unwrap();
        kv.delete("workers").await?;
        workers.wait_for(|count| count.get() == 255).await.unwrap();
        Ok(())
    });
}

/// A `watch` channel would wake the shards and the workers in a random order.
#[test]
fn a_graceful_shutdown_is_deterministic() {
    for profile in Profile::ALL {
        let run = async || {
            let sim = Sim::with_seed(*profile, 1);
            let kv = sim.client("a").unwrap();
            let shards = Shards::new(&kv, "ingest", 8);
            let queue = Queue::new(&kv, "mail").concurrency(8);
            let consume = async |shard: Shard| {
                shard.leaving().await;
                kv.put("last", "1").fenced_by(&shard).await.map(drop)
            };
            let sending = queue.run_until(sleep(MINUTE), |_| pending::<Result<()>>());
            tokio::try_join!(shards.run_until(sleep(MINUTE), consume), sending).unwrap();
            sim.timeline()
        };
        let timelines = [(); 8].map(|()| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.unwrap().block_on(run())
        });
        assert!(timelines.iter().all(|timeline| *timeline == timelines[0]), "{profile:?}");
    }
}
