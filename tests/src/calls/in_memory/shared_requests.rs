//! Tests calls that wait for another call's request during an outage.
//!
//! A handle's locks share a lease, and watches on the same range share a feed. Only the first call requests it from the
//! store, and the other calls must report an outage in the same way (contract 10.1).

use std::time::Duration;

use futures_util::future::join_all;
use kvdb::sim::{Profile, Sim};
use kvdb_core::prelude::*;
use tokio::time::sleep;

const USUAL: Duration = Duration::from_secs(10);
const SHORT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Call {
    Lock,
    Watch,
}

impl Call {
    async fn failure(self, kv: &Handle, timeout: Duration) -> Error {
        match self {
            Self::Lock => kv.lock("job").timeout(timeout).await.unwrap_err(),
            Self::Watch => kv.watch_key("config").timeout(timeout).await.unwrap_err(),
        }
    }
}

async fn waiting_calls_are_unavailable(call: Call) {
    for &profile in Profile::ALL {
        let sim = Sim::like(profile);
        let kv = sim.client("a").unwrap();
        sim.outage();
        let timeouts = [USUAL, SHORT].into_iter().cycle().take(40);
        for error in join_all(timeouts.map(|timeout| call.failure(&kv, timeout))).await {
            assert_eq!(error, ErrorKind::Unavailable, "{profile:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn in_an_outage_a_lock_that_waits_for_the_lease_of_another_call_is_unavailable() {
    waiting_calls_are_unavailable(Call::Lock).await;
}

#[tokio::test(start_paused = true)]
async fn in_an_outage_a_watch_that_waits_for_the_feed_of_another_call_is_unavailable() {
    waiting_calls_are_unavailable(Call::Watch).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_store_is_a_timeout_although_it_has_just_refused_an_earlier_call() {
    for call in [Call::Lock, Call::Watch] {
        let sim = Sim::like(Profile::Etcd);
        let kv = sim.client("a").unwrap();
        sim.outage();
        assert_eq!(call.failure(&kv, USUAL).await, ErrorKind::Unavailable, "{call:?}");
        sim.recover();
        sim.cut("a");
        let (first, second) = tokio::join!(call.failure(&kv, USUAL), call.failure(&kv, SHORT));
        assert_eq!(first, ErrorKind::Timeout, "{call:?}");
        assert_eq!(second, ErrorKind::Timeout, "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_refusal_does_not_pass_from_one_waiting_call_to_the_next() {
    for call in [Call::Lock, Call::Watch] {
        let sim = Sim::like(Profile::Etcd);
        let kv = sim.client("a").unwrap();
        sim.outage();
        let late = async {
            sleep(SHORT).await;
            sim.recover();
            sim.cut("a");
            sleep(USUAL / 2).await;
            call.failure(&kv, USUAL).await
        };
        let (first, late) = tokio::join!(call.failure(&kv, USUAL), late);
        assert_eq!(first, ErrorKind::Unavailable, "{call:?}");
        assert_eq!(late, ErrorKind::Timeout, "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_succeed_if_the_store_returns_in_time_although_it_is_slow() {
    for &profile in Profile::ALL {
        let sim = Sim::like(profile);
        let kv = sim.client("a").unwrap();
        sim.outage();
        let kv = &kv;
        let locks = join_all((0..40).map(|number| async move { kv.lock(&format!("job-{number}")).await }));
        let watches = join_all((0..40).map(|_| kv.watch_key("config").into_future()));
        let recovery = async {
            sleep(SHORT).await;
            sim.delay("a", SHORT / 2);
            sim.recover();
        };
        let (locks, watches, ()) = tokio::join!(locks, watches, recovery);
        let mut errors = locks.into_iter().filter_map(Result::err).chain(watches.into_iter().filter_map(Result::err));
        assert_eq!(errors.next().map(|error| error.to_string()), None, "{profile:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_call_that_is_not_polled_does_not_hold_up_the_others() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client("a").unwrap();
    sim.outage();
    let mut lock = Box::pin(Call::Lock.failure(&kv, USUAL));
    let mut watch = Box::pin(Call::Watch.failure(&kv, USUAL));
    tokio::time::timeout(SHORT, async { tokio::join!(&mut lock, &mut watch) }).await.unwrap_err();
    sim.recover();
    sleep(USUAL).await;
    kv.lock("other").await.unwrap().release().await.unwrap();
    kv.watch_key("config").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_managed_lock_waits_through_an_outage() {
    for &profile in Profile::ALL {
        let sim = Sim::like(profile);
        let holder = sim.client("holder").unwrap().lock("jobs/a").await.unwrap();
        let manager = kvdb_recipes::LockManager::new(&sim.client("a").unwrap(), "jobs", "a", USUAL).unwrap();
        let lock = manager.create("a");
        let outage = async {
            sleep(SHORT).await;
            sim.outage();
            sleep(6 * USUAL).await;
            sim.recover();
            drop(holder);
        };
        let (acquired, ()) = tokio::join!(lock.acquire(), outage);
        assert!(!acquired.unwrap().is_lost(), "{profile:?}");
    }
}
