//! Tests the lock calls of `kvdb::portworx` during an outage (contract 8.3).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use kvdb::portworx::*;
use kvdb::recipes::LockInspector;
use kvdb::sim::{Profile, Sim};
use kvdb::wrapper::{Before, Call, End, Interceptor, Placement};
use kvdb::{LockOptions, Operation};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const NO_LIMIT: Duration = Duration::ZERO;
/// Longer than both a call's timeout and a lock's TTL.
const OUTAGE: Duration = Duration::from_secs(25);
const LONG_WAIT: Duration = Duration::from_secs(600);

/// Starts a call to `lock_with_timeout`, and gives it a second to enter the queue.
async fn start_waiter(kv: &Handle, wait: Duration) -> JoinHandle<Result<LockGuard>> {
    let kv = kv.clone();
    let waiter = tokio::spawn(async move { kv.lock_with_timeout("job", "waiter", wait, NO_LIMIT).await });
    sleep(SECOND).await;
    waiter
}

/// Takes the lock with a TTL that survives every outage in these tests.
async fn hold(sim: &Sim) -> LockGuard {
    let kv = sim.client_with("holder", "", &Options::new().lock_ttl(LONG_WAIT)).unwrap();
    kv.lock_with_id("job", "holder").await.unwrap()
}

/// Returns the ids in the lock's queue, starting with the holder.
async fn queue(kv: &Handle) -> Vec<String> {
    let locks = LockInspector::new(kv).list().await.unwrap();
    locks.into_iter().flat_map(|lock| [lock.holders, lock.waiters]).flatten().map(|entry| entry.id).collect()
}

async fn outage(sim: &Sim) {
    sim.outage();
    sleep(OUTAGE).await;
    sim.recover();
}

fn assert_elapsed(started: Instant, expected: Duration) {
    let elapsed = started.elapsed();
    assert!((expected..expected + SECOND).contains(&elapsed), "took {elapsed:?} instead of {expected:?}");
}

/// Fails every lock call with one kind of error, as a store would.
#[derive(Debug)]
struct Failing(ErrorKind);

impl Interceptor for Failing {
    type Note = ();

    fn name(&self) -> &'static str {
        "failing"
    }

    fn placement(&self) -> Placement {
        Placement::Guard
    }

    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, ()> {
        match call.operation {
            Operation::Lock => Before::Refuse(Error::new(self.0.clone(), "")),
            _ => Before::Go(()),
        }
    }

    fn after(&self, (): (), _: &Call<'_>, _: &End<'_>) {}
}

