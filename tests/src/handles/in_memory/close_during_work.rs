//! Tests that closing a handle gives no lock or job to another process while its work is still running (contract 10.5).

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use kvdb_core::prelude::*;
use kvdb_recipes::{Election, Once, Queue, Shards};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::harness::in_memory::{open, simulated, soon, two_stores};

const SECOND: Duration = Duration::from_secs(1);

async fn work(began: &Notify) -> Result<()> {
    began.notify_one();
    pending().await
}

type Call = for<'a> fn(&'a Handle, &'a Notify) -> LocalBoxFuture<'a, Result<()>>;

/// Each call that runs work for one holder at a time.
const CALLS: [Call; 7] = [
    |kv, began| kv.lock("x").run(|_| work(began)).boxed_local(),
    |kv, began| async { Election::new(kv, "x").run("me", |_| work(began)).await }.boxed_local(),
    |kv, began| async { Election::new(kv, "x").run_until(pending::<()>(), |_| work(began)).await }.boxed_local(),
    |kv, began| async { Once::new(kv, "x").run(1, |_| work(began)).await.map(drop) }.boxed_local(),
    |kv, began| {
        async { Once::new(kv, "x").every(86_400 * SECOND).run_until(pending::<()>(), |_| work(began)).await }
            .boxed_local()
    },
    |kv, began| async { Queue::new(kv, "x").run_until(pending::<()>(), |_| work(began)).await }.boxed_local(),
    |kv, began| async { Shards::new(kv, "x", 1).run_until(pending::<()>(), |_| work(began)).await }.boxed_local(),
];

/// A future that is not being polled stands for work that blocks its thread: neither can be cancelled.
#[tokio::test(start_paused = true)]
async fn the_next_holder_starts_only_once_the_work_has_stopped() {
    for (number, call) in CALLS.into_iter().enumerate() {
        let [kv, other] = two_stores();
        Queue::new(&kv, "x").put("job").await.unwrap();
        let began = Notify::new();
        let mut first = call(&kv, &began);
        tokio::select! {
            ended = &mut first => panic!("call {number}: {ended:?}"),
            () = began.notified() => {}
        }
        let closing = tokio::spawn({
            let kv = kv.clone();
            async move { kv.close().await }
        });
        let mut second = pin!(async {
            tokio::select! {
                ended = call(&other, &began) => panic!("call {number}: {ended:?}"),
                () = began.notified() => {}
            }
        });
        assert!(timeout(2 * SECOND, &mut second).await.is_err(), "call {number} has two holders");
        assert!(!closing.is_finished());
        assert!(soon("the end of the call", first).await.is_err());
        closing.await.unwrap().unwrap();
        timeout(2 * SECOND, second).await.unwrap_or_else(|_| panic!("call {number} was not handed over"));
    }
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_the_work_never_stops_and_the_lock_expires() {
    let (sim, kv) = simulated(&Options::new());
    let other = open(sim.backend("other"), &Options::new());
    let began = Notify::new();
    let mut running = pin!(kv.lock("x").ttl(60 * SECOND).run(|_| work(&began)));
    assert!(timeout(SECOND, &mut running).await.is_err());
    assert_eq!(soon("the close", kv.close()).await.unwrap_err(), ErrorKind::Timeout);
    assert!(other.lock_holder("x").await.unwrap().is_some());
    sleep(70 * SECOND).await;
    assert_eq!(other.lock_holder("x").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn work_that_closes_its_own_handle_is_cancelled() {
    let [kv, other] = two_stores();
    let ended = kv.lock("x").run(async |_| kv.close().await).await;
    assert_eq!(ended.unwrap_err(), ErrorKind::LockLost);
    drop(other.lock("x").wait(SECOND).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn close_waits_for_a_leader_that_works_before_it_returns_its_future() {
    let [kv, other] = two_stores();
    let (has_begun, begun) = tokio::sync::oneshot::channel();
    let (may_end, end) = std::sync::mpsc::channel::<()>();
    let election = Election::new(&kv, "x");
    let mut has_begun = Some(has_begun);
    let work = move |_| {
        has_begun.take().unwrap().send(()).unwrap();
        let _ = end.recv();
        std::future::ready(Ok::<_, Error>(()))
    };
    let runtime = tokio::runtime::Handle::current();
    let leader = std::thread::spawn(move || runtime.block_on(election.run("me", work)));
    begun.await.unwrap();
    assert!(timeout(SECOND / 5, kv.close()).await.is_err());
    assert!(other.lock_holder("x").await.unwrap().is_some());
    drop(may_end);
    let _ = leader.join().unwrap();
}
