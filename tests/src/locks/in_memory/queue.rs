//! Tests the engine's lock queue: the keys it writes, how waiters advance, and when they fail.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Batch, CallOptions, Key, KeyRange, Kvdb, Op, Options, Scan};
use tokio::task::JoinHandle;

use crate::harness::in_memory::{Plan, backend, lacking, lost_request, open, soon, until};

/// The keys of all waiters.
async fn waiters(store: &Arc<dyn Backend>) -> Vec<String> {
    let mut pages = store.list(&KeyRange::all(), &Scan::default());
    let mut keys = Vec::new();
    while let Some(page) = pages.next().await.transpose().unwrap() {
        keys.extend(page.entries.iter().map(|entry| entry.key.to_string()).filter(|key| key.contains("_kvdb/lock/")));
    }
    keys
}

#[tokio::test]
async fn a_lock_taken_again_and_again_leaves_one_key_in_the_stores_history() {
    let store = backend();
    let kv = open(Arc::clone(&store), &Options::new());
    let first = kv.lock("job").await.unwrap();
    let key = waiters(&store).await;
    assert_eq!(key.len(), 1);
    first.release().await.unwrap();
    for _ in 0..3 {
        let again = kv.lock("job").await.unwrap();
        assert_eq!(waiters(&store).await, key);
        assert!(again.fencing_token() > first.fencing_token());
        let stale = kv.put("x", "1").fenced_by(&first).await.unwrap_err();
        assert_eq!(*stale.kind(), ErrorKind::LockLost, "the key is the same, the holder is not");
        first.release().await.unwrap();
        assert!(again.is_held(), "a release of the one before touches nobody");
        kv.put("x", "1").fenced_by(&again).await.unwrap();
        again.release().await.unwrap();
    }
}

#[tokio::test]
async fn locks_held_at_once_never_share_a_key() {
    let store = backend();
    let kv = open(Arc::clone(&store), &Options::new());
    kv.lock("a").await.unwrap().release().await.unwrap();
    let held = [kv.lock("a").await.unwrap(), kv.lock("b").await.unwrap(), kv.lock("c").await.unwrap()];
    let ids = waiters(&store).await.iter().map(|key| key.rsplit('/').next().unwrap().to_owned()).collect::<Vec<_>>();
    let distinct: std::collections::BTreeSet<_> = ids.iter().collect();
    assert_eq!((ids.len(), distinct.len()), (held.len(), held.len()), "{ids:?}");
}

/// A handle over a store that evaluates transactions itself and counts its calls.
fn counted() -> (Plan, Handle) {
    let plan = Plan::over(lacking(Capabilities::empty()));
    let kv = plan.handle();
    (plan, kv)
}

/// Starts one more waiter for the lock. Adds its key to `queue`.
async fn one_more(plan: &Plan, kv: &Handle, queue: &mut Vec<String>) -> JoinHandle<Result<LockGuard>> {
    let (kv, store) = (kv.clone(), plan.backend());
    let waiting = tokio::spawn(async move { kv.lock("job").await });
    let key = soon("the waiter is queued", async {
        loop {
            if let Some(key) = waiters(&store).await.into_iter().find(|key| !queue.contains(key)) {
                break key;
            }
            tokio::task::yield_now().await;
        }
    });
    queue.push(key.await);
    waiting
}

/// Waits until `times` watches of this key were opened: by its holder, and by each waiter that it blocks.
async fn watched(plan: &Plan, key: &str, times: usize) {
    let key = Key::from(key.to_owned());
    let opened = || plan.watches().iter().filter(|spec| spec.range.as_single() == Some(&key)).count();
    until("the watches", async || opened() == times).await;
}

/// Deletes a key directly in the store, not through a handle.
async fn delete(plan: &Plan, key: &str) {
    let ops = vec![Op::Delete { key: Key::from(key.to_owned()), previous: false }];
    plan.backend().commit(&Batch { guards: Vec::new(), ops }).await.unwrap();
}

#[tokio::test]
async fn a_waiter_with_one_blocker_gets_the_lock_without_listing_the_queue_again() {
    let (plan, kv) = counted();
    let (held, mut queue) = (kv.lock("job").await.unwrap(), waiters(&plan.backend()).await);
    let waiting = one_more(&plan, &kv, &mut queue).await;
    watched(&plan, &queue[0], 2).await;
    plan.take_calls();
    held.release().await.unwrap();
    let next = soon("the next one holds", waiting).await.unwrap().unwrap();
    let calls = plan.take_calls();
    assert!(!calls.contains(&"list"), "{calls:?}");
    kv.put("x", "1").fenced_by(&next).await.unwrap();
    assert!(next.is_held());
}

