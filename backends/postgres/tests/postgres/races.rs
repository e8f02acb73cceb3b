//! Tests concurrent writes from several handles, and the watches that observe them.

use std::assert_matches;
use std::sync::Arc;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn of_several_handles_that_create_a_key_one_wins() {
    let config = with!(owner(), connections = 2);
    let stores = futures_util::future::join_all((0..6).map(|_| open(server(), &config))).await;
    let stores: Vec<Arc<PostgresBackend>> = stores.into_iter().map(Arc::new).collect();
    for round in 0..50 {
        let key = format!("k{round}");
        let races = stores.iter().map(|store| {
            let (store, key) = (Arc::clone(store), key.clone());
            tokio::spawn(
                async move { commit(&store, vec![Guard::Absent(Key::from(&*key))], put(&key, "x", None)).await },
            )
        });
        let outcomes = futures_util::future::join_all(races).await;
        let won = outcomes
            .into_iter()
            .filter(|outcome| matches!(outcome.as_ref().unwrap().as_ref().unwrap(), Outcome::Committed { .. }));
        assert_eq!(won.count(), 1, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_watch_delivers_the_writes_of_all_handles_once_and_in_order() {
    let config = with!(owner(), connections = 2);
    let stores = futures_util::future::join_all((0..4).map(|_| open(server(), &config))).await;
    let mut feed = watch(&stores[0], KeyRange::prefix(b"d/"), None).await;
    let writes = stores.iter().enumerate().map(|(task, store)| async move {
        for number in 0..100 {
            write(store, &format!("d/{task}/{number}"), "x").await;
        }
    });
    let (_, delivered) = tokio::join!(futures_util::future::join_all(writes), async {
        let mut delivered = Vec::new();
        while delivered.len() < 400 {
            let next = tokio::time::timeout(SOON, feed.changes.next()).await.unwrap();
            if let Changes::Batch { revision, changes } = next.unwrap().unwrap() {
                assert_eq!(changes.len(), 1);
                delivered.push(revision);
            }
        }
        delivered
    });
    assert!(delivered.windows(2).all(|two| two[0] < two[1]));
}

/// Every write wakes a watch of such a range. Without progress, the watch could not resume once the history has moved on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_quiet_watch_reports_progress_although_others_write_all_the_time() {
    let store = Arc::new(open(server(), &owner()).await);
    let mut quiet = watch(&store, KeyRange::prefix(b"quiet"), None).await;
    let writer = Arc::clone(&store);
    let writing = tokio::spawn(async move {
        loop {
            write(&writer, "busy", "x").await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let next = tokio::time::timeout(SOON, quiet.changes.next()).await.expect("progress in time");
    let reached = next.unwrap().unwrap();
    assert_matches!(reached, Changes::Progress(revision) if revision > quiet.revision);
    writing.abort();
}

/// A burst of calls keeps one such future for each.
#[tokio::test]
async fn a_pending_write_is_small() {
    let store = PostgresBackend::open(&["127.0.0.1:1".to_owned()], &owner()).await.unwrap();
    let batch = Batch::default();
    let txn = kvdb_core::NativeTxn::default();
    let lease = LeaseId::Number(1);
    let sizes = [
        size_of_val(&*store.commit(&batch)),
        size_of_val(&*store.native_txn(&txn)),
        size_of_val(&*store.grant(SOON)),
        size_of_val(&*store.keep_alive(&lease)),
        size_of_val(&*store.revoke(&lease)),
    ];
    assert!(sizes.iter().all(|size| *size < 8 << 10), "{sizes:?}");
}
