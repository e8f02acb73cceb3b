//! Tests watches, leases and locks on a store with several members, when a member lags or replies slowly, a watch moves
//! to another member, or a backup is restored.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::check_batch;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Changes};
use kvdb_testsuite::decorate::{Call, Fault, Faulty, Limited};

use crate::harness::in_memory::{CLIENT, Members, Plan, delete_all, lacking, lost_reply, open, simulated, soon, until};

fn store() -> (Arc<Members>, Plan, Handle) {
    let (members, backend) = Members::of(lacking(Capabilities::empty()));
    let plan = Plan::over(backend);
    let kv = plan.handle();
    (members, plan, kv)
}

async fn pair(watch: &mut Watch) -> KvPair {
    let event = soon("the next event", watch.next()).await.expect("the watch has ended").unwrap();
    event.pair().expect("an event with a pair").clone()
}

#[tokio::test]
async fn a_watch_asked_of_a_member_that_lags_begins_where_it_should() {
    let (members, _, kv) = store();
    let before = kv.put("a", "1").await.unwrap();
    // From now on: what was written before the call is no event.
    members.lag(1);
    let mut now = kv.watch_key("a").await.unwrap();
    members.lag(2);
    let mut after = kv.watch_tree("").after(before.modified_index).await.unwrap();
    let written = kv.put("a", "2").await.unwrap();
    assert_eq!(pair(&mut now).await.modified_index, written.modified_index);
    assert_eq!(pair(&mut after).await.modified_index, written.modified_index);
    // A watch after a future revision waits until the store has reached it.
    let mut ahead = kv.watch_key("a").after(written.modified_index.get() + 1).await.unwrap();
    kv.put("a", "3").await.unwrap();
    let delivered = kv.put("a", "4").await.unwrap().modified_index;
    assert_eq!(pair(&mut ahead).await.modified_index, delivered);
}

#[tokio::test]
async fn a_watch_that_moves_to_a_member_that_lags_goes_on() {
    let (members, plan, kv) = store();
    let script = members.script();
    let mut watch = kv.watch_key("a").await.unwrap();
    let quiet = kv.put("b", "1").await.unwrap().modified_index;
    script.send(Changes::Progress(quiet)).unwrap();
    members.lag(3);
    drop(script);
    // It continues from the last progress report, not from its last event.
    let written = kv.put("a", "1").await.unwrap();
    assert_eq!(pair(&mut watch).await.modified_index, written.modified_index);
    let asked: Vec<_> = plan.watches().iter().map(|spec| spec.after).collect();
    assert_eq!(asked, [None, Some(quiet), Some(quiet), Some(quiet), Some(quiet)]);
}

#[tokio::test]
async fn after_a_restore_a_watch_ends_or_delivers_the_differences() {
    let (members, _, kv) = store();
    for _ in 0..5 {
        kv.put("d/lost", "1").await.unwrap();
    }
    let script = members.script();
    let mut fails = kv.watch_tree("d").await.unwrap();
    let mut goes_on = kv.watch_tree("d").on_gap(OnGap::Resync).await.unwrap();
    members.restore();
    drop(script);
    let error = soon("the end of the watch", fails.next()).await.unwrap().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::FutureRevision { .. } | ErrorKind::Compacted { .. }), "{error}");
    let gone = soon("the difference", goes_on.next()).await.unwrap().unwrap();
    assert_matches!(&gone, Event::Delete(pair) if pair.key == "d/lost");
    let resynced = soon("the mark", goes_on.next()).await.unwrap().unwrap();
    assert_matches!(resynced, Event::Resynced { complete: false, .. });
    let written = kv.put("d/new", "1").await.unwrap();
    assert_eq!(pair(&mut goes_on).await.modified_index, written.modified_index);
}

