//! Tests that a lock call that has joined the queue waits through an outage (contract 8.3).

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{LockInspector, RwLock, Semaphore};
use kvdb::sim::{Profile, Sim};
use kvdb::{LockOptions, Operation};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than both a call's timeout and a lock's TTL.
const OUTAGE: Duration = Duration::from_secs(25);
const LONG: Duration = Duration::from_secs(600);

const PROFILES: [Profile; 4] = [Profile::Etcd, Profile::Consul, Profile::ZooKeeper, Profile::Postgres];

#[derive(Clone, Copy, Debug)]
enum Builder {
    Lock,
    Run,
    Semaphore,
    Read,
    Write,
}

impl Builder {
    const ALL: [Self; 5] = [Self::Lock, Self::Run, Self::Semaphore, Self::Read, Self::Write];

    /// Acquires the lock within the handle's wait, and releases it.
    async fn pass(self, kv: Handle) -> Result<()> {
        let lock = match self {
            Self::Lock => kv.lock("job").id("waiter").await?,
            Self::Run => return kv.lock("job").id("waiter").run(async |_| Ok(())).await,
            Self::Semaphore => Semaphore::new(&kv, "job", 1)?.acquire().id("waiter").await?,
            Self::Read => RwLock::new(&kv, "job").read().id("waiter").await?,
            Self::Write => RwLock::new(&kv, "job").write().id("waiter").await?,
        };
        lock.release().await
    }
}

/// A lock with a holder that survives every outage, and with one waiter.
struct Contended {
    sim: Sim,
    /// The waiter's handle.
    kv: Handle,
    holder: LockGuard,
    waiter: JoinHandle<Result<()>>,
    started: Instant,
}

impl Contended {
    async fn new(profile: Profile, builder: Builder, wait: Duration) -> Self {
        let sim = Sim::like(profile);
        let ttl = sim.client("holder").unwrap().limits().ttl_max.unwrap_or(LONG).min(LONG);
        let holding = sim.client_with("holder", "", &Options::new().lock_ttl(ttl)).unwrap();
        let holder = match builder {
            Builder::Semaphore => Semaphore::new(&holding, "job", 1).unwrap().acquire().id("holder").await,
            _ => holding.lock("job").id("holder").await,
        };
        let kv = sim.client_with("waiter", "", &Options::new().lock_wait(wait)).unwrap();
        let started = Instant::now();
        let waiter = tokio::spawn(builder.pass(kv.clone()));
        sleep(SECOND).await;
        Self { sim, kv, holder: holder.unwrap(), waiter, started }
    }

    async fn outage(&self) {
        self.sim.outage();
        sleep(OUTAGE).await;
        self.sim.recover();
    }

    /// Returns the ids in the lock's queue, once the clients have had time to clean up.
    async fn queue(&self) -> Vec<String> {
        sleep(5 * SECOND).await;
        let locks = LockInspector::new(&self.kv).list().await.unwrap();
        locks.into_iter().flat_map(|lock| [lock.holders, lock.waiters]).flatten().map(|entry| entry.id).collect()
    }

    async fn error(&mut self) -> Error {
        (&mut self.waiter).await.unwrap().unwrap_err()
    }
}

fn cases() -> impl Iterator<Item = (Profile, Builder)> {
    PROFILES.into_iter().flat_map(|profile| Builder::ALL.map(|builder| (profile, builder)))
}

