//! Tests that an expired session is replaced, and that a stopped server doesn't make calls hang.

use kvdb_core::KvdbExt;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn an_expired_session_is_recreated_once_for_all_callers() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().client_proxy()).unwrap();
    let config = with!(ZooKeeperConfig::default(), session_timeout = Duration::from_secs(5));
    let store = open_at(&own.endpoints(), &config).await;
    let key = Key::from("d/k");
    drop(written(&store, vec![], put(&key, "1")).await);
    until("what opening asked is over", async || own.sessions().unwrap().len() == 1).await;
    let session = *own.sessions().unwrap().iter().next().unwrap();
    let member = own.member(0).unwrap();
    let proxy = member.client_proxy().unwrap();
    proxy.cut().unwrap();
    own.expired(session).unwrap();
    proxy.heal().unwrap();
    let read = Read::default();
    let calls = (0..20).map(|_| async {
        until("the store replies again", async || store.get(&key, &read).await.is_ok()).await;
    });
    futures_util::future::join_all(calls).await;
    assert_eq!(own.sessions().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_stopped_server_hangs_no_call() {
    let (proxy, address) = proxy();
    let second = Duration::from_secs(1);
    let config = with!(ZooKeeperConfig::default(), session_timeout = 3 * second, dial_timeout = second);
    let store = open_at(&[address], &config).await;
    let key = Key::from(format!("{}k", prefix()));
    drop(written(&store, vec![], put(&key, "1")).await);
    proxy.stall();
    let batch = Batch { guards: vec![], ops: vec![put(&key, "2")] };
    for _ in 0..2 {
        let read = tokio::time::timeout(SOON, store.get(&key, &Read::default())).await.expect("a reply in time");
        assert_eq!(read.unwrap_err().retry(), kvdb_core::Retry::Safe);
        let write = tokio::time::timeout(SOON, store.commit(&batch)).await.expect("a reply in time");
        assert_eq!(*write.unwrap_err().kind(), ErrorKind::Unavailable);
    }
    proxy.heal().unwrap();
    until("the store replies again", async || store.commit(&batch).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_slow_upload_is_not_silence() {
    let (proxy, address) = proxy();
    let kv = handle_at(&[address], &new_domain(), Options::new()).await;
    kv.put("k", "small").await.unwrap();
    let connections = proxy.connections();
    proxy.limit(200_000);
    kv.put("k", vec![b'v'; 900_000]).await.unwrap();
    assert_eq!(proxy.connections(), connections);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn an_upload_that_stalls_ends_before_the_session_and_is_not_called_too_large() {
    let relay = relay::Relay::to(server());
    let kv = handle_at(&[relay.endpoint()], &new_domain(), Options::new()).await;
    let lock = kv.lock("job").ttl(Duration::from_secs(10)).await.unwrap();
    // The upload begins when the first keep-alive is due.
    tokio::time::sleep(Duration::from_millis(3_300)).await;
    relay.before("stalls", std::future::pending());
    let error = kv.put("k", "stalls".repeat(150_000)).lease(lock.lease.as_ref().unwrap()).await.unwrap_err();
    assert!(error == ErrorKind::Unavailable && !error.message().contains("jute.maxbuffer"), "{error}");
    let fenced = async || kv.put("fenced", "1").fenced_by(&lock).await.is_ok();
    until("the session has resumed", fenced).await;
    assert!(lock.is_held());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn an_expired_session_leaves_no_record_of_its_keys() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().client_proxy()).unwrap();
    let store = open_at(&own.endpoints(), &patient()).await;
    let (lease, _) = store.grant(Duration::from_secs(4)).await.unwrap();
    let key = Key::from("d/k");
    drop(written(&store, vec![], Op::Put { key, value: "1".into(), lease: Some(lease), previous: false }).await);
    assert!(format!("{store:?}").contains("attached: 1"), "{store:?}");
    own.member(0).unwrap().client_proxy().unwrap().cut().unwrap();
    until("the key is forgotten", async || format!("{store:?}").contains("attached: 0")).await;
}
