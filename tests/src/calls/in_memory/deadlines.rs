//! Tests deadlines and retries, using a store whose replies can be delayed or lost.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture};
use kvdb::sim::inject::{self, Injected, Transport};
use kvdb_core::Retry;
use kvdb_core::prelude::*;
use kvdb_core::txn::{put, value};
use kvdb_core::wrapper::{Before, Call, End, Interceptor, Placement};
use kvdb_testsuite::decorate::Fault;

use crate::harness::in_memory::{
    ANY, CLIENT, Plan, broken, count_down, lacking, lost_reply, lost_request, open, refused, simulated, soon,
};

const SHORT: Duration = Duration::from_millis(20);

fn options() -> Options {
    Options::new().timeout(Duration::from_secs(5))
}

/// A store without NATIVE_TXN, so that a conditional write takes several calls: reads, then a commit.
fn store() -> (Plan, Handle) {
    let plan = Plan::over(lacking(Capabilities::NATIVE_TXN));
    let kv = open(plan.backend(), &options());
    (plan, kv)
}

/// Makes a commit late. The caller gets an error, and the store applies the commit just before the next one.
#[derive(Default)]
struct Late {
    holds_next: AtomicBool,
    /// The commit is applied earlier, before the read of this number, counted from now; 0: none.
    before_read: AtomicUsize,
    held: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl fmt::Debug for Late {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Late")
    }
}

impl Transport for Late {
    fn carry(&self, call: inject::Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        let is_due = match call {
            inject::Call::Commit(_) if self.holds_next.swap(false, Ordering::SeqCst) => {
                *self.held.lock().unwrap() = Some(request);
                return future::err(broken()).boxed();
            }
            inject::Call::Commit(_) => true,
            inject::Call::Get(_) => count_down(&self.before_read) && self.before_read.load(Ordering::SeqCst) == 0,
            _ => false,
        };
        let late = self.held.lock().unwrap().take_if(|_| is_due);
        future::OptionFuture::from(late).then(|_| request).map(Ok).boxed()
    }
}

/// As `store`, with commits that can be late.
fn late_store() -> (Arc<Late>, Plan, Handle) {
    let late = Arc::new(Late::default());
    let plan = Plan::over(Arc::new(Injected::new(lacking(Capabilities::NATIVE_TXN), late.clone())));
    let kv = open(plan.backend(), &options());
    (late, plan, kv)
}