#[tokio::test]
async fn a_grant_whose_reply_was_lost_is_repeated() {
    let (_, plan, kv) = store();
    plan.then("grant", 2, lost_reply);
    let lock = kv.lock("job").await.unwrap();
    assert!(lock.is_held());
    plan.then("grant", 2, lost_reply);
    kv.put("a", "1").ttl(Duration::from_secs(60)).await.unwrap();
    plan.then("grant", 2, lost_reply);
    kv.lease(Duration::from_secs(60)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lock_and_a_lease_survive_replies_that_take_less_than_half_of_the_ttl() {
    const TTL: Duration = Duration::from_secs(60);
    let (sim, kv) = simulated(&Options::new());
    let (lock, lease) = (kv.lock("job").ttl(TTL).await.unwrap(), kv.lease(TTL).keep_alive().await.unwrap());
    // The request and the reply are both delayed.
    sim.delay(CLIENT, Duration::from_secs(29) / 2);
    tokio::time::sleep(TTL * 10).await;
    assert!(lock.is_held() && !lease.is_lost());
    sim.delay(CLIENT, TTL / 2);
    tokio::time::sleep(TTL * 2).await;
    assert!(!lock.is_held() && lease.is_lost());
}

#[tokio::test(start_paused = true)]
async fn a_lock_and_a_lease_that_waited_for_the_end_of_an_outage_have_their_whole_ttl() {
    const TTL: Duration = Duration::from_secs(60);
    let (sim, kv) = simulated(&Options::new().timeout(TTL * 10));
    sim.outage();
    let outage = async {
        tokio::time::sleep(TTL * 2).await;
        sim.recover();
    };
    let (lock, lease, ()) = tokio::join!(kv.lock("job").ttl(TTL), kv.lease(TTL).keep_alive(), outage);
    tokio::time::sleep(TTL * 2).await;
    assert!(lock.unwrap().is_held() && !lease.unwrap().is_lost());
}

#[tokio::test(start_paused = true)]
async fn a_lock_held_for_a_moment_is_not_watched_and_one_held_longer_is() {
    let (_, plan, kv) = store();
    for _ in 0..10 {
        kv.lock("job").await.unwrap().release().await.unwrap();
    }
    assert_eq!(plan.watches().len(), 0);
    let lock = kv.lock("job").await.unwrap();
    until("the watch", async || !plan.watches().is_empty()).await;
    let spec = plan.watches()[0].clone();
    assert_eq!(spec.after, Some(lock.fencing_token()));
    // The key is deleted before the watch begins. The loss is still reported.
    let short = kv.lock("short").await.unwrap();
    delete_all(&*plan.backend(), "app/_kvdb/lock/short/").await;
    soon("the loss", short.lost()).await;
    assert!(lock.is_held() && !short.is_held());
}

#[tokio::test]
async fn a_tree_with_more_locks_below_it_than_fit_into_a_batch_is_deleted_and_they_stay() {
    let store = lacking(Capabilities::empty());
    let mut locks = Vec::new();
    for n in 0..7 {
        let inside = Handle::open("mem", Arc::clone(&store), &format!("app/d/{n}"), &Options::new()).unwrap();
        inside.put("a", "1").await.unwrap();
        inside.put("z", "1").await.unwrap();
        locks.push((inside.lock("job").await.unwrap(), inside));
    }
    let limited = Limited::new(store, |limits| limits.batch_ops = 3);
    let limits = limited.limits();
    let strict = Faulty::new(Arc::new(limited), move |call| match call {
        Call::Commit(batch) => check_batch(batch, &limits).map_or_else(Fault::Refuse, |_| Fault::None),
        _ => Fault::None,
    });
    let kv = open(Arc::new(strict), &Options::new());
    assert_eq!(kv.delete_tree("d").await.unwrap(), 14);
    assert_eq!(kv.list("").names().await.unwrap(), Vec::<String>::new());
    for (lock, inside) in &locks {
        assert_eq!(inside.lock_holder("job").await.unwrap().unwrap().token, lock.fencing_token());
    }
}
