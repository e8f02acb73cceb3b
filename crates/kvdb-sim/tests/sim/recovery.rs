//! Tests the recovery delay with the Redis and PostgreSQL profiles (contract 8.18).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, LocalBoxFuture, join_all};
use futures_util::{FutureExt, StreamExt, stream};
use kvdb_copy::Mirror;
use kvdb_core::backend::{Feed, Recovery};
use kvdb_core::prelude::*;
use kvdb_core::{Cancellation, LockOptions, NativeOp, txn};
use kvdb_recipes::{
    Election, ElectionEvent, LockManager, Membership, OnConflict, PersistentLease, PersistentLeaseOptions, Queue,
    RwLock, Semaphore,
};
use kvdb_sim::inject::{Call, Injected, Transport};
use kvdb_sim::{Profile, Sim};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_secs(16);
/// The delay with the margin of the store.
const CLOSED: Duration = Duration::from_secs(17);
/// The age of a key from which PostgreSQL's holders trust their whole TTL.
const SETTLED: Duration = Duration::from_secs(30);
const LONG_TTL: Duration = Duration::from_secs(600);

/// Counts a client's calls. It can blind the client's watches, and hold the replies to its conditional writes back.
#[derive(Debug, Default)]
struct Probe {
    is_blind: bool,
    calls: AtomicUsize,
    holds_replies: watch::Sender<bool>,
}

impl Transport for Probe {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let mut holds_replies = self.holds_replies.subscribe();
        Box::pin(async move {
            request.await;
            let is_write = |op: &NativeOp| !matches!(op, NativeOp::List { .. });
            if matches!(call, Call::NativeTxn(txn) if !txn.compares.is_empty() && txn.then.iter().any(is_write)) {
                let _ = holds_replies.wait_for(|holds| !holds).await;
            }
            Ok(())
        })
    }

    fn feed(&self, feed: Feed) -> Feed {
        if self.is_blind { Feed { changes: stream::pending().boxed(), ..feed } } else { feed }
    }
}

fn probed(sim: &Sim, name: &str, probe: Probe) -> Result<(Handle, Arc<Probe>)> {
    let probe = Arc::new(probe);
    let backend = Arc::new(Injected::new(sim.backend(name), probe.clone()));
    Ok((Handle::open("redis", backend, "", &Options::new().timeout(60 * SECOND))?, probe))
}

/// Returns a store whose first delay is over.
async fn running() -> Result<Sim> {
    let sim = Sim::like(Profile::Redis);
    drop(sim.client("first")?);
    sleep(CLOSED).await;
    Ok(sim)
}

fn left(valid_until: Option<std::time::Instant>) -> Duration {
    Instant::from(valid_until.unwrap()) - Instant::now()
}

