//! Tests watches: how changes are batched, reconnection, starting from a past revision, and an index that moves
//! backwards.

use super::*;

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn a_transaction_is_one_batch_and_deletions_come_last() {
    let store = open().await;
    let prefix = prefix();
    let key = |name: &str| Key::from(format!("{prefix}{name}"));
    drop(commit(&store, vec![], vec![put(&key("a"), "1"), put(&key("b"), "1")]).await);
    let mut feed = watch(&store, KeyRange::prefix(prefix.as_bytes()), None).await;
    let ops = vec![delete(&key("a")), put(&key("z"), "2"), put(&key("b"), "2")];
    let Outcome::Committed { revision, .. } = commit(&store, vec![], ops).await else { panic!("a conflict") };
    let (at, delivered) = next_batch(&mut feed).await;
    assert_eq!(at, revision);
    assert_eq!(delivered, [format!("+{prefix}b=2"), format!("+{prefix}z=2"), format!("-{prefix}a")]);
    // A neighbouring key whose name begins with the same text is not in the directory.
    drop(written(&store, vec![], put(&Key::from(prefix.trim_end_matches('/')), "x")).await);
    drop(deleted(&store, &key("z")).await);
    assert_eq!(next_batch(&mut feed).await.1, [format!("-{prefix}z")]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn changes_while_the_agent_is_gone_are_delivered_in_one_batch() {
    let (proxy, address) = proxy();
    let store = open_at(&[address], &ConsulConfig::default()).await;
    let beside = open().await;
    let prefix = prefix();
    let key = |name: &str| Key::from(format!("{prefix}{name}"));
    let old = written(&beside, vec![], put(&key("again"), "1")).await;
    drop(written(&beside, vec![], put(&key("gone"), "1")).await);
    let mut feed = watch(&store, KeyRange::prefix(prefix.as_bytes()), None).await;
    proxy.cut().unwrap();
    drop(deleted(&beside, &key("gone")).await);
    drop(deleted(&beside, &key("again")).await);
    let new = written(&beside, vec![], put(&key("again"), "2")).await;
    let last = written(&beside, vec![], put(&key("new"), "3")).await;
    proxy.heal().unwrap();
    let Changes::Batch { revision, changes } = next(&mut feed).await.unwrap() else { panic!("no batch") };
    assert_eq!(revision, last.modified);
    let expected = [
        // A key that was deleted and created again is one put with the new created revision.
        Change::Put { entry: new, previous: Some(old) },
        Change::Put { entry: last, previous: None },
    ];
    assert_eq!(changes[..2], expected);
    assert!(matches!(&changes[2..], [Change::Delete { key: gone, previous: Some(_), .. }] if *gone == key("gone")));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-timing"]
async fn a_connection_that_died_unnoticed_is_given_up() {
    let gateway = gateway::Gateway::start();
    let store = gateway.open(&with!(ConsulConfig::default(), watch_wait = Duration::from_secs(1))).await;
    let prefix = prefix();
    let mut feed = watch(&store, KeyRange::prefix(prefix.as_bytes()), None).await;
    // Only blocking queries get no reply.
    gateway.reply(|path| {
        if path.contains("index=") {
            std::thread::sleep(2 * SOON);
        }
        None
    });
    drop(written(&store, vec![], put(&Key::from(format!("{prefix}k")), "1")).await);
    assert_eq!(next_batch(&mut feed).await.1, [format!("+{prefix}k=1")]);
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn the_past_is_granted_only_if_nothing_has_changed_since() {
    let store = open().await;
    let prefix = prefix();
    let range = KeyRange::prefix(prefix.as_bytes());
    let (a, b) = (Key::from(format!("{prefix}a")), Key::from(format!("{prefix}b")));
    let first = written(&store, vec![], put(&a, "1")).await;
    let second = written(&store, vec![], put(&b, "1")).await;
    let spec = |after| WatchSpec::new(range.clone(), Some(after), false);
    assert!(
        matches!(kind(store.watch(&spec(first.modified))).await, ErrorKind::Compacted { oldest } if oldest == second.modified)
    );
    let mut feed = watch(&store, range.clone(), Some(second.modified)).await;
    assert_eq!(next(&mut feed).await.unwrap(), Changes::Progress(second.modified));
    let (revision, _) = deleted(&store, &a).await;
    assert_eq!(next_batch(&mut feed).await, (revision, vec![format!("-{a}")]));
    assert!(matches!(kind(store.watch(&spec(second.modified))).await, ErrorKind::Compacted { .. }));
    // Writes to other directories are no changes here.
    let elsewhere = written(&store, vec![], put(&Key::from("elsewhere"), "1")).await;
    let mut feed = watch(&store, range.clone(), Some(elsewhere.modified)).await;
    assert_eq!(next(&mut feed).await.unwrap(), Changes::Progress(elsewhere.modified));
    let far = Revision::new(elsewhere.modified.get() + 1_000_000);
    assert!(matches!(kind(store.watch(&spec(far))).await, ErrorKind::FutureRevision { current } if current < far));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn after_the_index_went_back_the_current_state_is_delivered() {
    let own = Consul::start(ConsulSetup::default().durable().client_proxy()).unwrap();
    let server = own.member(0).unwrap();
    let queries = || server.client_proxy().unwrap().requests("GET", "/v1/kv/d/");
    // An open query ends at once, not after its wait time.
    let config = with!(ConsulConfig::default(), watch_wait = Duration::from_secs(600));
    let store = open_at(&own.endpoints(), &config).await;
    let (kept, lost, back) = (Key::from("d/kept"), Key::from("d/lost"), Key::from("d/back"));
    drop(commit(&store, vec![], vec![put(&kept, "1"), put(&back, "1")]).await);
    let snapshot = own.snapshot().unwrap();
    drop(commit(&store, vec![], vec![put(&lost, "1"), put(&kept, "2"), delete(&back)]).await);
    let mut feed = watch(&store, KeyRange::prefix(b"d/"), None).await;
    let before = queries();
    let restore = async {
        while queries() == before {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        own.restore(&snapshot).unwrap();
    };
    let (delivered, ()) = futures_util::future::join(next(&mut feed), restore).await;
    let Changes::Resync { present, revision } = delivered.unwrap() else { panic!("no resync") };
    let present: Vec<String> = present.iter().map(|entry| entry.key.to_string()).collect();
    assert_eq!(present, ["d/back", "d/kept"]);
    // Further changes are delivered as usual.
    let next = written(&store, vec![], put(&lost, "3")).await;
    assert!(next.modified > revision);
    assert_eq!(next_batch(&mut feed).await, (next.modified, vec!["+d/lost=3".to_owned()]));
}

/// Consul sends the whole directory for each change.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_directory_that_changes_all_the_time_is_read_a_few_times_a_second() {
    let config = with!(ConsulConfig::default(), watch_rate = 2_000);
    let store = open_at(&server().endpoints(), &config).await;
    let prefix = prefix();
    let key = Key::from(format!("{prefix}large"));
    written(&store, vec![], put(&key, &"v".repeat(600))).await;
    let mut feed = watch(&store, KeyRange::prefix(prefix.as_bytes()), None).await;
    let begun = std::time::Instant::now();
    let writes = async {
        for number in 0..200 {
            written(&store, vec![], put(&key, &format!("{number}{}", "v".repeat(600)))).await;
        }
        written(&store, vec![], put(&Key::from(format!("{prefix}last")), "1")).await;
    };
    let read = async {
        let mut batches = 1;
        while !next_batch(&mut feed).await.1.iter().any(|change| change.ends_with("last=1")) {
            batches += 1;
        }
        batches
    };
    let (batches, ()) = tokio::time::timeout(SOON, futures_util::future::join(read, writes)).await.unwrap();
    // At this rate, about 950 bytes take half a second.
    let most = begun.elapsed().as_millis() / 400 + 2;
    assert!(batches <= most, "{batches} batches, {most} at most");
}
