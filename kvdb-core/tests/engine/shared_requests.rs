//! The locks of a handle share a lease, and the watches of a range share a feed. Only the first call asks the store for it.
//! The other calls must report an outage as that call does (contract 10.1).

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_sim::{Profile, Sim};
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
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client("a").unwrap();
    sim.outage();
    let errors = tokio::join!(call.failure(&kv, USUAL), call.failure(&kv, SHORT), call.failure(&kv, USUAL));
    for error in <[Error; 3]>::from(errors) {
        assert_eq!(error, ErrorKind::Unavailable);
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