/// Keeps how often the last call was repeated.
#[derive(Debug)]
struct Retries(&'static str, AtomicU64);

impl Interceptor for Retries {
    type Note = ();

    fn name(&self) -> &'static str {
        self.0
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, _: &Call<'_>) -> Before<'a, ()> {
        Before::Go(())
    }

    fn after(&self, (): (), _: &Call<'_>, end: &End<'_>) {
        self.1.store(end.retries, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn every_wrapper_sees_how_often_a_call_was_repeated() {
    let (plan, kv) = store();
    let wrappers = ["one", "two"].map(|name| Arc::new(Retries(name, AtomicU64::default())));
    wrappers.iter().for_each(|wrapper| kv.wrap(Arc::clone(wrapper) as _).unwrap());
    let delivered = || wrappers.each_ref().map(|wrapper| wrapper.1.load(Ordering::SeqCst));
    plan.then(ANY, 2, refused);
    kv.get("a").await.unwrap();
    assert_eq!(delivered(), [2, 2]);
    kv.get("a").await.unwrap();
    assert_eq!(delivered(), [0, 0]);
    // A task of its own writes.
    plan.then(ANY, 3, refused);
    kv.put("a", "1").ttl(Duration::from_secs(60)).await.unwrap();
    assert_eq!(delivered(), [3, 3]);
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_settled_stays_ambiguous() {
    let (plan, kv) = store();
    plan.then("commit", 1, lost_reply).then(ANY, usize::MAX, || Fault::Stall);
    let error = soon("the deadline", kv.create("a", "1").timeout(SHORT)).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
}

#[tokio::test]
async fn a_conditional_write_that_is_done_is_never_safe_to_repeat() {
    // The first try is lost on its way, the guard still holds; the second is done, and its reply is lost.
    let (plan, kv) = store();
    kv.put("a", "1").await.unwrap();
    plan.then("commit", 1, lost_request).then("commit", 1, lost_reply);
    let set = kv.put("a", "2").if_value("1").await;
    assert!(set.as_ref().map_or_else(|error| error.retry() == Retry::Ambiguous, |_| true), "{set:?}");
    assert_eq!(kv.get("a").await.unwrap().unwrap().version, Some(2));
}

#[tokio::test(start_paused = true)]
async fn calls_that_share_a_watch_or_a_lease_do_not_queue_up_their_deadlines() {
    const WAIT: Duration = Duration::from_millis(200);
    let (sim, kv) = simulated(&options());
    sim.cut(CLIENT);
    let started = tokio::time::Instant::now();
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let kv = kv.clone();
        calls.spawn(async move { kv.watch_tree("d").timeout(WAIT).await.map(drop) });
    }
    for _ in 0..50 {
        let kv = kv.clone();
        calls.spawn(async move { kv.lock("job").timeout(WAIT).await.map(drop) });
    }
    let results = soon("the deadlines", calls.join_all()).await;
    for result in results {
        let error = result.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable), "{error}");
    }
    // One after the other they would take fifty times the wait.
    assert!(started.elapsed() < 10 * WAIT, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn closing_a_store_that_does_not_reply_takes_one_deadline_and_not_one_for_each_lease() {
    let (sim, kv) = simulated(&Options::new().timeout(Duration::from_millis(200)));
    for _ in 0..50 {
        kv.lease(Duration::from_secs(60)).await.unwrap();
    }
    sim.cut(CLIENT);
    let started = tokio::time::Instant::now();
    // The store did not take the leases back: they run out.
    let _ = soon("the close", kv.close()).await;
    assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_applied_late_is_ambiguous() {
    let (late, plan, kv) = late_store();
    kv.put("a", "0").await.unwrap();
    for (round, by_value) in [(1, false), (2, true)] {
        let pair = kv.get("a").await.unwrap().unwrap();
        // The first attempt is late, so its guard still holds when it is read again. Then the first attempt is applied,
        // the second one conflicts with it, and the store no longer replies.
        late.holds_next.store(true, Ordering::SeqCst);
        plan.then("commit", 2, || Fault::None).then(ANY, usize::MAX, || Fault::Stall);
        let put = kv.put("a", round.to_string()).timeout(Duration::from_millis(200));
        let put = if by_value { put.if_value("1") } else { put.if_unchanged(&pair) };
        let error = soon("the deadline", put).await.unwrap_err();
        assert_eq!(error.retry(), Retry::Ambiguous, "{round}: {error}");
        plan.heal();
        assert_eq!(kv.get("a").await.unwrap().unwrap().text(), Some(round.to_string().as_str()));
    }
}

#[tokio::test]
async fn a_late_write_of_an_equal_value_is_not_applied_twice() {
    let (late, _, kv) = late_store();
    kv.put("a", "same").await.unwrap();
    late.holds_next.store(true, Ordering::SeqCst);
    // The first read checks the condition, the second the outcome. The third finds the first attempt applied.
    late.before_read.store(3, Ordering::SeqCst);
    let error = kv.put("a", "same").if_value("same").await.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
    assert_eq!(kv.get("a").await.unwrap().unwrap().version, Some(2));
}

#[tokio::test]
async fn a_late_first_try_of_a_transaction_does_not_let_the_other_branch_run_too() {
    let (late, _, kv) = late_store();
    kv.put("a", "1").await.unwrap();
    late.holds_next.store(true, Ordering::SeqCst);
    // The first read is the compare, the second checks the outcome. The third finds the first attempt applied.
    late.before_read.store(3, Ordering::SeqCst);
    let txn = kv.txn().when(value("a").eq("1")).then(put("a", "2")).otherwise(put("b", "x"));
    let error = txn.await.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
    assert_eq!(kv.get("a").await.unwrap().unwrap().text(), Some("2"));
    assert_eq!(kv.get("b").await.unwrap(), None);
}

#[tokio::test]
async fn a_lease_that_the_store_has_ended_does_not_hold_up_the_next_lock() {
    let kv = crate::harness::in_memory::store();
    let first = kv.lock("one").ttl(Duration::from_secs(3600)).await.unwrap();
    kv.lease_revoke(&first.lease.clone().unwrap(), Default::default()).await.unwrap();
    // The next keep-alive would detect it only after twenty minutes.
    let second = soon("the next lock", kv.lock("two").ttl(Duration::from_secs(3600))).await.unwrap();
    assert!(second.is_held());
    soon("the loss of the first", first.lost()).await;
}

#[tokio::test]
async fn a_ttl_that_ends_before_the_write_is_an_error_and_no_endless_try() {
    let kv = crate::harness::in_memory::store();
    for _ in 0..20 {
        let taken = soon("a reply", kv.lock("job").ttl(Duration::from_millis(1))).await;
        if let Err(error) = taken {
            assert_eq!((error.kind(), error.retry()), (&ErrorKind::LockLost, Retry::Safe), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_registered_within_its_own_deadline_whatever_it_has_to_read() {
    let (sim, kv) = simulated(&options());
    let written = kv.put("d/a", "1").await.unwrap();
    // With the range watched already, only the readings are left to ask of the store.
    let _running = kv.watch_tree("d").await.unwrap();
    sim.cut(CLIENT);
    for watch in [
        kv.watch_tree("d").current(),
        kv.watch_tree("d"),
        kv.watch_tree("d").on_gap(OnGap::Resync),
        kv.watch_tree("d").after(written.modified_index).on_gap(OnGap::Resync),
    ] {
        let began = tokio::time::Instant::now();
        let error = watch.timeout(SHORT).await.unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::Timeout);
        assert!(began.elapsed() < Duration::from_secs(1), "{:?} instead of {SHORT:?}", began.elapsed());
    }
}
