//! Provides shorthand functions for calling a backend in tests.

use std::time::Duration;

use futures_util::StreamExt;
use kvdb_core::{
    Backend, Batch, Change, Changes, Entry, ErrorKind, Feed, Guard, Key, KeyRange, LeaseId, Op, OpResult, Outcome,
    Read, Revision, WatchSpec,
};

/// How long a test waits for the next step of a feed.
const SOON: Duration = Duration::from_secs(60);

/// Commits a batch, and returns its outcome.
pub async fn commit(store: &dyn Backend, guards: Vec<Guard>, ops: Vec<Op>) -> Outcome {
    try_commit(store, &Batch { guards, ops }).await.unwrap()
}

/// Repeats a call that can be repeated, as the engine does. On a busy machine a connection can break because pings are late.
pub async fn repeated<T, F>(call: impl Fn() -> F) -> kvdb_core::Result<T>
where
    F: Future<Output = kvdb_core::Result<T>>,
{
    loop {
        match call().await {
            Err(error) if *error.kind() == ErrorKind::Unavailable && error.retry() == kvdb_core::Retry::Safe => {}
            outcome => return outcome,
        }
    }
}

/// Commits a batch, and returns its outcome or error.
pub async fn try_commit(store: &dyn Backend, batch: &Batch) -> kvdb_core::Result<Outcome> {
    repeated(|| store.commit(batch)).await
}

/// Returns a directory that no other test uses.
pub fn prefix() -> String {
    format!("t{:016x}/", rand::random::<u64>())
}

/// Returns a put without a lease.
pub fn put(key: &Key, value: &str) -> Op {
    Op::Put { key: key.clone(), value: value.to_owned().into(), lease: None, previous: false }
}

/// Returns a put under a lease.
pub fn put_held(key: &Key, value: &str, lease: &LeaseId) -> Op {
    Op::Put { key: key.clone(), value: value.to_owned().into(), lease: Some(lease.clone()), previous: false }
}

/// Returns a deletion that asks for the previous entry.
pub fn delete(key: &Key) -> Op {
    Op::Delete { key: key.clone(), previous: true }
}

/// Commits one put. Returns its entry.
pub async fn written(store: &dyn Backend, guards: Vec<Guard>, op: Op) -> Entry {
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
pub async fn deleted(store: &dyn Backend, key: &Key) -> (Revision, Option<Entry>) {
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

/// Returns the kind of the error of a call that must fail.
pub async fn kind<T: std::fmt::Debug>(reply: impl Future<Output = kvdb_core::Result<T>>) -> ErrorKind {
    reply.await.unwrap_err().kind().clone()
}

/// Opens a feed with previous entries.
pub async fn watch(store: &dyn Backend, range: KeyRange, after: Option<Revision>) -> Feed {
    store.watch(&WatchSpec::new(range, after, true)).await.unwrap()
}

/// Returns the next step of a feed.
pub async fn next(feed: &mut Feed) -> kvdb_core::Result<Changes> {
    tokio::time::timeout(SOON, feed.changes.next()).await.expect("a step in time").expect("the feed goes on")
}

/// Returns the next batch as `+key=value` and `-key`.
pub async fn next_batch(feed: &mut Feed) -> (Revision, Vec<String>) {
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

/// Checks that a closed backend ends its feeds and refuses calls.
pub async fn check_close(store: &dyn Backend) {
    let mut feed = watch(store, KeyRange::prefix(prefix().as_bytes()), None).await;
    store.close().await.unwrap();
    assert_eq!(*next(&mut feed).await.unwrap_err().kind(), ErrorKind::Closed);
    assert!(feed.changes.next().await.is_none());
    assert_eq!(kind(store.get(&"k".into(), &Read::default())).await, ErrorKind::Closed);
    assert_eq!(kind(store.commit(&Batch::default())).await, ErrorKind::Closed);
    assert_eq!(kind(store.grant(Duration::from_secs(10))).await, ErrorKind::Closed);
}