#[tokio::test]
async fn a_waiter_whose_key_was_deleted_loses_the_lock_and_its_fenced_writes_are_refused() {
    let (plan, kv) = counted();
    let (held, mut queue) = (kv.lock("job").await.unwrap(), waiters(&plan.backend()).await);
    let waiting = one_more(&plan, &kv, &mut queue).await;
    watched(&plan, &queue[0], 2).await;
    delete(&plan, &queue[1]).await;
    held.release().await.unwrap();
    let next = soon("the next one gets the lock", waiting).await.unwrap().unwrap();
    assert_eq!(*kv.put("x", "1").fenced_by(&next).await.unwrap_err().kind(), ErrorKind::LockLost);
    assert_eq!(*soon("the loss", next.lost()).await.kind(), ErrorKind::LockLost);
    assert!(!next.is_held());
    assert_eq!(kv.get("x").await.unwrap(), None);
}

#[tokio::test]
async fn a_waiter_behind_two_does_not_hold_when_the_nearer_one_leaves() {
    let (plan, kv) = counted();
    let (held, mut queue) = (kv.lock("job").await.unwrap(), waiters(&plan.backend()).await);
    let _nearer = one_more(&plan, &kv, &mut queue).await;
    watched(&plan, &queue[0], 2).await;
    let waiting = one_more(&plan, &kv, &mut queue).await;
    watched(&plan, &queue[1], 1).await;
    delete(&plan, &queue[1]).await;
    watched(&plan, &queue[0], 3).await;
    assert!(!waiting.is_finished(), "two hold the lock");
    held.release().await.unwrap();
    let next = soon("the next one holds", waiting).await.unwrap().unwrap();
    kv.put("x", "1").fenced_by(&next).await.unwrap();
}

#[tokio::test]
async fn a_waiter_fails_at_once_when_its_handle_revokes_its_lease() {
    let (plan, kv) = counted();
    let held = kv.lock("job").ttl(Duration::from_secs(600)).await.unwrap();
    let mut queue = waiters(&plan.backend()).await;
    let waiting = one_more(&plan, &kv, &mut queue).await;
    let beside = kv.lock("beside").await.unwrap();
    kv.lease_revoke(beside.lease.as_ref().unwrap(), CallOptions::default()).await.unwrap();
    match soon("the waiter gets the error", waiting).await.unwrap() {
        Err(error) => assert_eq!(*error.kind(), ErrorKind::LockLost),
        Ok(_) => panic!("two hold the lock"),
    }
    assert!(held.is_held());
    assert!(!beside.is_held());
}

#[tokio::test(start_paused = true)]
async fn locks_that_are_released_at_once_are_never_watched_and_those_that_stay_are() {
    let (plan, kv) = counted();
    for _ in 0..20 {
        kv.lock("brief").await.unwrap().release().await.unwrap();
    }
    let held = kv.lock("job").await.unwrap();
    let queue = waiters(&plan.backend()).await;
    watched(&plan, &queue[0], 1).await;
    assert_eq!(plan.watches().len(), 1);
    // `lost()` also reports a loss from before the watch.
    let other = kv.lock("other").await.unwrap();
    kv.lease_revoke(other.lease.as_ref().unwrap(), CallOptions::default()).await.unwrap();
    for lock in [held, other] {
        assert_eq!(*soon("the loss", lock.lost()).await.kind(), ErrorKind::LockLost);
    }
}

#[tokio::test]
async fn the_holder_of_a_name_that_is_too_long_is_not_requested() {
    let kv = open(backend(), &Options::new());
    let limit = kv.limits().key_bytes;
    assert_eq!(*kv.lock_holder(&"x".repeat(limit)).await.unwrap_err().kind(), ErrorKind::TooLarge { limit });
}

#[tokio::test(start_paused = true)]
async fn cancel_keys_do_not_pile_up_beside_a_holder() {
    // The store expires leases on the real clock, whereas keep-alives follow the paused one.
    const TTL: Duration = Duration::from_secs(600);
    for end in ["release", "revoke", "close"] {
        let [own, store] = crate::harness::in_memory::two_backends();
        let plan = Plan::over(own);
        let kv = open(plan.backend(), &Options::new().lock_ttl(TTL));
        let holder = kv.lock("leader").await.unwrap();
        let page = store.list(&KeyRange::all(), &Scan::default()).next().await.unwrap().unwrap();
        let lease = page.entries[0].lease.clone().unwrap();
        for _ in 0..700 {
            plan.then("native_txn", 1, lost_request);
            kv.lock("job").await.unwrap().release().await.unwrap();
        }
        tokio::time::sleep(4 * TTL).await;
        let left = waiters(&store).await.len();
        assert!((200..300).contains(&left), "{left} keys");
        kv.put("a", "1").fenced_by(&holder).await.unwrap();
        match end {
            "release" => {
                holder.release().await.unwrap();
                tokio::time::sleep(4 * TTL).await;
            }
            "revoke" => {
                kv.lease_revoke(&lease, CallOptions::default()).await.unwrap();
                assert_eq!(holder.valid_until(), None);
            }
            _ => kv.close().await.unwrap(),
        }
        assert_eq!(waiters(&store).await.len(), 0, "{end}");
    }
}
