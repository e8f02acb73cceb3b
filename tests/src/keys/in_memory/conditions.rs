//! Tests conditional writes on a store that evaluates conditions natively. A write takes one call, even if its
//! condition fails, and is never applied twice.

use std::sync::Arc;

use kvdb::sim::Sim;
use kvdb_core::prelude::*;
use kvdb_core::txn::{delete, get, present};
use kvdb_core::{Bytes, Retry};
use kvdb_testsuite::decorate::Without;

use crate::harness::in_memory::{ANY, CLIENT, Members, Plan, lacking, lost_request, open, refused};

fn store() -> (Plan, Handle) {
    let plan = Plan::over(lacking(Capabilities::empty()));
    let kv = plan.handle();
    (plan, kv)
}

#[tokio::test]
async fn a_condition_of_any_kind_takes_one_call_and_so_does_its_refusal() {
    let (plan, kv) = store();
    let first = kv.put("a", "1").await.unwrap();
    let (created, lock) = (first.created_index, kv.lock("job").await.unwrap());
    let gone = kv.lock("gone").await.unwrap();
    gone.release().await.unwrap();
    plan.take_calls();
    let one = |plan: &Plan| {
        let calls = plan.take_calls();
        assert!(matches!(calls[..], ["native_txn" | "commit"]), "{calls:?}");
    };
    let set = kv.put("a", "2").if_value("1").previous().await.unwrap();
    assert_eq!((set.version, set.previous.unwrap().text()), (Some(2), Some("1")));
    one(&plan);
    let set = kv.put("a", "3").if_created(created).if_value("2").fenced_by(&lock).await.unwrap();
    assert_eq!((set.created_index, set.version), (created, Some(3)));
    one(&plan);
    let set = kv.put("a", "4").if_unchanged(&set).if_created(created).if_present().await.unwrap();
    one(&plan);

    let refused = [
        (kv.put("a", "x").if_value("other").await, ErrorKind::ValueMismatch),
        (kv.put("none", "x").if_value("1").await, ErrorKind::NotFound),
        (kv.put("a", "x").if_created(set.modified_index).await, ErrorKind::Modified),
        (kv.put("a", "x").if_unchanged(&first).if_value("4").await, ErrorKind::Modified),
        (kv.put("a", "x").if_value("4").fenced_by(&gone).await, ErrorKind::LockLost),
        // If both a condition and the fence fail, the call returns the error of the condition.
        (kv.put("a", "x").if_value("other").fenced_by(&gone).await, ErrorKind::ValueMismatch),
        // No write is at revision 0: it is no way to ask for an absent key.
        (kv.put("a", "x").if_created(Revision::ZERO).await, ErrorKind::Modified),
        (kv.put("none", "x").if_created(Revision::ZERO).await, ErrorKind::NotFound),
        (kv.delete("a").if_value("other").await, ErrorKind::ValueMismatch),
    ];
    let calls = plan.take_calls();
    assert_eq!(calls, ["native_txn"; 9]);
    for (result, kind) in refused {
        assert_eq!(*result.unwrap_err().kind(), kind);
    }
    let deleted = kv.delete("a").if_value("4").if_created(created).await.unwrap();
    assert_eq!(deleted.text(), Some("4"));
    one(&plan);
}

#[tokio::test]
async fn a_condition_too_large_for_one_call_is_looked_at_first() {
    let (plan, kv) = store();
    let large = Bytes::from(vec![b'x'; 9 << 20]);
    kv.put("a", large.clone()).await.unwrap();
    plan.take_calls();
    assert_eq!(kv.put("a", large.clone()).if_value(large).await.unwrap().version, Some(2));
    assert_eq!(plan.take_calls(), ["get", "commit"]);
}

#[tokio::test]
async fn a_conditional_write_whose_request_was_lost_is_repeated_with_a_guard() {
    let (plan, kv) = store();
    kv.put("a", "1").await.unwrap();
    plan.then("native_txn", 1, lost_request);
    assert_eq!(kv.put("a", "2").if_value("1").await.unwrap().version, Some(2));
    // The first put. Then: the lost attempt, a read, the cancel key with its lease, two reads, and the guarded write.
    let calls = plan.take_calls();
    assert_eq!(calls, ["commit", "native_txn", "get", "grant", "commit", "get", "get", "commit"]);
    // A handle that has seen nothing of the key's past finds it in the history.
    let fresh = plan.handle();
    plan.then("native_txn", 1, lost_request);
    assert_eq!(fresh.put("a", "3").if_value("2").await.unwrap().version, Some(3));
}

#[tokio::test(start_paused = true)]
async fn a_write_after_which_its_condition_still_holds_is_not_applied_twice() {
    for lacks in [Capabilities::empty(), Capabilities::WATCH_RESUME] {
        let sim = Sim::new();
        let kv = open(Arc::new(Without::new(sim.backend(CLIENT), lacks)), &Options::new());
        let created = kv.put("a", "same").await.unwrap().created_index;
        for round in 0..3 {
            sim.lose_next_reply(CLIENT);
            let put = kv.put("a", "same");
            let put = if round == 0 { put.if_value("same") } else { put.if_created(created) };
            assert_eq!(put.await.unwrap_err().retry(), Retry::Ambiguous);
            assert_eq!(kv.get("a").await.unwrap().unwrap().version, Some(round + 2));
        }
    }
}

#[tokio::test]
async fn an_unknown_outcome_whose_history_is_gone_stays_unknown() {
    let (plan, kv) = store();
    let other = plan.handle();
    kv.put("a", "1").await.unwrap();
    let last = other.put("a", "1").await.unwrap().modified_index;
    other.compact(last).await.unwrap();
    plan.then("native_txn", 1, lost_request);
    let error = kv.put("a", "2").if_value("1").await.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
    plan.then(ANY, 1, lost_request);
    let fresh = plan.handle();
    let error = fresh.create("b", "1").await.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
}

#[tokio::test]
async fn after_a_restore_an_unknown_outcome_stays_unknown() {
    let (members, backend) = Members::of(lacking(Capabilities::empty()));
    let plan = Plan::over(backend);
    let kv = plan.handle();
    for _ in 0..10 {
        kv.put("a", "1").await.unwrap();
    }
    members.restore();
    plan.then(ANY, 1, lost_request);
    let error = kv.create("b", "1").await.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_only_reads_is_read_again() {
    let sim = Sim::new();
    let plan = Plan::over(sim.backend(CLIENT));
    let kv = plan.handle();
    kv.put("a", "1").await.unwrap();
    plan.then(ANY, 2, refused);
    let reply = kv.txn().when(present("a")).then(get("a")).otherwise(get("b")).await.unwrap();
    assert_eq!(reply.results[0].pair().and_then(KvPair::text), Some("1"));
    sim.cut(CLIENT);
    let short = std::time::Duration::from_millis(20);
    let error = kv.txn().when(present("a")).then(get("a")).timeout(short).await.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (&ErrorKind::Timeout, Retry::Safe));
    let error = kv.txn().when(present("a")).then(get("a")).otherwise(delete("a")).timeout(short).await.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (&ErrorKind::Timeout, Retry::Ambiguous));
}
