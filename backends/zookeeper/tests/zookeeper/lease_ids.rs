//! Tests which lease a read reports when replies are late or lost. A znode records only its session, which several
//! leases can share.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use kvdb_servers::{Hook, Proxy, Verdict};
use tokio::sync::oneshot;

use super::relay::message_length;
use super::*;

/// Opcodes of ZooKeeper's protocol.
const GET_DATA: i32 = 4;
const MULTI: i32 = 14;

/// A reply that the proxy holds back. Dropping it closes the connection, so the reply is lost.
struct HeldReply(oneshot::Sender<()>);

impl HeldReply {
    fn deliver(self) {
        self.0.send(()).unwrap();
    }
}

/// Catches the reply to the next request with this opcode.
struct Trap {
    opcode: i32,
    caught: oneshot::Sender<HeldReply>,
}

/// Springs the trap on one connection.
struct Trapper {
    trap: Arc<Mutex<Option<Trap>>>,
    by_xid: Mutex<HashMap<Vec<u8>, Trap>>,
}

impl Hook for Trapper {
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        message_length(received)
    }

    fn reply_length(&self, received: &[u8]) -> Option<usize> {
        message_length(received)
    }

    fn request(&self, frame: Vec<u8>) -> Verdict {
        // A handshake has the epoch of its last zxid in place of an opcode. That is 0 on a single server.
        let sprung = self.trap.lock().unwrap().take_if(|trap| frame.get(8..12) == Some(&trap.opcode.to_be_bytes()));
        self.by_xid.lock().unwrap().extend(sprung.map(|trap| (frame[4..8].to_vec(), trap)));
        Verdict::Forward(frame)
    }

    fn reply(&self, frame: Vec<u8>) -> Verdict {
        let sprung = frame.get(4..8).and_then(|xid| self.by_xid.lock().unwrap().remove(xid));
        if let Some(trap) = sprung {
            let (deliver, delivered) = oneshot::channel();
            if trap.caught.send(HeldReply(deliver)).is_err() || delivered.blocking_recv().is_err() {
                return Verdict::Close(Vec::new());
            }
        }
        Verdict::Forward(frame)
    }
}

/// A handle behind a proxy, with an absent key and two leases that share a session.
struct Fixture {
    store: ZooKeeperBackend,
    _proxy: Proxy,
    trap: Arc<Mutex<Option<Trap>>>,
    key: Key,
    range: KeyRange,
    first: LeaseId,
    second: LeaseId,
}

impl Fixture {
    async fn new(layout: Layout) -> Self {
        let trap = Arc::default();
        let shared = Arc::clone(&trap);
        let new_hook = move || Trapper { trap: Arc::clone(&shared), by_xid: Mutex::default() };
        let proxy = Proxy::with_hook(server().member(0).unwrap().port(), new_hook).unwrap();
        let store = open_at(&[proxy.endpoint()], &with!(patient(), layout = layout)).await;
        let prefix = prefix();
        let key = Key::from(format!("{prefix}k"));
        // With the parent nodes in place, a write sends only one multi.
        written(&store, vec![], put(&key, "")).await;
        deleted(&store, &key).await;
        let (first, ttl) = store.grant(Duration::from_secs(40)).await.unwrap();
        let (second, _) = store.grant(ttl).await.unwrap();
        Self { store, _proxy: proxy, trap, key, range: KeyRange::prefix(prefix.as_bytes()), first, second }
    }

    /// Runs a call until the server has replied to its request with this opcode.
    async fn hold_reply(&self, opcode: i32, call: impl Future) -> HeldReply {
        let (caught, reply) = oneshot::channel();
        *self.trap.lock().unwrap() = Some(Trap { opcode, caught });
        tokio::select! {
            reply = reply => reply.unwrap(),
            _ = call => panic!("the call returned without its reply"),
        }
    }

    /// Puts the key, and loses the reply.
    async fn lose_put(&self, guards: Vec<Guard>, lease: &LeaseId) {
        let batch = Batch { guards, ops: vec![put_held(&self.key, "v", lease)] };
        let mut commit = self.store.commit(&batch);
        drop(self.hold_reply(MULTI, &mut commit).await);
        assert_eq!(commit.await.unwrap_err().retry(), kvdb_core::Retry::Ambiguous);
    }