#[tokio::test(start_paused = true)]
async fn a_long_ttl_is_trusted_for_one_delay() -> Result<()> {
    let sim = running().await?;
    let kv = sim.client("a")?;
    let queue = Queue::new(&kv, "q").ttl(LONG_TTL);
    queue.put("job").await?;
    let job = queue.next().await?;
    let lock = kv.lock("l").ttl(LONG_TTL).await?;
    let lease = kv.lease(LONG_TTL).keep_alive().await?;
    for _ in 0..40 {
        for left in [lock.valid_until(), job.valid_until()].map(left) {
            assert!(DELAY / 2 < left && left <= DELAY, "{left:?}");
        }
        assert!(!lease.is_lost());
        sleep(SECOND).await;
    }
    sim.cut("a");
    sleep(DELAY).await;
    assert!(lease.is_lost() && !lock.is_held() && job.valid_until().is_none());
    timeout(SECOND, async { tokio::join!(lock.lost(), job.lost(), lease.lost()) }).await.unwrap();
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_lock_whose_key_is_lost_ends_and_an_older_one_on_its_lease_stays() -> Result<()> {
    for is_blind in [false, true] {
        let sim = running().await?;
        let (kv, _) = probed(&sim, "a", Probe { is_blind, ..Probe::default() })?;
        let older = kv.lock("older").ttl(LONG_TTL).await?;
        let newer = kv.lock("newer").ttl(LONG_TTL).await?;
        assert_eq!(older.lease, newer.lease);
        sleep(SECOND).await;
        let promised = Instant::from(newer.valid_until().unwrap());
        assert_eq!(sim.lose_writes(1), 1);
        let next = sim.client("b")?.lock("newer").await?;
        assert!(Instant::now() >= promised && next.fencing_token() > newer.fencing_token());
        assert_eq!(newer.valid_until(), None, "blind: {is_blind}");
        timeout(SECOND, newer.lost()).await.unwrap();
        sleep(2 * DELAY).await;
        assert!(older.is_held());
        kv.put("k", "v").fenced_by(&older).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_job_whose_claim_is_lost_ends_although_its_lease_survives() -> Result<()> {
    let sim = running().await?;
    let queue = Queue::new(&sim.client("a")?, "q").ttl(LONG_TTL);
    for job in ["survives", "done", "lost"] {
        queue.put(job).await?;
    }
    let survivor = queue.next().await?;
    // The next job gets the lease of this one.
    queue.next().await?.finish().await?;
    let job = queue.next().await?;
    sim.lose_writes(1);
    let again = Queue::new(&sim.client("b")?, "q").next().await?;
    assert!(again.id == job.id && again.fence().token() > job.fence().token());
    assert_eq!(job.valid_until(), None);
    timeout(SECOND, job.lost()).await.unwrap();
    assert!(survivor.valid_until().is_some());
    survivor.finish().await
}

/// A keep-alive of the new epoch comes between a write and its reply.
#[tokio::test(start_paused = true)]
async fn a_lock_or_a_claim_whose_reply_is_late_counts_if_its_write_survived() -> Result<()> {
    for lost in [0, 2] {
        let sim = running().await?;
        let (kv, probe) = probed(&sim, "a", Probe { is_blind: true, ..Probe::default() })?;
        let queue = Queue::new(&kv, "q");
        queue.put("job").await?;
        probe.holds_replies.send_replace(true);
        let fault = async {
            sleep(SECOND).await;
            assert_eq!(sim.lose_writes(lost), lost);
            sleep(DELAY / 2).await;
            probe.holds_replies.send_replace(false);
        };
        let job = timeout(DELAY, queue.next());
        let (lock, job, ()) = tokio::join!(kv.lock("l").into_future(), job, fault);
        let holds_lock = lock.is_ok_and(|lock| lock.is_held());
        let holds_job = job.is_ok_and(|job| job.unwrap().valid_until().is_some());
        assert_eq!([holds_lock, holds_job], [lost == 0; 2], "{lost} writes were lost");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_through_a_short_restart_and_nobody_else_gets_one_for_the_delay() -> Result<()> {
    let sim = running().await?;
    let kv = sim.client("a")?;
    let lock = kv.lock("held").await?;
    sim.outage();
    sleep(DELAY / 2).await;
    sim.recover();
    let began = Instant::now();
    let _free = sim.client("b")?.lock("free").await?;
    assert!(began.elapsed() >= CLOSED && lock.is_held());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_old_lease_lasts_until_the_delay_ends_and_a_new_one_expires_as_usual() -> Result<()> {
    let sim = running().await?;
    let kv = sim.client("a")?;
    kv.put("old", "v").ttl(2 * SECOND).await?;
    sim.lose_writes(0);
    kv.put("new", "v").ttl(2 * SECOND).await?;
    sleep(DELAY).await;
    assert_eq!(kv.list("").names().await?, ["old"]);
    sleep(SECOND + kv.limits().ttl_slack).await;
    assert_eq!(kv.count("").await?, 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lock_waits_through_the_delay_for_its_wait_and_not_its_timeout() -> Result<()> {
    let sim = Sim::like(Profile::Redis);
    let kv = sim.client_with("a", "", &Options::new().timeout(SECOND))?;
    let began = Instant::now();
    let refused = kv.try_lock("l").await.unwrap_err();
    assert_eq!(refused, ErrorKind::LockTimeout { holder: None });
    assert!(["lost writes", "17s", "recovery_delay"].iter().all(|part| refused.message().contains(part)), "{refused}");
    let refused = kv.lock("l").wait(5 * SECOND).await.unwrap_err();
    assert!(refused == ErrorKind::LockTimeout { holder: None } && refused.message().contains("12s"), "{refused}");
    let mirror = Mirror::new(&Sim::new().client("source")?, &kv).once().wait(SECOND);
    assert_eq!(mirror.run().await.unwrap_err(), ErrorKind::LockTimeout { holder: None });
    assert_eq!(began.elapsed().as_secs(), 6);
    let _lock = kv.lock("l").await?;
    assert_eq!(began.elapsed().as_secs(), CLOSED.as_secs());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_the_delay_can_be_dropped_cancelled_and_closed() -> Result<()> {
    let sim = Sim::like(Profile::Redis);
    let kv = sim.client("a")?;
    let closing = sim.client("b")?;
    let began = Instant::now();
    assert!(timeout(SECOND, kv.lock("l").into_future()).await.is_err());
    let (cancel, signal) = watch::channel(false);
    let mut options = LockOptions::default();
    options.cancellation = Cancellation::by(signal);
    let queue = Queue::new(&closing, "q");
    queue.put("job").await?;
    let give_up = async {
        sleep(SECOND).await;
        cancel.send_replace(true);
        closing.close().await
    };
    let (cancelled, closed, worker, _) =
        tokio::join!(kv.lock_opts("l", options), closing.lock("l").into_future(), queue.next(), give_up);
    assert_eq!(worker.unwrap_err(), ErrorKind::Closed);
    assert_eq!(cancelled.unwrap_err(), ErrorKind::LockTimeout { holder: None });
    assert_eq!(closed.unwrap_err(), ErrorKind::Closed);
    assert_eq!(began.elapsed().as_secs(), 2);
    let revision = kv.put("k", "before").await?.modified_index;
    sleep(2 * CLOSED).await;
    assert_eq!(kv.put("k", "after").await?.modified_index, revision.next(), "a call has entered the queue");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn each_recipe_waits_through_the_delay_with_few_calls() -> Result<()> {
    fn claim() -> PersistentLeaseOptions {
        PersistentLeaseOptions::default().on_conflict(OnConflict::Claim)
    }
    type Recipe = fn(&Handle) -> LocalBoxFuture<'_, Result<()>>;
    macro_rules! recipes {
        ($($name:literal => |$kv:ident| $body:expr,)*) => { [$(($name, (|$kv| async move { $body }.boxed_local()) as Recipe)),*] };
    }
    let recipes = recipes! {
        "run" => |kv| Election::new(kv, "run").run("", async |_| Ok(())).await,
        "campaign" => |kv| {
            let mut campaign = Election::new(kv, "campaign").campaign("").await?;
            assert_eq!(campaign.next().await.unwrap()?, ElectionEvent::Candidate);
            assert!(matches!(campaign.next().await.unwrap()?, ElectionEvent::Leader { .. }));
            Ok(())
        },
        "worker" => |kv| {
            let queue = Queue::new(kv, "q");
            queue.put("job").await?;
            queue.next().await.map(|job| assert_eq!(job.attempt, 1))
        },
        "idle worker" => |kv| {
            let queue = Queue::new(kv, "idle");
            let put = sleep(CLOSED).then(|()| queue.put("job"));
            tokio::try_join!(queue.next(), put).map(drop)
        },
        "group" => |kv| Membership::new(kv, "g").join(None, "", claim()).await.map(drop),
        "persistent lease" => |kv| {
            PersistentLease::new(kv, "p", "", claim()).await?.ready().await.map(drop)
        },
        "semaphore" => |kv| Semaphore::new(kv, "s", 2)?.acquire().await.map(drop),
        "reader" => |kv| RwLock::new(kv, "rw").read().await.map(drop),
        "lock manager" => |kv| LockManager::new(kv, "m", "", DELAY)?.create("l").acquire().await.map(drop),
        "mirror" => |kv| Mirror::new(&Sim::new().client("source")?, kv).prefix("copy").once().run().await.map(drop),
    };
    let sim = Sim::like(Profile::Redis);
    let began = Instant::now();
    let outcome = async |(name, recipe): (&str, Recipe)| {
        let (kv, probe) = probed(&sim, name, Probe::default()).unwrap();
        let result = recipe(&kv).await;
        let calls = probe.calls.load(Ordering::Relaxed);
        let is_right = result.is_ok() && (CLOSED..CLOSED + SECOND).contains(&began.elapsed()) && calls < 40;
        (!is_right).then(|| format!("{name}: {result:?} after {:?} and {calls} calls", began.elapsed()))
    };
    let wrong: Vec<_> = join_all(recipes.map(outcome)).await.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn another_refused_write_names_the_time_left_and_can_be_repeated() -> Result<()> {
    let sim = Sim::like(Profile::Redis);
    let kv = sim.client("a")?;
    let lease = kv.lease(LONG_TTL).await?;
    kv.create("plain", "v").await?;
    kv.put("leased", "v").lease(&lease).await?;
    kv.put("expiring", "v").ttl(LONG_TTL).await?;
    // By default a member writes its key without a condition.
    let _member = Membership::new(&kv, "g").join(None, "", PersistentLeaseOptions::default()).await?;
    assert_eq!(kv.create("plain", "v").lease(&lease).await.unwrap_err(), ErrorKind::AlreadyExists);
    let claim = async || kv.txn().when(txn::absent("b")).then(txn::put("b", "v").lease(&lease)).await;
    let refusals = [
        kv.create("a", "v").ttl(DELAY).await.unwrap_err(),
        kv.txn().when(txn::present("c")).otherwise(txn::put("c", "v").lease(&lease)).await.unwrap_err(),
        claim().await.unwrap_err(),
    ];
    for error in &refusals {
        assert!(error.retry() == Retry::Safe && error.is_transient(), "{error:?}");
    }
    assert_eq!(kv.count("").await?, 4);
    let ErrorKind::Recovering { left } = *refusals[2].kind() else { panic!("{refusals:?}") };
    assert!(DELAY < left && left < CLOSED, "{left:?}");
    sleep(left).await;
    kv.create("a", "v").ttl(DELAY).await?;
    assert!(claim().await?.succeeded);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_option_sets_the_delay_and_zero_turns_it_off() -> Result<()> {
    let sim = Sim::like(Profile::Redis);
    let with = |delay| Options::new().set("recovery_delay", delay);
    assert_eq!(sim.backend_with("first", &with("32s"))?.facts().recovery, Recovery::new(2 * DELAY, 0));
    assert_eq!(sim.client_with("wrong", "", &with("soon")).unwrap_err(), ErrorKind::InvalidConfig);
    let began = Instant::now();
    let unprotected = sim.client_with("a", "", &with("0s"))?.try_lock("a").ttl(LONG_TTL).await?;
    assert!(left(unprotected.valid_until()) > LONG_TTL / 2);
    let _lock = sim.client("b")?.lock("b").await?;
    assert_eq!(began.elapsed().as_secs(), 2 * CLOSED.as_secs(), "the recorded delay is longer, so it counts");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn postgres_delays_only_after_a_loss_and_for_one_delay_whatever_the_ttl() -> Result<()> {
    let sim = Sim::like(Profile::Postgres);
    let holder = sim.client("holder")?;
    let next = sim.client("next")?;
    sim.outage();
    sim.recover();
    let queue = Queue::new(&holder, "q").ttl(LONG_TTL);
    queue.put("job").await?;
    // The lock's lease is older than its key.
    let old = holder.try_lock("old").ttl(LONG_TTL).await?;
    holder.lock("again").ttl(LONG_TTL).await?.release().await?;
    sleep(2 * SETTLED).await;
    let first = holder.lock("first").ttl(LONG_TTL).await?;
    let again = holder.lock("again").ttl(LONG_TTL).await?;
    let job = queue.next().await?;
    sim.cut("holder");
    assert_eq!(sim.lose_writes(3), 3);
    let lost = Instant::now();
    let _taken = (next.lock("first").await?, next.lock("again").await?, Queue::new(&next, "q").next().await?);
    assert_eq!(lost.elapsed().as_secs(), CLOSED.as_secs());
    timeout(SECOND, async { tokio::join!(first.lost(), again.lost(), job.lost()) }).await.unwrap();
    assert_eq!([first.valid_until(), again.valid_until(), job.valid_until()], [None; 3]);
    assert!(old.is_held() && next.try_lock("old").await.is_err());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn postgres_trusts_a_long_ttl_once_a_replica_must_have_the_key() -> Result<()> {
    let sim = Sim::like(Profile::Postgres);
    let kv = sim.client("a")?;
    let queue = Queue::new(&kv, "q").ttl(LONG_TTL);
    // The second round reuses the leases, and that of the job has not been renewed for a while.
    for _ in 0..2 {
        queue.put("job").await?;
        let job = queue.next().await?;
        let lock = kv.lock("l").ttl(LONG_TTL).await?;
        let began = Instant::now();
        while began.elapsed() < 2 * SETTLED {
            for left in [lock.valid_until(), job.valid_until()].map(left) {
                assert!(left > DELAY / 2, "{left:?}");
                assert!(left <= DELAY || began.elapsed() >= SETTLED, "{left:?} after {:?}", began.elapsed());
                assert!(left > LONG_TTL - DELAY || began.elapsed() < SETTLED + DELAY / 2, "{left:?}");
            }
            sleep(SECOND).await;
        }
        sim.outage();
        sleep(LONG_TTL / 2).await;
        sim.recover();
        assert!(lock.is_held());
        lock.release().await?;
        job.finish().await?;
        sleep(LONG_TTL / 6).await;
    }
    let unprotected = sim.client_with("b", "", &Options::new().set("recovery_delay", "0s"))?;
    assert!(left(unprotected.lock("l").ttl(LONG_TTL).await?.valid_until()) > LONG_TTL - DELAY);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_ends_a_new_lock_for_good_and_its_waiter_queues_again() -> Result<()> {
    let sim = Sim::like(Profile::Postgres);
    let lock = sim.client("holder")?.lock("l").ttl(LONG_TTL).await?;
    let waiter = sim.client("waiter")?;
    let outage = async {
        sleep(SECOND).await;
        sim.outage();
        sleep(2 * DELAY).await;
        sim.recover();
        sleep(DELAY).await;
        assert!(!lock.is_held());
        drop(lock);
        Instant::now()
    };
    let (next, dropped) = tokio::join!(waiter.lock("l").ttl(LONG_TTL).into_future(), outage);
    assert!(next?.is_held() && dropped.elapsed() < DELAY);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_new_job_that_a_long_outage_has_ended_runs_again_when_the_store_is_back() -> Result<()> {
    let sim = Sim::like(Profile::Postgres);
    let queue = Queue::new(&sim.client("worker")?, "q").ttl(LONG_TTL);
    queue.put("job").await?;
    let lost = queue.next().await?;
    sim.outage();
    timeout(CLOSED, lost.lost()).await.unwrap();
    sim.recover();
    let again = timeout(DELAY, queue.next()).await.expect("the job is free")?;
    assert_eq!((&again.id, again.attempt), (&lost.id, 2));
    assert_eq!(lost.finish().await.unwrap_err(), ErrorKind::LockLost);
    again.finish().await
}

#[tokio::test(start_paused = true)]
async fn a_plain_ttl_above_the_delay_does_not_wait_for_it() -> Result<()> {
    for profile in [Profile::Redis, Profile::Postgres] {
        let sim = Sim::like(profile);
        let kv = sim.client("a")?;
        sim.lose_writes(0);
        let lease = kv.lease(LONG_TTL).await?;
        kv.create("put", "v").ttl(LONG_TTL).await?;
        assert_eq!(kv.create("put", "v").ttl(LONG_TTL).await.unwrap_err(), ErrorKind::AlreadyExists);
        let marking = |key| kv.txn().when(txn::absent(key)).then(txn::put(key, "v").ttl(LONG_TTL));
        assert!(marking("txn").await?.succeeded);
        for refused in [
            kv.create("a", "v").ttl(DELAY).await.unwrap_err(),
            kv.create("a", "v").lease(&lease).await.unwrap_err(),
            marking("a").then(txn::put("b", "v").ttl(DELAY)).await.unwrap_err(),
            marking("a").then(txn::put("b", "v").lease(&lease)).await.unwrap_err(),
        ] {
            assert!(matches!(refused.kind(), ErrorKind::Recovering { .. }), "{refused}");
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_worker_with_a_long_ttl_learns_of_its_lost_claim_within_the_delay() -> Result<()> {
    let sim = Sim::like(Profile::Postgres);
    let queue = kvdb_recipes::Queue::new(&sim.client("worker")?, "mail").ttl(Duration::from_secs(3_600));
    queue.put("first").await?;
    queue.put("second").await?;
    let _first = queue.next().await?;
    let second = queue.next().await?;
    assert_eq!(sim.lose_writes(1), 1);
    assert!(tokio::time::timeout(DELAY, second.lost()).await.is_ok());
    Ok(())
}
