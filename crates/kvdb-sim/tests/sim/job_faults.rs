//! Tests keys, records and cancellation with a fault at each request in turn (contract 13.42 to 13.44).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use kvdb_core::backend::Feed;
use kvdb_core::prelude::*;
use kvdb_recipes::{JobState, Queue, RunningJob};
use kvdb_sim::inject::{Call, Injected, Transport};
use kvdb_sim::{Profile, Sim};
use tokio::time::{Instant, sleep, timeout};

use crate::fleet::SECOND;
use crate::services::{MINUTE, on_every_profile, on_profiles, wall_clock};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    LostRequest,
    /// The error arrives a second late, so that other clients act in the meantime.
    LostReply,
    /// The request is applied, and it is the client's last.
    Crash,
}

/// Injects a fault into the request with the number `at`.
#[derive(Debug)]
pub(crate) struct Faulty {
    fault: Fault,
    at: AtomicUsize,
    sent: AtomicUsize,
}

impl Faulty {
    fn new(fault: Fault, at: usize) -> Arc<Self> {
        Arc::new(Self { fault, at: AtomicUsize::new(at), sent: AtomicUsize::new(0) })
    }

    fn open(self: &Arc<Self>, sim: &Sim) -> Handle {
        let backend = sim.backend_with("faulty", &Options::new().set("recovery_delay", "0s")).unwrap();
        let backend = Arc::new(Injected::new(backend, Arc::<Self>::clone(self)));
        let kv = Handle::open("faulty", backend, "", &Options::new()).unwrap();
        kvdb_core::internal::set_clock(&kv, wall_clock());
        kv
    }

    fn strike_in(&self, requests: usize) {
        self.at.store(self.sent.load(Ordering::Relaxed) + requests, Ordering::Relaxed);
    }

    fn has_struck(&self) -> bool {
        self.sent.load(Ordering::Relaxed) > self.at.load(Ordering::Relaxed)
    }
}

impl Transport for Faulty {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        if self.fault == Fault::Crash && self.has_struck() {
            return pending().boxed();
        }
        let is_upkeep = matches!(call, Call::KeepAlive(_) | Call::LeaseInfo(_));
        if is_upkeep || self.sent.fetch_add(1, Ordering::Relaxed) != self.at.load(Ordering::Relaxed) {
            return request.map(Ok).boxed();
        }
        let writes = matches!(call, Call::Commit(_) | Call::NativeTxn(_));
        let retry = if writes { Retry::Ambiguous } else { Retry::Safe };
        let error = Error::new(ErrorKind::Unavailable, "the connection broke").with_retry(retry);
        match self.fault {
            Fault::LostRequest => async { Err(error) }.boxed(),
            Fault::LostReply => request.then(|()| sleep(SECOND)).map(|()| Err(error)).boxed(),
            Fault::Crash => request.then(|()| pending()).boxed(),
        }
    }

    fn reads_together(&self) -> bool {
        true
    }
}

/// Runs a test with each fault at the first request, at the second, and so on, until the test sends no more.
pub(crate) fn at_every_step(test: impl AsyncFn(&Arc<Faulty>, Handle, Handle) -> Result<()>) {
    for profile in [Profile::Etcd, Profile::Consul] {
        for fault in [Fault::LostRequest, Fault::LostReply, Fault::Crash] {
            for step in 0.. {
                let faulty = Faulty::new(fault, step);
                on_profiles(&[profile], async |sim, [kv, _]| test(&faulty, faulty.open(sim), kv).await);
                if !faulty.has_struck() {
                    assert!(step > 0);
                    break;
                }
            }
        }
    }
}

#[test]
fn a_keyed_put_never_adds_a_second_job() {
    for period in [Duration::ZERO, 10 * MINUTE] {
        at_every_step(async |faulty, producer, kv| {
            let producer = Queue::new(&producer, "mail");
            let ran = RefCell::new(Vec::new());
            let work = async |job: RunningJob| {
                ran.borrow_mut().push(job.id);
                Ok::<_, Error>(())
            };
            let put = Cell::new(None);
            let produce = async {
                put.set(timeout(MINUTE, producer.with_key("7").keep_finished(period).put("job")).await.ok());
                sleep(5 * SECOND).await;
            };
            Queue::new(&kv, "mail").run_until(produce, work).await?;
            let ran = ran.take();
            match put.take().unwrap() {
                Ok(id) => assert_eq!(ran, [id], "{faulty:?}"),
                Err(error) => {
                    assert!(period.is_zero() || faulty.fault == Fault::Crash, "{faulty:?}: {error}");
                    assert!(error.retry() == Retry::Ambiguous && ran.len() <= 1, "{faulty:?}: {error} after {ran:?}");
                }
            }
            Ok(())
        });
    }
}