fn held_by_holder() -> ErrorKind {
    ErrorKind::LockTimeout { holder: Some("holder".to_owned()) }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_queues_again_after_each_outage_and_gets_the_lock() {
    for case @ (profile, builder) in cases() {
        let mut lock = Contended::new(profile, builder, LONG).await;
        for _ in 0..2 {
            lock.outage().await;
            assert_eq!(lock.queue().await, ["holder", "waiter"], "{case:?}");
            sleep(60 * SECOND).await;
        }
        lock.holder.release().await.unwrap();
        (&mut lock.waiter).await.unwrap().unwrap();
        assert_eq!(lock.queue().await, [""; 0], "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_before_the_outage_names_the_holder() {
    for case @ (profile, builder) in cases() {
        let mut lock = Contended::new(profile, builder, SECOND / 2).await;
        lock.outage().await;
        assert_eq!(lock.error().await, held_by_holder(), "{case:?}");
        assert_eq!(lock.queue().await, ["holder"], "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_during_the_outage_is_a_transient_error_that_names_the_lock() {
    // The waits end before the lease does, while the waiter tries to leave the queue, and afterwards.
    for wait in [5, 17, 40].map(Duration::from_secs) {
        for case @ (profile, builder) in cases() {
            let mut lock = Contended::new(profile, builder, wait).await;
            lock.sim.outage();
            let error = lock.error().await;
            assert!(error.is_transient(), "{case:?} {wait:?}: {error}");
            assert_eq!((error.operation(), error.key()), (Some(Operation::Lock), Some("job")));
            let elapsed = lock.started.elapsed();
            assert!((wait..wait + 5 * SECOND).contains(&elapsed), "{case:?}: {elapsed:?} instead of {wait:?}");
            lock.sim.recover();
            assert_eq!(lock.queue().await, ["holder"], "{case:?} {wait:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_after_the_outage_keeps_its_deadline_and_names_the_holder() {
    for case @ (profile, builder) in cases() {
        let mut lock = Contended::new(profile, builder, 60 * SECOND).await;
        lock.outage().await;
        assert_eq!(lock.error().await, held_by_holder(), "{case:?}");
        assert_eq!(lock.started.elapsed().as_secs(), 60, "{case:?}");
        assert_eq!(lock.queue().await, ["holder"], "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_survives_a_partition_a_brief_recovery_and_a_recovery_delay() {
    for profile in PROFILES.into_iter().chain([Profile::Redis]) {
        let mut lock = Contended::new(profile, Builder::Run, LONG).await;
        lock.sim.cut("waiter");
        sleep(60 * SECOND).await;
        lock.sim.heal("waiter");
        for uptime in (0..1500).step_by(150).map(Duration::from_millis) {
            lock.outage().await;
            sleep(uptime).await;
        }
        assert!(!lock.waiter.is_finished(), "{profile:?}: {}", lock.error().await);
        lock.holder.release().await.unwrap();
        (&mut lock.waiter).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_can_still_be_evicted_after_an_outage() {
    for profile in PROFILES {
        let mut lock = Contended::new(profile, Builder::Lock, LONG).await;
        lock.outage().await;
        assert_eq!(lock.queue().await, ["holder", "waiter"], "{profile:?}");
        lock.sim.end_leases("waiter");
        assert_eq!(lock.error().await, ErrorKind::LockLost, "{profile:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_dropped_during_the_outage_leaves_no_waiter() {
    for case @ (profile, builder) in cases() {
        let lock = Contended::new(profile, builder, LONG).await;
        lock.sim.outage();
        sleep(OUTAGE).await;
        lock.waiter.abort();
        lock.sim.recover();
        assert_eq!(lock.queue().await, ["holder"], "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_no_quorum_wrapper_and_closing_the_handle_end_the_wait() {
    let mut lock = Contended::new(Profile::Etcd, Builder::Lock, LONG).await;
    lock.kv.add_wrapper("no-quorum", &Options::new().set("auto", true)).unwrap();
    lock.sim.outage();
    assert_eq!(lock.error().await, ErrorKind::NoQuorum);
    assert!(lock.started.elapsed() < 2 * OUTAGE);

    let mut lock = Contended::new(Profile::Etcd, Builder::Lock, LONG).await;
    lock.sim.outage();
    sleep(OUTAGE).await;
    let _ = lock.kv.close().await;
    assert_eq!(lock.error().await, ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_starts_during_an_outage_is_not_retried() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client("a").unwrap();
    sim.outage();
    let started = Instant::now();
    assert_eq!(kv.lock("job").await.unwrap_err(), ErrorKind::Unavailable);
    assert!(started.elapsed() <= 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn lock_opts_makes_one_attempt_and_the_builder_needs_no_handle_for_more() {
    let lock = Contended::new(Profile::Etcd, Builder::Lock, LONG).await;
    let engine = lock.kv.engine();
    let outage = async {
        sleep(SECOND).await;
        lock.outage().await;
    };
    let ((), native, default_wait, explicit_wait) = tokio::join!(
        outage,
        lock.kv.lock_opts("job", LockOptions::default()),
        engine.lock("job").into_future(),
        engine.lock("job").wait(60 * SECOND).into_future(),
    );
    assert_eq!(native.unwrap_err(), ErrorKind::LockLost);
    assert_eq!(default_wait.unwrap_err(), held_by_holder());
    assert_eq!(explicit_wait.unwrap_err(), held_by_holder());
}

/// Partitions the client `both` while it waits for `second`, takes the lock `first` from it, and releases `second`.
async fn take_the_first_lock_during_the_second_wait(sim: &Sim, second: LockGuard) -> LockGuard {
    sleep(SECOND).await;
    sim.cut("both");
    let first = sim.client("next").unwrap().lock("first").await.unwrap();
    sleep(OUTAGE).await;
    second.release().await.unwrap();
    sim.heal("both");
    first
}

#[tokio::test(start_paused = true)]
async fn is_held_reveals_a_lock_that_was_lost_during_the_wait_for_a_second_one() {
    for profile in PROFILES {
        let sim = Sim::like(profile);
        let busy = sim.client("holder").unwrap().lock("second").await.unwrap();
        let kv = sim.client("both").unwrap();
        let first = kv.lock("first").await.unwrap();
        let (second, next) =
            tokio::join!(kv.lock("second").into_future(), take_the_first_lock_during_the_second_wait(&sim, busy));
        assert!(second.unwrap().is_held() && next.is_held(), "{profile:?}");
        assert!(!first.is_held(), "{profile:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_nested_run_is_cancelled_when_the_outer_lock_is_lost() {
    for profile in PROFILES {
        let sim = Sim::like(profile);
        let busy = sim.client("holder").unwrap().lock("second").await.unwrap();
        let kv = sim.client("both").unwrap();
        let nested = kv.lock("first").run(async |_| kv.lock("second").run(async |_| kv.put("ran", "1").await).await);
        let (ran, _next) = tokio::join!(nested, take_the_first_lock_during_the_second_wait(&sim, busy));
        assert_eq!(ran.unwrap_err(), ErrorKind::LockLost, "{profile:?}");
        kv.lock("second").await.unwrap().release().await.unwrap();
        assert_eq!(kv.get("ran").await.unwrap(), None, "{profile:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_that_is_noticed_late_does_not_hide_that_the_lock_was_broken() {
    for profile in [Profile::Etcd, Profile::Consul, Profile::ZooKeeper, Profile::Postgres, Profile::Redis] {
        let sim = Sim::like(profile);
        let kv = sim.client("app").unwrap();
        let operator = sim.client("operator").unwrap();
        let first = kv.lock("job").await.unwrap();
        let mut stuck = Box::pin(kv.lock("job").wait(Duration::MAX).into_future());
        tokio::time::timeout(Duration::from_millis(300), &mut stuck).await.unwrap_err();
        first.release().await.unwrap();
        let token = operator.lock_holder("job").await.unwrap().unwrap().token;
        kvdb::recipes::LockInspector::new(&operator).break_lock("job", token).await.unwrap();
        let _next = operator.lock("job").await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        match stuck.await {
            Ok(lock) => drop(tokio::time::timeout(Duration::from_millis(20), lock.lost()).await.unwrap()),
            Err(error) => assert_eq!(error, ErrorKind::LockLost, "{profile:?}"),
        }
    }
}