    async fn put(&self, lease: &LeaseId) {
        written(&self.store, vec![], put_held(&self.key, "v", lease)).await;
    }

    async fn assert_lease(&self, lease: &LeaseId) {
        assert_eq!(get(&self.store, &self.key).await.unwrap().lease.as_ref(), Some(lease), "get");
        assert_eq!(listed(&self.store, &self.range).await.0[0].lease.as_ref(), Some(lease), "list");
    }
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_read_that_overtakes_the_reply_to_a_put_reports_its_lease() {
    let test = Fixture::new(Layout::Native).await;
    let mut feed = watch(&test.store, test.range.clone(), None).await;
    // The first put creates the key, and the second one moves it. Both calls are dropped before their reply.
    for lease in [&test.first, &test.second] {
        let reply = test.hold_reply(MULTI, test.put(lease)).await;
        let Changes::Batch { changes, .. } = next(&mut feed).await.unwrap() else { panic!("no batch") };
        let [Change::Put { entry, .. }] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!(entry.lease.as_ref(), Some(lease));
        test.assert_lease(lease).await;
        reply.deliver();
        test.store.keep_alive(lease).await.unwrap();
        test.assert_lease(lease).await;
    }
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_late_read_reports_the_lease_that_the_key_had() {
    let test = Fixture::new(Layout::Native).await;
    test.put(&test.first).await;
    let mut read = Box::pin(get(&test.store, &test.key));
    let reply = test.hold_reply(GET_DATA, &mut read).await;
    test.put(&test.second).await;
    reply.deliver();
    assert_eq!(read.await.unwrap().lease.as_ref(), Some(&test.first));

    let mut read = Box::pin(get(&test.store, &test.key));
    let reply = test.hold_reply(GET_DATA, &mut read).await;
    test.store.revoke(&test.second).await.unwrap();
    reply.deliver();
    assert_eq!(read.await.unwrap().lease.as_ref(), Some(&test.second));
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_rejected_put_never_gives_the_key_its_lease() {
    let test = Fixture::new(Layout::Native).await;
    let absent = || vec![Guard::Absent(test.key.clone())];
    test.put(&test.first).await;
    let mut rejected = Box::pin(commit(&test.store, absent(), vec![put_held(&test.key, "v", &test.second)]));
    let reply = test.hold_reply(MULTI, &mut rejected).await;
    test.assert_lease(&test.first).await;
    reply.deliver();
    assert_eq!(rejected.await, Outcome::Conflict);
    test.assert_lease(&test.first).await;

    test.lose_put(absent(), &test.second).await;
    test.assert_lease(&test.first).await;
    test.store.revoke(&test.second).await.unwrap();
    test.assert_lease(&test.first).await;
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_put_whose_reply_is_lost_has_its_lease() {
    let test = Fixture::new(Layout::Native).await;
    test.lose_put(vec![], &test.first).await;
    test.assert_lease(&test.first).await;
    // The earlier put with the same value is not mistaken for the later one.
    test.put(&test.second).await;
    test.lose_put(vec![], &test.second).await;
    test.assert_lease(&test.second).await;
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_key_that_was_moved_without_a_reply_ends_with_its_new_lease() {
    for ends_with_new_lease in [false, true] {
        let test = Fixture::new(Layout::Native).await;
        test.put(&test.first).await;
        test.lose_put(vec![], &test.second).await;
        test.store.revoke(if ends_with_new_lease { &test.second } else { &test.first }).await.unwrap();
        assert_eq!(get(&test.store, &test.key).await.is_none(), ends_with_new_lease);
    }
}

/// The plain layout keeps a znode ephemeral if it seems to belong to another program.
#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_put_without_a_lease_detaches_a_key_whose_reply_was_lost() {
    let test = Fixture::new(Layout::Plain).await;
    test.lose_put(vec![], &test.first).await;
    let entry = written(&test.store, vec![], put(&test.key, "permanent")).await;
    assert_eq!(entry.lease, None);
    test.store.revoke(&test.first).await.unwrap();
    assert_eq!(get(&test.store, &test.key).await, Some(entry));
}
