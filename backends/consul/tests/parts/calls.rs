//! Short functions for the calls of a store without history. ZooKeeper's tests include this file, too.

use super::*;

/// Returns a directory that no other test uses.
pub(super) fn prefix() -> String {
    format!("t{:016x}/", rand::random::<u64>())
}

pub(super) fn put(key: &Key, value: &str) -> Op {
    Op::Put { key: key.clone(), value: value.to_owned().into(), lease: None, previous: false }
}

pub(super) fn put_held(key: &Key, value: &str, lease: &LeaseId) -> Op {
    Op::Put { key: key.clone(), value: value.to_owned().into(), lease: Some(lease.clone()), previous: false }
}

pub(super) fn delete(key: &Key) -> Op {
    Op::Delete { key: key.clone(), previous: true }
}

/// Commits one put. Returns its entry.
pub(super) async fn written(store: &dyn Backend, guards: Vec<Guard>, op: Op) -> Entry {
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
pub(super) async fn deleted(store: &dyn Backend, key: &Key) -> (Revision, Option<Entry>) {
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

pub(super) async fn kind<T: std::fmt::Debug>(reply: impl Future<Output = kvdb_core::Result<T>>) -> ErrorKind {
    reply.await.unwrap_err().kind().clone()
}

pub(super) async fn watch(store: &dyn Backend, range: KeyRange, after: Option<Revision>) -> Feed {
    store.watch(&WatchSpec::new(range, after, true)).await.unwrap()
}

pub(super) async fn next(feed: &mut Feed) -> kvdb_core::Result<Changes> {
    tokio::time::timeout(SOON, feed.changes.next()).await.expect("a step in time").expect("the feed goes on")
}

/// Returns the next batch as `+key=value` and `-key`.
pub(super) async fn next_batch(feed: &mut Feed) -> (Revision, Vec<String>) {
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

#[tokio::test]
#[ignore = "needs the server: ./test consul zookeeper"]
async fn a_closed_handle_ends_its_feeds_and_refuses_calls() {
    let store = open().await;
    let mut feed = watch(&store, KeyRange::prefix(prefix().as_bytes()), None).await;
    store.close().await.unwrap();
    assert_eq!(*next(&mut feed).await.unwrap_err().kind(), ErrorKind::Closed);
    assert!(feed.changes.next().await.is_none());
    assert_eq!(kind(store.get(&"k".into(), &Read::default())).await, ErrorKind::Closed);
    assert_eq!(kind(store.commit(&Batch::default())).await, ErrorKind::Closed);
    assert_eq!(kind(store.grant(Duration::from_secs(10))).await, ErrorKind::Closed);
}
