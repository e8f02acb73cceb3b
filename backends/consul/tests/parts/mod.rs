//! Helpers: one shared server, a new directory for each test, and short functions for calls.

mod agents;
mod counts;
mod leases;
mod reads;
mod rights;
mod settle;
mod watches;
mod writes;

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::StreamExt;
use kvdb_consul::{ConsulBackend, ConsulConfig};
use kvdb_core::{
    Backend, Batch, Change, Changes, Entry, ErrorKind, Feed, Guard, Key, KeyRange, LeaseId, Op, OpResult, Outcome,
    Read, Revision, Scan, WatchSpec,
};
use kvdb_servers::{Consul, ConsulSetup, Proxy};

/// How long a test waits for something that must happen.
const SOON: Duration = Duration::from_secs(20);

/// The server of all tests that do not stop or change it.
fn server() -> &'static Consul {
    static SERVER: OnceLock<Consul> = OnceLock::new();
    SERVER.get_or_init(|| Consul::start(ConsulSetup::default()).unwrap())
}

async fn open_at(endpoints: &[String], config: &ConsulConfig) -> ConsulBackend {
    ConsulBackend::open(endpoints, config).await.unwrap()
}

async fn open() -> ConsulBackend {
    open_at(&server().endpoints(), &ConsulConfig::default()).await
}

/// A proxy before the shared server, and its address.
fn proxy() -> (Proxy, String) {
    let port = server().endpoints()[0].rsplit_once(':').unwrap().1.parse().unwrap();
    let proxy = Proxy::start(port).unwrap();
    let address = format!("http://127.0.0.1:{}", proxy.port());
    (proxy, address)
}

/// Returns a directory that no other test uses.
fn prefix() -> String {
    format!("t{:016x}/", rand::random::<u64>())
}

fn put(key: &Key, value: &str) -> Op {
    Op::Put { key: key.clone(), value: value.to_owned().into(), lease: None, previous: false }
}

fn put_held(key: &Key, value: &str, lease: &LeaseId) -> Op {
    Op::Put { key: key.clone(), value: value.to_owned().into(), lease: Some(lease.clone()), previous: false }
}

fn delete(key: &Key) -> Op {
    Op::Delete { key: key.clone(), previous: true }
}

async fn commit(store: &ConsulBackend, guards: Vec<Guard>, ops: Vec<Op>) -> Outcome {
    store.commit(&Batch { guards, ops }).await.unwrap()
}

/// Commits one put. Returns its entry.
async fn written(store: &ConsulBackend, guards: Vec<Guard>, op: Op) -> Entry {
    match commit(store, guards, vec![op]).await {
        Outcome::Committed { revision, results } => match results.into_iter().next() {
            Some(OpResult::Put { entry, .. }) => {
                assert_eq!(entry.modified, revision);
                entry
            }
            other => panic!("{other:?}"),
        },
        Outcome::Conflict => panic!("a conflict"),
    }
}

/// Commits one deletion. Returns its revision and the previous entry.
async fn deleted(store: &ConsulBackend, key: &Key) -> (Revision, Option<Entry>) {
    match commit(store, vec![], vec![delete(key)]).await {
        Outcome::Committed { revision, results } => match results.into_iter().next() {
            Some(OpResult::Deleted { removed, previous }) => {
                assert_eq!(removed, u64::from(previous.is_some()));
                (revision, previous)
            }
            other => panic!("{other:?}"),
        },
        Outcome::Conflict => panic!("a conflict"),
    }
}

async fn get(store: &ConsulBackend, key: &Key) -> Option<Entry> {
    store.get(key, &Read::default()).await.unwrap().entry
}

async fn names(store: &ConsulBackend, range: &KeyRange) -> Vec<String> {
    let mut scan = Scan::default();
    scan.keys_only = true;
    let pages: Vec<_> = store.list(range, &scan).collect().await;
    pages.into_iter().flat_map(|page| page.unwrap().names).map(|key| key.to_string()).collect()
}

async fn kind<T: std::fmt::Debug>(reply: impl Future<Output = kvdb_core::Result<T>>) -> ErrorKind {
    reply.await.unwrap_err().kind().clone()
}

async fn watch(store: &ConsulBackend, range: KeyRange, after: Option<Revision>) -> Feed {
    store.watch(&WatchSpec::new(range, after, true)).await.unwrap()
}

async fn next(feed: &mut Feed) -> kvdb_core::Result<Changes> {
    tokio::time::timeout(SOON, feed.changes.next()).await.expect("a step in time").expect("the feed goes on")
}

/// Returns the next batch as `+key=value` and `-key`.
async fn next_batch(feed: &mut Feed) -> (Revision, Vec<String>) {
    match next(feed).await.unwrap() {
        Changes::Batch { revision, changes } => {
            let delivered = |change: &Change| match change {
                Change::Put { entry, .. } => format!("+{}={}", entry.key, String::from_utf8_lossy(&entry.value)),
                Change::Delete { key, revision: at, .. } => {
                    assert_eq!(*at, revision);
                    format!("-{key}")
                }
            };
            (revision, changes.iter().map(delivered).collect())
        }
        other => panic!("{other:?}"),
    }
}
