//! Tests of ZooKeeper 3.8, whose events have no zxid.

use super::*;
use kvdb_core::{Event, Kvdb, KvdbExt, Options};
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper, zookeeper-3.8; run: gate"]
async fn zookeeper_3_8_serves_both_layouts() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().version_3_8()).unwrap();
    for layout in [Layout::Native, Layout::Plain] {
        let config = with!(ZooKeeperConfig::default(), layout = layout);
        let store = Arc::new(open_at(&own.endpoints(), &config).await);
        let kv = kvdb_test_helpers::open_handle("zookeeper", store, &format!("{layout:?}"), &Options::new()).unwrap();
        let mut watch = kv.watch_tree("d").await.unwrap();
        let made = kv.create("d/k", "1").await.unwrap();
        let next = async |watch: &mut kvdb_core::Watch| loop {
            let event = tokio::time::timeout(SOON, watch.next()).await.expect("an event in time");
            match event.expect("the watch goes on").unwrap() {
                Event::Put(pair) => return (pair.key.clone(), pair.text().map(str::to_owned), pair.modified_index),
                Event::Delete(pair) => return (pair.key.clone(), None, pair.modified_index),
                _ => {}
            }
        };
        assert_eq!(next(&mut watch).await, ("d/k".to_owned(), Some("1".to_owned()), made.modified_index));
        let set = kv.put("d/k", "2").if_unchanged(&made).await.unwrap();
        assert_eq!(next(&mut watch).await, ("d/k".to_owned(), Some("2".to_owned()), set.modified_index));
        assert_eq!(*kv.put("d/k", "3").if_unchanged(&made).await.unwrap_err().kind(), ErrorKind::Modified);
        let listed = kv.list("").await.unwrap();
        assert_eq!(listed.iter().map(|pair| (&*pair.key, pair.text())).collect::<Vec<_>>(), [("d/k", Some("2"))]);
        let gone = kv.delete("d/k").await.unwrap();
        let (key, value, revision) = next(&mut watch).await;
        assert_eq!((&*key, value), ("d/k", None));
        // The server may already have removed the empty directory, in a later transaction.
        assert!(revision >= gone.modified_index, "{revision} for {gone:?}");
        let lock = kv.lock("job").await.unwrap();
        kv.put("d/k", "4").fenced_by(&lock).await.unwrap();
        lock.release().await.unwrap();
        kv.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper, zookeeper-3.8; run: gate"]
async fn zookeeper_3_8_reports_the_last_state_of_every_key_however_much_is_written() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().version_3_8()).unwrap();
    let store = open_at(&own.endpoints(), &ZooKeeperConfig::default()).await;
    let mut feed = watch(&store, KeyRange::prefix(b"d/"), None).await;
    let writer = open_at(&own.endpoints(), &ZooKeeperConfig::default()).await;
    let writing = tokio::spawn(async move {
        for round in 0..50 {
            for name in 0..10 {
                let key = Key::from(format!("d/{name}"));
                drop(written(&writer, vec![], put(&key, &round.to_string())).await);
            }
        }
        drop(written(&writer, vec![], put(&Key::from("d/last"), "")).await);
    });
    let (mut state, mut reached) = (std::collections::BTreeMap::new(), Revision::ZERO);
    while !state.contains_key("d/last") {
        let Changes::Batch { revision, changes } = next(&mut feed).await.unwrap() else { panic!("changes alone") };
        assert!(revision > reached, "{revision} after {reached}");
        for change in changes {
            let Change::Put { entry, .. } = change else { panic!("nothing is deleted") };
            assert!(entry.modified > reached && entry.modified <= revision);
            state.insert(entry.key.to_string(), entry.value);
        }
        reached = revision;
    }
    writing.await.unwrap();
    assert!(state.iter().all(|(key, value)| key == "d/last" || value == "49"), "{state:?}");
}

/// Pins ZOOKEEPER-4026. `zookeeper-client` sends `create2` inside a multi, which 3.8.0 skips in a newer server's log.
/// Once a newer `zookeeper-client` makes this test fail, the manual's warning ("Upgrade the servers") can go.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper, zookeeper-3.8; run: soak-load"]
async fn zookeeper_3_8_0_silently_lacks_the_keys_in_the_log_of_3_9() {
    let data = tempfile::tempdir().unwrap();
    let setup = ZooKeeperSetup::default().config(&format!("dataDir={}", data.path().display()));
    let connect = async |server: &ZooKeeper| {
        let store = Arc::new(open_at(&server.endpoints(), &ZooKeeperConfig::default()).await);
        kvdb_test_helpers::open_handle("zookeeper", store, "app", &Options::new()).unwrap()
    };
    let new = ZooKeeper::start(setup.clone()).unwrap();
    let kv = connect(&new).await;
    kv.put("in-snapshot", "1").await.unwrap();
    kv.close().await.unwrap();
    // A server writes a snapshot when it starts.
    new.restart().unwrap();
    let kv = connect(&new).await;
    kv.put("in-log", "1").await.unwrap();
    kv.put("in-snapshot", "2").await.unwrap();
    kv.close().await.unwrap();
    new.member(0).unwrap().kill().unwrap();

    let old = ZooKeeper::start(setup.version_3_8()).unwrap();
    let status = old.member(0).unwrap().word("srvr").unwrap();
    let has_fault = status.contains("version: 3.8.0") || status.contains("version: 3.8.1");
    assert!(has_fault, "this test needs 3.8.0 or 3.8.1, so set KVDB_SERVERS_ZOOKEEPER_3_8: {status}");
    let listed = connect(&old).await.list("").await.unwrap();
    let pairs: Vec<_> = listed.iter().map(|pair| (&*pair.key, pair.text())).collect();
    // The second value shows that the server has read the log beyond the missing key.
    assert_eq!(pairs, [("in-snapshot", Some("2"))]);
}