#[tokio::test(start_paused = true)]
async fn each_call_survives_an_outage() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client_with("a", "", &Options::new().set("compat", "portworx")).unwrap();
    let object: Arc<dyn Kvdb> = Arc::new(kv.clone());
    let object_with_bounds: Arc<dyn Kvdb + Send + Sync> = Arc::new(kv.clone());
    let calls = async {
        tokio::try_join!(
            kv.lock("a"),
            kv.lock_with_id("b", "me"),
            kv.lock_with_timeout("c", "me", LONG_WAIT, NO_LIMIT),
            kv.lock_with_timeout("d", "me", Duration::MAX, Duration::MAX),
            object.lock("e"),
            object_with_bounds.lock("f"),
        )
    };
    let started = Instant::now();
    let ((), locks) = tokio::join!(biased; outage(&sim), calls);
    let _locks = locks.unwrap();
    assert_elapsed(started, OUTAGE);
    assert_eq!(queue(&kv).await.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn a_queued_caller_survives_an_outage_and_leaves_no_second_waiter() {
    for profile in [Profile::Etcd, Profile::Consul, Profile::Postgres] {
        let sim = Sim::like(profile);
        let options = Options::new().on_fatal(|error| panic!("the fatal callback was called: {error}"));
        let kv = sim.client_with("a", "", &options).unwrap();
        let holder = hold(&sim).await;
        let waiter = start_waiter(&kv, LONG_WAIT).await;
        for _ in 0..2 {
            outage(&sim).await;
            sleep(2 * SECOND).await;
            assert_eq!(queue(&kv).await, ["holder", "waiter"], "{profile:?}");
            sleep(60 * SECOND).await;
        }
        holder.release().await.unwrap();
        let lock = waiter.await.unwrap().unwrap();
        assert_eq!(queue(&kv).await, ["waiter"], "{profile:?}");
        kv.unlock(&lock).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_during_the_outage_returns_the_stores_error() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client_with("a", "", &Options::new().lock_wait(35 * SECOND)).unwrap();
    sim.outage();
    let started = Instant::now();
    let error = kv.lock("job").await.unwrap_err();
    assert_eq!(error, ErrNoConnection);
    assert_eq!(error.operation(), Some(Operation::Lock));
    assert_elapsed(started, 35 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_queued_wait_that_ends_during_the_outage_reports_the_lost_place() {
    let sim = Sim::like(Profile::Etcd);
    let _holder = hold(&sim).await;
    let started = Instant::now();
    let waiter = start_waiter(&sim.client("a").unwrap(), 60 * SECOND).await;
    sim.outage();
    assert_eq!(waiter.await.unwrap().unwrap_err(), ErrorKind::LockLost);
    assert_elapsed(started, 60 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_after_the_outage_keeps_its_deadline_and_names_the_holder() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client_with("a", "", &Options::new().lock_wait(60 * SECOND)).unwrap();
    let _holder = hold(&sim).await;
    let started = Instant::now();
    let ((), lock) = tokio::join!(biased; outage(&sim), kv.lock("job"));
    assert_eq!(lock.unwrap_err(), ErrorKind::LockTimeout { holder: Some("holder".to_owned()) });
    assert_elapsed(started, 60 * SECOND);
    assert_eq!(queue(&kv).await, ["holder"]);
}

#[tokio::test(start_paused = true)]
async fn a_zero_wait_and_the_native_lock_try_once() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client("a").unwrap();
    sim.outage();
    let started = Instant::now();
    let (zero_wait, native) = tokio::join!(
        kv.lock_with_timeout("job", "me", Duration::ZERO, NO_LIMIT),
        kv.lock_opts("job", LockOptions::default())
    );
    assert_eq!(zero_wait.unwrap_err(), ErrNoConnection);
    assert_eq!(native.unwrap_err(), ErrNoConnection);
    assert!(started.elapsed() <= 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_call_is_retried_even_without_a_handle() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client("a").unwrap();
    let engine = kv.base();
    let ((), default_wait, explicit_wait) = tokio::join!(
        biased;
        outage(&sim),
        engine.lock("a"),
        engine.lock_with_timeout("b", "me", LONG_WAIT, NO_LIMIT)
    );
    assert!(default_wait.unwrap().is_held());
    assert!(explicit_wait.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn only_a_transient_error_is_retried() {
    let wait = 30 * SECOND;
    for (kind, expected) in [
        (ErrorKind::PermissionDenied, Duration::ZERO),
        (ErrorKind::InvalidLock, Duration::ZERO),
        (ErrorKind::Closed, Duration::ZERO),
        (ErrorKind::NoQuorum, wait),
        (ErrorKind::Timeout, wait),
    ] {
        let sim = Sim::like(Profile::Etcd);
        let kv = sim.client("a").unwrap();
        kv.wrap(Arc::new(Failing(kind.clone()))).unwrap();
        let started = Instant::now();
        assert_eq!(kv.lock_with_timeout("job", "me", wait, NO_LIMIT).await.unwrap_err(), kind);
        assert_elapsed(started, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn closing_the_handle_ends_the_retries() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client("a").unwrap();
    sim.outage();
    let waiter = start_waiter(&kv, LONG_WAIT).await;
    sleep(OUTAGE).await;
    let started = Instant::now();
    let (_, lock) = tokio::join!(kv.close(), waiter);
    assert_eq!(lock.unwrap().unwrap_err(), ErrorKind::Closed);
    assert_elapsed(started, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn the_no_quorum_wrapper_ends_the_wait() {
    for auto in [false, true] {
        let sim = Sim::like(Profile::Etcd);
        let kv = sim.client("a").unwrap();
        sim.outage();
        let started = Instant::now();
        let waiter = start_waiter(&kv, LONG_WAIT).await;
        add_wrapper(Wrapper_NoQuorum, &kv, &Options::new().set("auto", auto)).unwrap();
        assert_eq!(waiter.await.unwrap().unwrap_err(), ErrNoQuorum, "auto={auto}");
        assert!(started.elapsed() < OUTAGE, "auto={auto}");

        let started = Instant::now();
        assert_eq!(kv.lock("job").await.unwrap_err(), ErrNoQuorum, "auto={auto}");
        assert_eq!(started.elapsed(), Duration::ZERO, "auto={auto}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_leaves_no_waiter() {
    // Drop the call in its first attempt, while it waits for the store, and after it has queued again.
    for dropped_after in [5 * SECOND, 22 * SECOND, 30 * SECOND] {
        let sim = Sim::like(Profile::Etcd);
        let kv = sim.client("a").unwrap();
        let _holder = hold(&sim).await;
        let waiter = start_waiter(&kv, LONG_WAIT).await;
        let abort = async {
            sleep(dropped_after).await;
            waiter.abort();
        };
        tokio::join!(outage(&sim), abort);
        assert!(waiter.await.unwrap_err().is_cancelled());
        sleep(2 * SECOND).await;
        assert_eq!(queue(&kv).await, ["holder"], "{dropped_after:?}");
    }
}

#[test]
fn a_call_is_retried_outside_a_runtime() {
    let store = kvdb::blocking::connect("mem:").unwrap();
    let kv = store.handle();
    kv.wrap(Arc::new(Failing(ErrorKind::Timeout))).unwrap();
    let wait = SECOND / 4;
    let started = Instant::now();
    let mut call = pin!(kv.lock_with_timeout("job", "me", wait, NO_LIMIT));
    let lock = loop {
        match call.as_mut().now_or_never() {
            Some(lock) => break lock,
            None => std::thread::sleep(SECOND / 100),
        }
    };
    assert_eq!(lock.unwrap_err(), ErrorKind::Timeout);
    assert!(started.elapsed() >= wait);
}

#[test]
fn a_call_is_retried_in_a_runtime_without_timers() {
    let store = kvdb::blocking::connect("mem:").unwrap();
    let kv = store.handle();
    kv.wrap(Arc::new(Failing(ErrorKind::Unavailable))).unwrap();
    let caller = Builder::new_current_thread().build().unwrap();
    let lock = caller.block_on(kv.lock_with_timeout("job", "me", SECOND / 4, NO_LIMIT));
    assert_eq!(lock.unwrap_err(), ErrorKind::Unavailable);
}

/// Opens a handle whose lock calls fail as in an outage.
fn failing_handle(runtime: &Runtime) -> Handle {
    let kv = runtime.block_on(kvdb::connect("mem:?timeout=200ms")).unwrap();
    kv.wrap(Arc::new(Failing(ErrorKind::Unavailable))).unwrap();
    kv
}

#[test]
fn retries_end_when_the_runtime_shuts_down() {
    let runtime = Runtime::new().unwrap();
    let kv = failing_handle(&runtime);
    let caller = runtime.handle().clone();
    let mut call = pin!(kv.lock_with_timeout("job", "me", LONG_WAIT, NO_LIMIT));
    assert!(caller.block_on(async { call.as_mut().now_or_never() }).is_none());
    drop(runtime);
    assert_eq!(caller.block_on(call).unwrap_err(), ErrorKind::Closed);
}

#[test]
fn retries_end_if_the_handles_runtime_is_idle() {
    let idle = Builder::new_current_thread().enable_all().build().unwrap();
    let kv = failing_handle(&idle);
    let call = kv.lock_with_timeout("job", "me", 30 * SECOND, NO_LIMIT);
    let error = Runtime::new().unwrap().block_on(call).unwrap_err();
    assert!(error.message().contains("has not run"), "{error}");
    assert_eq!(error.key(), Some("job"));
}