#[test]
fn a_job_is_never_lost_or_unknown_and_leaves_no_key() {
    at_every_step(async |faulty, worker, kv| {
        let queue = Queue::new(&kv, "mail").backoff(SECOND, SECOND);
        let kept = queue.keep_finished(MINUTE);
        let ids =
            [kept.with_key("7").put("result").await?, kept.put("plain finish").await?, kept.put("fails once").await?];
        let work = async |job: RunningJob| match job.text() {
            Some("result") => job.finish_with_value(&job.attempt).await,
            Some("fails once") if job.attempt == 1 => Err(Error::invalid("no mailbox")),
            _ => Ok(()),
        };
        let observe = async {
            let began = Instant::now();
            let mut ended = BTreeSet::new();
            while ended.len() < ids.len() {
                for id in &ids {
                    let job = queue.job(id).await?.unwrap_or_else(|| panic!("{faulty:?}: {id} is unknown"));
                    assert!(job.state == JobState::Finished || !ended.contains(id), "{faulty:?}: {job:?}");
                    ended.extend((job.state == JobState::Finished).then_some(id));
                }
                assert_eq!(queue.with_key("7").put("duplicate").await?, ids[0], "{faulty:?}");
                sleep((began.elapsed() / 2).min(5 * SECOND)).await;
            }
            let job = queue.wait(&ids[0]).await?.unwrap();
            assert_eq!(job.result_value()?, job.attempts, "{faulty:?}");
            sleep(MINUTE + 10 * SECOND).await;
            assert_eq!(kv.list("mail").names().await?, Vec::<String>::new(), "{faulty:?}");
            Ok(())
        };
        let first = Queue::new(&worker, "mail").concurrency(3).backoff(SECOND, SECOND);
        let second = sleep(10 * SECOND).then(|()| queue.run_until(pending::<()>(), work));
        let first = first.run_until(sleep(5 * SECOND), work).then(async |_| pending().await);
        tokio::select! {
            observed = observe => observed,
            ended = second => panic!("{ended:?}"),
            never = first => never,
        }
    });
}

#[test]
fn an_interrupted_cancellation_leaves_the_job_running_or_cancelled() {
    at_every_step(async |faulty, operator, kv| {
        let queue = Queue::new(&kv, "mail");
        let id = queue.with_key("7").keep_finished(10 * MINUTE).put("job").await?;
        let job = queue.next().await?;
        let cancelled = Queue::new(&operator, "mail").cancel_running(&id).await;
        let is_finished = job.finish().await.is_ok();
        let expected = if is_finished { JobState::Finished } else { JobState::Cancelled };
        assert_eq!(queue.job(&id).await?.unwrap().state, expected, "{faulty:?}");
        assert!(cancelled.is_err() || cancelled.is_ok_and(|done| done != is_finished), "{faulty:?}");
        Ok(())
    });
}

#[test]
fn a_cancelled_job_never_finishes_even_after_a_lost_reply() {
    // A worker that doesn't await `lost` may not look until the tombstone has expired.
    for idle in [Duration::ZERO, Duration::from_hours(25)] {
        for fault in [Fault::LostRequest, Fault::LostReply] {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
            runtime.block_on(async {
                let sim = Sim::like(Profile::Etcd);
                let faulty = Faulty::new(fault, usize::MAX);
                let kv = faulty.open(&sim);
                let queue = Queue::new(&kv, "mail").ttl(60 * MINUTE);
                let id = queue.put("job").await.unwrap();
                let job = queue.next().await.unwrap();
                assert!(queue.cancel_running(&id).await.unwrap());
                sleep(idle + 10 * SECOND).await;
                assert_eq!(kv.count("mail").await.unwrap(), if idle.is_zero() { 2 } else { 0 });
                faulty.strike_in(0);
                assert_eq!(job.finish().await.unwrap_err(), ErrorKind::LockLost);
                assert!(faulty.has_struck());
            });
        }
    }
}

