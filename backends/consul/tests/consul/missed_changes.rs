//! Tests that watches detect changes that don't wake a blocking query, such as the deletion of a parent directory, a
//! restore, or a write while the leader is frozen.

use super::*;
use futures_util::future::join_all;

/// No query ends by its wait time during a test.
fn patient() -> ConsulConfig {
    with!(ConsulConfig::default(), watch_wait = Duration::from_secs(600))
}

/// Fills a directory with the key `k` and the tombstone of another one.
async fn with_tombstone(store: &ConsulBackend, directory: &str) -> Entry {
    let old = Key::from(format!("{directory}old"));
    written(store, vec![], put(&old, "1")).await;
    deleted(store, &old).await;
    written(store, vec![], put(&format!("{directory}k").into(), "1")).await
}

fn delete_tree(prefix: &str) {
    assert_eq!(server().http("DELETE", &format!("/v1/kv/{prefix}?recurse"), b"").unwrap().0, 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn the_deletion_of_a_parent_reaches_own_and_shared_queries() {
    let (store, parent) = (open_at(&server().endpoints(), &patient()).await, prefix());
    let mut feeds = Vec::new();
    for at in 0..10 {
        let directory = format!("{parent}{at}/");
        let entry = with_tombstone(&store, &directory).await;
        feeds.push((watch(&store, KeyRange::prefix(directory.as_bytes()), None).await, entry));
    }
    delete_tree(&parent);
    join_all(feeds.into_iter().map(async |(mut feed, entry)| {
        let (revision, changes) = next_batch(&mut feed).await;
        assert_eq!(changes, [format!("-{}", entry.key)]);
        assert!(revision > feed.revision);
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn the_past_is_refused_after_the_deletion_of_a_parent() {
    let (store, parent) = (open().await, prefix());
    let directory = format!("{parent}d/");
    let entry = with_tombstone(&store, &directory).await;
    delete_tree(&parent);
    let spec = WatchSpec::new(KeyRange::prefix(directory.as_bytes()), Some(entry.modified), false);
    assert!(matches!(kind(store.watch(&spec)).await, ErrorKind::Compacted { oldest } if oldest > entry.modified));
}

/// A watch starts with a read beside its feed. The feed must delete each key of that read.
#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn a_short_lived_key_that_only_a_read_has_seen_is_deleted_by_the_feed() {
    let (store, prefix) = (open_at(&server().endpoints(), &patient()).await, prefix());
    let key = Key::from(format!("{prefix}k"));
    let tree = KeyRange::prefix(prefix.as_bytes());
    let feeds = [watch(&store, tree.clone(), None).await, watch(&store, KeyRange::single(key.clone()), None).await];
    written(&store, vec![], put(&key, "1")).await;
    store.list(&tree, &Scan::default()).next().await.unwrap().unwrap();
    get(&store, &key).await.unwrap();
    deleted(&store, &key).await;
    for mut feed in feeds {
        assert_eq!(next_batch(&mut feed).await.1, [format!("+{key}=1")]);
        assert_eq!(next_batch(&mut feed).await.1, [format!("-{key}")]);
    }
}

/// A mock has the same index for another value, as a new cluster can after a restore.
#[tokio::test(flavor = "multi_thread")]
async fn another_value_at_the_same_index_is_a_gap() {
    let restored = std::sync::atomic::AtomicBool::new(false);
    let address = shared_server::mock(move |request| {
        let waits = request.contains("index=");
        match (restored.fetch_or(waits, std::sync::atomic::Ordering::SeqCst), waits) {
            (false, false) => Some(("", r#"[{"Key":"k","Flags":0,"Value":"MQ==","CreateIndex":5,"ModifyIndex":5}]"#)),
            (true, true) => None,
            _ => Some(("", r#"[{"Key":"k","Flags":0,"Value":"Mg==","CreateIndex":5,"ModifyIndex":5}]"#)),
        }
    });
    let store = open_at(&[address], &patient()).await;
    let mut feed = watch(&store, KeyRange::single("k".into()), None).await;
    assert!(matches!(next(&mut feed).await.unwrap(), Changes::Resync { present, .. } if present[0].value == "2"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_restore_during_an_outage_is_delivered_when_that_ends() {
    let own = Consul::start(ConsulSetup::default().durable().client_proxy()).unwrap();
    let (member, key) = (own.member(0).unwrap(), Key::from("k"));
    let store = open_at(&own.endpoints(), &patient()).await;
    let old = written(&store, vec![], put(&key, "1")).await;
    let snapshot = own.snapshot().unwrap();
    written(&store, vec![], put(&key, "2")).await;
    let mut feed = watch(&store, KeyRange::single(key), None).await;
    own.restore(&snapshot).unwrap();
    let proxy = member.client_proxy().unwrap();
    let interrupt = async {
        until("the watch asks again", async || proxy.requests("GET", "/v1/kv/k") > 1).await;
        proxy.reset();
    };
    let delivered = tokio::join!(next(&mut feed), interrupt).0.unwrap();
    assert!(matches!(delivered, Changes::Resync { present, .. } if present == [old]));
}

mod deployments {
    use super::*;

    /// Freezes the leader while ten watches wait. `agents` are counted from the leader on.
    async fn watches_leave_a_frozen_leader(agents: &[usize]) {
        let own = Consul::start(ConsulSetup::default().nodes(3).client_proxy()).unwrap();
        let leader = own.leader().unwrap();
        let member = |at: usize| own.member((leader + at) % 3).unwrap();
        let endpoints: Vec<_> = agents.iter().map(|at| member(*at).endpoint().to_owned()).collect();
        let (store, key) = (open_at(&endpoints, &patient()).await, Key::from("k"));
        written(&store, vec![], put(&key, "1")).await;
        let mut feeds = join_all((0..10).map(|_| watch(&store, KeyRange::single(key.clone()), None))).await;
        let delivered = tokio::spawn(async move { join_all(feeds.iter_mut().map(|feed| feed.changes.next())).await });
        // Ten reads, eight own queries, and the list and the query that the others share.
        until("the agent has answered 20 reads", async || {
            member(agents[0]).client_proxy().unwrap().requests("GET", "/v1/kv/k") >= 20
        })
        .await;
        member(0).pause().unwrap();
        let batch = Batch { guards: vec![], ops: vec![put(&key, "2")] };
        let write = async {
            while !matches!(tokio::time::timeout(Duration::from_secs(1), store.commit(&batch)).await, Ok(Ok(_))) {}
        };
        tokio::time::timeout(3 * SOON, write).await.unwrap();
        let wrote = std::time::Instant::now();
        // A follower gives up its connection to the leader only after 10 s or more.
        let delivered = tokio::time::timeout(Duration::from_secs(5), delivered).await.unwrap().unwrap();
        eprintln!("delivered {:?} after the write", wrote.elapsed());
        assert!(delivered.iter().all(|changes| matches!(changes, Some(Ok(Changes::Batch { .. })))), "{delivered:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: consul; run: soak-timing"]
    async fn watches_on_a_frozen_leader_move_to_another_agent() {
        watches_leave_a_frozen_leader(&[0, 1, 2]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: consul; run: soak-timing"]
    async fn watches_that_a_follower_forwards_move_to_the_new_leader() {
        watches_leave_a_frozen_leader(&[1]).await;
    }
}
