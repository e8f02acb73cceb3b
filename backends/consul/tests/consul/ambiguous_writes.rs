//! Tests how the backend finds out whether a write was applied after its reply was lost.

use super::*;
use kvdb_core::Retry;

/// Runs a commit whose reply is lost, and then ends the fault.
async fn with_lost_reply(proxy: &Proxy, store: &ConsulBackend, ops: Vec<Op>) -> kvdb_core::Result<Outcome> {
    let batch = Batch { guards: vec![], ops };
    let swallowed = proxy.bytes_swallowed();
    proxy.drop_replies(SOON);
    let heal = async {
        while proxy.bytes_swallowed() == swallowed {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        proxy.heal().unwrap();
    };
    tokio::time::timeout(SOON, futures_util::future::join(store.commit(&batch), heal)).await.unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_write_whose_reply_is_lost_is_known_by_its_number() {
    // On the shared server, a deletion of another test can overwrite the marker.
    let own = Consul::start(ConsulSetup::default()).unwrap();
    let proxy = Proxy::start(own.member(0).unwrap().port()).unwrap();
    let address = format!("http://127.0.0.1:{}", proxy.port());
    let store = open_at(&[address], &ConsulConfig::default()).await;
    let prefix = prefix();
    let (a, b) = (Key::from(format!("{prefix}a")), Key::from(format!("{prefix}b")));
    let first = written(&store, vec![], put(&a, "same")).await;
    let outcome = with_lost_reply(&proxy, &store, vec![put(&a, "same"), put(&b, "2")]).await.unwrap();
    let Outcome::Committed { revision, results } = outcome else { panic!("a conflict") };
    let entries = results.into_iter().map(|result| match result {
        OpResult::Put { entry, .. } => entry,
        other => panic!("{other:?}"),
    });
    let entries: Vec<Entry> = entries.collect();
    assert!(revision > first.modified);
    assert_eq!((entries[0].created, entries[0].modified), (first.created, revision));
    assert_eq!(vec![get(&store, &a).await.unwrap(), get(&store, &b).await.unwrap()], entries);
    let gone = Op::Delete { key: a.clone(), previous: false };
    let outcome = with_lost_reply(&proxy, &store, vec![gone]).await.unwrap();
    let Outcome::Committed { revision: at, results } = outcome else { panic!("a conflict") };
    assert_eq!(results, [OpResult::Deleted { removed: 1, previous: None }]);
    assert!(at > revision && get(&store, &a).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_write_that_nothing_proves_stays_ambiguous() {
    let (proxy, address) = proxy();
    let store = open_at(&[address], &ConsulConfig::default()).await;
    let key = Key::from(format!("{}k", prefix()));
    drop(written(&store, vec![], put(&key, "1")).await);
    // Only the lost reply had the previous entry.
    let error = with_lost_reply(&proxy, &store, vec![delete(&key)]).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous);
    assert!(matches!(error.kind(), ErrorKind::Unavailable), "{error:?}");
}