#[test]
fn a_cancelled_handler_is_dropped_within_three_seconds_and_spares_its_neighbour() {
    on_every_profile(async |_, [kv, other]| {
        let queue = Queue::new(&kv, "mail").concurrency(2).on_failure(|_, error| panic!("{error}"));
        let operator = Queue::new(&other, "mail");
        let dropped = RefCell::new(Vec::new());
        let work = async |job: RunningJob| {
            let _guard = std::mem::DropGuard::new(job.id.clone(), |id| dropped.borrow_mut().push(id));
            if job.value == "writes" {
                loop {
                    kv.put("progress", "").fenced_by(&job).await?;
                    sleep(SECOND / 10).await;
                }
            }
            pending::<Result<()>>().await
        };
        let operate = async {
            let neighbour = operator.put("hangs").await?;
            for (step, value) in (1..8).zip(["hangs", "writes"].into_iter().cycle()) {
                let id = operator.put(value).await?;
                sleep(step * SECOND / 3).await;
                assert!(operator.cancel_running(&id).await?);
                let cancelled = Instant::now();
                while dropped.borrow().is_empty() {
                    sleep(SECOND / 20).await;
                }
                assert!(cancelled.elapsed() < 3 * SECOND + SECOND / 10, "{:?}", cancelled.elapsed());
                assert_eq!(dropped.take(), [id]);
            }
            sleep(2 * MINUTE).await;
            assert_eq!((operator.job(&neighbour).await?.unwrap().attempts, dropped.take().len()), (Some(1), 0));
            assert_eq!(other.count("mail").await?, 3);
            Ok(())
        };
        tokio::select! {
            operated = operate => operated,
            ended = queue.run_until(pending::<()>(), work) => panic!("{ended:?}"),
        }
    });
}

#[test]
fn jobs_that_an_import_brings_back_run_and_survive_the_sweep() {
    on_profiles(&[Profile::Redis], async |sim, [kv, _]| {
        let queue = Queue::new(&kv, "mail").concurrency(2).ttl(60 * MINUTE);
        let id = queue.with_key("7").put("cancelled").await?;
        let _abandoned = queue.next().await?;
        queue.cancel_running(&id).await?;
        queue.with_key("7").put("same key").await?;
        kv.put(&format!("mail/jobs/{id}"), "cancelled").await?;
        let ran = Cell::new(0);
        let work = async |job: RunningJob| {
            ran.set(ran.get() + 1);
            if job.id == id { job.snooze(Duration::from_hours(48)).await } else { Ok(()) }
        };
        queue.run_until(sleep(SECOND), work).await?;
        assert_eq!(ran.get(), 2);

        // This worker's clock is a day ahead, so it sweeps what the cancellation has left.
        let clock = wall_clock();
        let later = Handle::open("later", sim.backend("later"), "", &Options::new())?;
        kvdb_core::internal::set_clock(&later, move || clock() + Duration::from_hours(25));
        Queue::new(&later, "mail").run_until(sleep(SECOND), work).await?;
        assert_eq!((kv.count("mail/expiry").await?, queue.job(&id).await?.unwrap().state), (0, JobState::Scheduled));
        Ok(())
    });
}

#[test]
fn a_cancellation_is_noticed_although_lost_is_dropped_during_each_read() {
    on_profiles(&[Profile::Etcd], async |sim, [kv, other]| {
        let queue = Queue::new(&kv, "mail");
        let id = queue.put("job").await?;
        let job = queue.next().await?;
        let mut neglected = Box::pin(job.lost());
        assert!((&mut neglected).now_or_never().is_none());
        sim.delay("a", SECOND / 5);
        Queue::new(&other, "mail").cancel_running(&id).await?;
        let began = Instant::now();
        while timeout(SECOND / 20, job.lost()).await.is_err() {
            assert!(began.elapsed() < 4 * SECOND);
        }
        assert!(job.is_cancelled());
        Ok(())
    });
}

/// Hides the changes of the pause from the first watch on a queue, as a store does that merges them.
#[derive(Debug, Default)]
struct MergesPause(AtomicUsize);

impl Transport for MergesPause {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        self.0.fetch_add(
            usize::from(matches!(&call, Call::Watch(_)) && format!("{call:?}").contains("Key(mail/)")),
            Ordering::Relaxed,
        );
        request.map(Ok).boxed()
    }

    fn feed(&self, mut feed: Feed) -> Feed {
        if self.0.load(Ordering::Relaxed) == 1 {
            feed.changes =
                feed.changes.filter(|changes| ready(!format!("{changes:?}").contains("jobs-paused"))).boxed();
        }
        feed
    }
}

#[test]
fn a_pause_that_the_watch_has_missed_strands_no_job() {
    on_profiles(&[Profile::Consul], async |sim, [kv, _]| {
        let backend = Injected::new(sim.backend("worker"), Arc::new(MergesPause::default()));
        let worker = Queue::new(&Handle::open("worker", Arc::new(backend), "", &Options::new())?, "mail");
        let operator = Queue::new(&kv, "mail");
        let operate = async {
            sleep(SECOND).await;
            operator.pause().await?;
            sleep(SECOND).await;
            let id = operator.put("job").await?;
            sleep(SECOND).await;
            operator.resume().await.map(|()| id)
        };
        let (job, id) = timeout(4 * SECOND, async { tokio::try_join!(worker.next(), operate) }).await.unwrap()?;
        assert_eq!(job.id, id);
        Ok(())
    });
}
