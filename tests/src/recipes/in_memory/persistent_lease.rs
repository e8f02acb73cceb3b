//! Tests that a persistent lease restores its key after the lease ends, a put is rejected, or the key is deleted.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb::sim::Sim;
use kvdb_core::prelude::*;
use kvdb_core::wrapper::{Before, Call, End, Interceptor, Placement};
use kvdb_core::{Backend, Operation, Options};
use kvdb_recipes::{PersistentLease, PersistentLeaseOptions, PersistentState};

use crate::harness::in_memory::{CLIENT, Members, Plan, ShortLeases, delete_all, open, soon, until};

/// Refuses puts while it is switched on, and writes down what passes.
#[derive(Debug, Default)]
struct Guarded {
    refuses: AtomicBool,
    refused: AtomicUsize,
    seen: Mutex<Vec<Operation>>,
}

#[derive(Clone, Debug)]
struct Guardian(Arc<Guarded>);

impl Interceptor for Guardian {
    type Note = ();

    fn name(&self) -> &'static str {
        "guardian"
    }

    fn placement(&self) -> Placement {
        Placement::Guard
    }

    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, ()> {
        self.0.seen.lock().unwrap().push(call.operation);
        if call.operation == Operation::Put && self.0.refuses.load(Ordering::SeqCst) {
            self.0.refused.fetch_add(1, Ordering::SeqCst);
            return Before::Refuse(Error::new(ErrorKind::PermissionDenied, "not yours"));
        }
        Before::Go(())
    }

    fn after(&self, (): (), _call: &Call<'_>, _end: &End<'_>) {}
}

fn guarded(backend: Arc<dyn Backend>) -> (Handle, Arc<Guarded>) {
    let (kv, guarded) = (open(backend, &Options::new()), Arc::new(Guarded::default()));
    kv.wrap(Arc::new(Guardian(Arc::clone(&guarded)))).unwrap();
    (kv, guarded)
}

fn lasting(ttl: Duration) -> PersistentLeaseOptions {
    PersistentLeaseOptions::default().ttl(ttl)
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_ends_before_the_key_is_put_is_replaced_and_not_in_a_storm() {
    let sim = Sim::new();
    let (leases, backend) = ShortLeases::of(sim.backend(CLIENT));
    leases.end_next(5);
    let plan = Plan::over(backend);
    let kv = plan.handle();
    let held = PersistentLease::new(&kv, "a", "1", PersistentLeaseOptions::default()).await.unwrap();
    let pair = soon("the key", held.ready()).await.unwrap();
    assert_eq!(kv.get("a").await.unwrap().and_then(|pair| pair.lease), pair.lease);
    assert_eq!(plan.count("grant"), 6);
    held.close().await.unwrap();
    assert_eq!(kv.get("a").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn ready_returns_a_refusal_and_the_put_is_retried() {
    let sim = Sim::new();
    let (kv, guarded) = guarded(sim.backend(CLIENT));
    guarded.refuses.store(true, Ordering::SeqCst);
    let held = PersistentLease::new(&kv, "a", "1", PersistentLeaseOptions::default()).await.unwrap();
    let error = soon("the refusal", held.ready()).await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::PermissionDenied);
    assert_eq!(held.state(), PersistentState::Pending);
    until("further tries", async || guarded.refused.load(Ordering::SeqCst) > 3).await;
    guarded.refuses.store(false, Ordering::SeqCst);
    until("the key", async || held.state() == PersistentState::Present).await;
    assert_eq!(soon("the key", held.ready()).await.unwrap().text(), Some("1"));
    // It also returns the refusal of a new value. The old value stays.
    guarded.refuses.store(true, Ordering::SeqCst);
    held.set_value("2").unwrap();
    assert_eq!(*soon("the refusal", held.ready()).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert_eq!(held.state(), PersistentState::Present);
    assert_eq!(kv.get("a").await.unwrap().as_ref().and_then(KvPair::text), Some("1"));
    held.close().await.unwrap();
    assert_eq!(kv.get("a").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn its_lease_is_kept_below_all_wrappers() {
    let sim = Sim::new();
    let plan = Plan::over(sim.backend(CLIENT));
    let (kv, guarded) = guarded(plan.backend());
    let held = PersistentLease::new(&kv, "a", "1", lasting(Duration::from_millis(60))).await.unwrap();
    let first = soon("the key", held.ready()).await.unwrap();
    until("keep-alives", async || plan.count("keep_alive") >= 5).await;
    let seen = guarded.seen.lock().unwrap().clone();
    assert!(!seen.contains(&Operation::LeaseKeepAlive) && seen.contains(&Operation::LeaseGrant), "{seen:?}");
    // So short a lease can end before its next keep-alive; then the key comes back.
    soon("the key", async {
        while kv.get("a").await.unwrap().is_none_or(|pair| pair.modified_index < first.modified_index) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn it_continues_after_its_handle_was_dropped() {
    let sim = Sim::new();
    let plan = Plan::over(sim.backend(CLIENT));
    let kv = plan.handle();
    let held = PersistentLease::new(&kv, "a", "1", PersistentLeaseOptions::default()).await.unwrap();
    soon("the key", held.ready()).await.unwrap();
    drop(kv);
    held.set_value("2").unwrap();
    assert_eq!(soon("the value", held.ready()).await.unwrap().text(), Some("2"));
    plan.take_calls();
    drop(held);
    until("the end of its lease", async || plan.count("revoke") > 0).await;
}

/// On Consul and ZooKeeper a watch delivers snapshots. It does not show what happened between two of them.
#[tokio::test(start_paused = true)]
async fn a_deletion_that_the_watch_leaves_out_is_healed() {
    let sim = Sim::new();
    let (members, backend) = Members::of(sim.backend(CLIENT));
    let _silent = members.script();
    let kv = open(backend, &Options::new());
    let held = PersistentLease::new(&kv, "a", "1", PersistentLeaseOptions::default()).await.unwrap();
    soon("the key", held.ready()).await.unwrap();
    delete_all(&*sim.backend("operator"), "").await;
    soon("the key again", async {
        while kv.get("a").await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}
