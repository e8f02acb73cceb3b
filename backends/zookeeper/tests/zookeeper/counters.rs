//! Tests znodes whose 32-bit counters are about to overflow. The tests set a counter by editing the server's log.

use kvdb_core::KvdbExt;

use super::*;

/// Restarts the server after replacing the last four bytes of the logged transaction that contains `marker`. For a creation, these
/// are the parent's count of creations, and for a write the znode's new version.
fn set_counter(server: &ZooKeeper, marker: &str, value: i32) {
    // A record has a checksum, a length, the transaction and an end mark.
    const FILE_HEAD: usize = 16;
    const RECORD_HEAD: usize = 12;
    let member = server.member(0).unwrap();
    member.kill().unwrap();
    let file = member.zookeeper_data().join("log.1");
    let mut log = std::fs::read(&file).unwrap();
    let found = log.windows(marker.len()).position(|bytes| bytes == marker.as_bytes()).unwrap();
    let mut start = FILE_HEAD;
    let end = loop {
        let length = u32::from_be_bytes(log[start + 8..start + RECORD_HEAD].try_into().unwrap());
        let end = start + RECORD_HEAD + length as usize;
        if end > found {
            break end;
        }
        start = end + 1;
    };
    log[end - 4..end].copy_from_slice(&value.to_be_bytes());
    let checksum = adler32(&log[start + RECORD_HEAD..end]);
    log[start..start + 8].copy_from_slice(&checksum.to_be_bytes());
    std::fs::write(file, log).unwrap();
    member.restart().unwrap();
}

fn adler32(bytes: &[u8]) -> u64 {
    let mut low = 1;
    let mut high = 0;
    for byte in bytes {
        low = (low + u64::from(*byte)) % 65_521;
        high = (high + low) % 65_521;
    }
    high << 16 | low
}

/// Starts a server whose log is small and has nothing after a transaction's fields.
fn editable() -> ZooKeeper {
    let setup = ZooKeeperSetup::default().property("zookeeper.digest.enabled", "false");
    ZooKeeper::start(setup.property("zookeeper.preAllocSize", "64")).unwrap()
}

/// Returns a handle in the plain layout, whose directory has seen this many creations.
async fn after_creations(server: &ZooKeeper, count: i32) -> Handle {
    let peer = peer::peer_at(&server.endpoints()[0]).await;
    for path in ["/app", "/app/marker"] {
        peer::create(&peer, path, &[peer::anyone(zookeeper::Permission::ALL)]).await;
    }
    set_counter(server, "/app/marker", count);
    handle_at(&server.endpoints(), "app", patient_options().set("layout", "plain")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn conditions_hold_while_a_directorys_version_turns_negative() {
    let server = editable();
    let kv = after_creations(&server, (1 << 30) - 3).await;
    let first = kv.put("k", "0").await.unwrap();
    let mut last = first.clone();
    for _ in 0..8 {
        last = kv.put("k", "1").if_unchanged(&last).await.unwrap();
    }
    assert_eq!(*kv.put("k", "2").if_unchanged(&first).await.unwrap_err().kind(), ErrorKind::Modified);
}

/// The server stops counting at `i32::MAX`, so a count check could no longer detect a recreated key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_directory_whose_count_is_exhausted_refuses_conditions_with_the_way_out() {
    let server = editable();
    let kv = after_creations(&server, i32::MAX - 2).await;
    let first = kv.put("k", "0").await.unwrap();
    let last = kv.put("k", "1").if_unchanged(&first).await.unwrap();
    let error = kv.put("k", "2").if_unchanged(&last).await.unwrap_err();
    assert!(error.message().contains("/app") && error.message().contains("new znode"), "{error}");
    assert_eq!(error.retry(), kvdb_core::Retry::Never);
    kv.put("k", "3").await.unwrap();
}

/// In a request, the version -1 matches every version.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_condition_on_the_version_minus_one_sees_a_concurrent_write() {
    let server = editable();
    let connect = async |endpoints: &[String]| handle_at(endpoints, "app", patient_options()).await;
    connect(&server.endpoints()).await.put("k", "first").await.unwrap();
    peer::peer_at(&server.endpoints()[0]).await.set_data("/app/k=", b"the marker", None).await.unwrap();
    set_counter(&server, "the marker", -1);
    let relay = relay::Relay::to(&server);
    let kv = connect(&[relay.endpoint()]).await;
    let rival = connect(&server.endpoints()).await;
    let read = kv.get("k").await.unwrap().unwrap();
    assert_eq!(read.version, Some(1 << 32));
    relay.before("outdated", async move { drop(rival.put("k", "theirs").await.unwrap()) });
    assert_eq!(*kv.put("k", "outdated").if_unchanged(&read).await.unwrap_err().kind(), ErrorKind::Modified);
    assert_eq!(kv.get("k").await.unwrap().unwrap().text(), Some("theirs"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_condition_on_the_version_minus_one_can_hold() {
    let server = editable();
    let peer = peer::peer_at(&server.endpoints()[0]).await;
    handle_at(&server.endpoints(), "app", patient_options()).await.put("k", "first").await.unwrap();
    peer.set_data("/app/k=", b"the marker", None).await.unwrap();
    set_counter(&server, "the marker", -1);
    let kv = handle_at(&server.endpoints(), "app", patient_options()).await;
    let read = kv.get("k").await.unwrap().unwrap();
    let written = kv.put("k", "mine").if_unchanged(&read).await.unwrap();
    assert_eq!((written.created_index, written.version), (read.created_index, Some(1)));
}
