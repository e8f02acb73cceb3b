//! Counts the requests of a lock, and tests its short path beside a client that reuses the ids of its waiters.

use std::collections::BTreeMap;

use kvdb_core::KvdbExt;
use zookeeper::{Acls, CreateMode};

use super::relay::Relay;
use super::shared_server::{client_of, stock};
use super::*;

/// The types of requests, from `ZooDefs.java`.
const DELETE: i32 = 2;
const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
const GET_CHILDREN_2: i32 = 12;
const MULTI: i32 = 14;
const MULTI_READ: i32 = 22;

/// A server that keeps empty directories and silent sessions for longer than a test takes, and a relay that counts its requests.
struct Counted {
    server: ZooKeeper,
    relay: Relay,
    domain: String,
}

impl Counted {
    async fn start() -> Self {
        let setup = ZooKeeperSetup::default().max_client_cnxns(0).container_check_ms(3_600_000);
        let server = ZooKeeper::start(setup.config("maxSessionTimeout=600000")).unwrap();
        let relay = Relay::to(&server);
        let counted = Self { server, relay, domain: new_domain() };
        // The first keys of a new domain also create its generation nodes.
        let keys = (0..1_000).map(|number| (number.to_string(), ""));
        counted.uncounted_handle().await.put_many(keys).await.unwrap();
        counted
    }

    async fn handle(&self) -> Handle {
        self.handle_at(&[self.relay.endpoint()]).await
    }

    async fn uncounted_handle(&self) -> Handle {
        self.handle_at(&self.server.endpoints()).await
    }

    async fn handle_at(&self, endpoints: &[String]) -> Handle {
        let options = patient_options().set("session_timeout", "10m").set("lock_ttl", "10m");
        let kv = handle_at(endpoints, &self.domain, options).await;
        take_turn(&kv).await;
        kv
    }

    /// Returns the types of the requests that the second run of `work` sends, when its sessions are open.
    ///
    /// The clock stands still meanwhile, because timers add requests on a slow machine: pings, keep-alives, and the watch that a
    /// holder opens after 50 ms.
    async fn requests_of(&self, work: impl AsyncFn()) -> Vec<i32> {
        // Tokio doesn't advance a paused clock while a blocking task runs. If `work` waits for a timer, the task's deadline ends that.
        let (_running, finished) = std::sync::mpsc::channel::<()>();
        let brake = tokio::task::spawn_blocking(move || finished.recv_timeout(10 * SOON));
        tokio::time::pause();
        work().await;
        let before = self.relay.requests();
        work().await;
        tokio::time::resume();
        assert!(!brake.is_finished(), "the lock has waited for a timer");
        self.relay.types_after(before)
    }
}

async fn take_turn(kv: &Handle) {
    kv.lock("job").await.unwrap().release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn an_uncontended_lock_and_its_release_take_three_requests() {
    let counted = Counted::start().await;
    let kv = counted.handle().await;
    let fifty_turns = async || {
        for _ in 0..50 {
            take_turn(&kv).await;
        }
    };
    assert_eq!(counted.requests_of(fifty_turns).await, [MULTI, GET_CHILDREN_2, DELETE].repeat(50));
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_turn_among_40_waiters_takes_two_writes_and_at_most_seven_reads() {
    const WAITERS: usize = 40;
    let counted = Counted::start().await;
    let first = counted.uncounted_handle().await;
    let mut handles = Vec::new();
    for _ in 0..WAITERS {
        handles.push(counted.handle().await);
    }
    let round = async || {
        let held = first.lock("job").await.unwrap();
        let release = async {
            while first.engine().lock_queue("job", kvdb_core::LockLayout::Kvdb).await.unwrap() <= WAITERS {}
            held.release().await.unwrap();
        };
        tokio::join!(futures_util::future::join_all(handles.iter().map(take_turn)), release);
    };
    let requests = counted.requests_of(round).await;
    println!("{} requests for {WAITERS} turns", requests.len());
    let mut counts = BTreeMap::new();
    for request in requests {
        *counts.entry(request).or_insert(0) += 1;
    }
    for request in [MULTI, GET_CHILDREN_2, DELETE] {
        assert_eq!(counts.remove(&request), Some(WAITERS), "requests of type {request}; the others are {counts:?}");
    }
    // A waiter reads up to 40 records in parts of 16, watches two predecessors, and rereads the names once.
    for (request, most) in [(MULTI_READ, 3), (GET_DATA, 2), (GET_CHILDREN, 1)] {
        let count = counts.remove(&request).unwrap_or(0);
        assert!(count <= most * WAITERS, "{count} requests of type {request}");
    }
    assert!(counts.is_empty(), "a turn needs none of these types: {counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_waiter_is_not_blocked_by_a_later_waiter_with_an_earlier_ones_id() {
    let domain = new_domain();
    let kv = handle_at(&stock().endpoints(), &domain, patient_options()).await;
    let holder = kv.lock("job").await.unwrap();
    let other = client_of("other").await;
    let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    let path = |id: &str| format!("/{domain}/_kvdb/lock/job/_kvdb/{id}=");
    for id in ["a1", "a2", "a3"] {
        other.create(&path(id), br#"{"id":"other","since":0}"#, &ephemeral).await.unwrap();
    }
    let waiter = handle_at(&stock().endpoints(), &domain, patient_options()).await;
    let waiting = tokio::spawn(async move { waiter.lock("job").await.map(drop) });
    until("it has queued", async || kv.engine().lock_queue("job", kvdb_core::LockLayout::Kvdb).await.unwrap() == 5)
        .await;
    for id in ["a1", "a2", "a3"] {
        let mut again = other.new_multi_writer();
        again.add_delete(&path(id), None).unwrap();
        again.add_create(&path(id), br#"{"id":"other","since":0}"#, &ephemeral).unwrap();
        again.commit().await.unwrap();
    }
    kv.put("fenced", "1").fenced_by(&holder).await.unwrap();
    assert!(!waiting.is_finished());
    holder.release().await.unwrap();
    tokio::time::timeout(SOON, waiting).await.unwrap().unwrap().unwrap();
}
