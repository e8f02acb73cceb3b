//! Tests leases and the sessions behind them: expiry, revocation, TTL limits, and moving keys between leases.

use super::*;

const TTL: Duration = Duration::from_secs(1);

/// A TTL that survives a pause of the machine for 2 s. The connection of a shorter lease would break.
const LASTING: Duration = Duration::from_secs(5);

#[tokio::test]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_lease_ends_at_its_deadline_though_its_session_lives() {
    let store = open().await;
    let prefix = prefix();
    let key = |name: &str| Key::from(format!("{prefix}{name}"));
    let (short, ttl) = store.grant(LASTING).await.unwrap();
    assert_eq!(ttl, LASTING);
    let (kept, _) = store.grant(LASTING).await.unwrap();
    for (name, lease) in [("a", &short), ("b", &short), ("c", &kept)] {
        let entry = written(&store, vec![], put_held(&key(name), "1", lease)).await;
        assert_eq!(entry.lease.as_ref(), Some(lease));
        assert_eq!(get(&store, &key(name)).await, Some(entry));
    }
    let mut feed = watch(&store, KeyRange::prefix(prefix.as_bytes()), None).await;
    let keeping = async {
        loop {
            assert_eq!(repeated(|| store.keep_alive(&kept)).await.unwrap(), LASTING);
            tokio::time::sleep(TTL / 5).await;
        }
    };
    let delivered = tokio::select! {
        delivered = next_batch(&mut feed) => delivered.1,
        () = keeping => unreachable!(),
    };
    assert_eq!(delivered, [format!("-{}", key("a")), format!("-{}", key("b"))], "both in one batch");
    assert_eq!(kind(store.keep_alive(&short)).await, ErrorKind::LeaseNotFound);
    let batch = Batch { guards: vec![], ops: vec![put_held(&key("a"), "1", &short)] };
    assert_eq!(kind(store.commit(&batch)).await, ErrorKind::LeaseNotFound);
    assert!(get(&store, &key("c")).await.is_some());
    store.revoke(&kept).await.unwrap();
    assert_eq!(get(&store, &key("c")).await, None);
    assert_eq!(kind(store.revoke(&kept)).await, ErrorKind::LeaseNotFound);
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn leases_of_one_ttl_share_a_session_and_others_have_their_own() {
    let own = ZooKeeper::start(ZooKeeperSetup::default()).unwrap();
    let store = open_at(&own.endpoints(), &ZooKeeperConfig::default()).await;
    drop(get(&store, &"k".into()).await);
    let sessions = || async { own.sessions().unwrap().len() };
    until("what opening asked is over", async || sessions().await == 1).await;
    let mut leases = Vec::new();
    for seconds in [30, 30, 30, 20] {
        leases.push(store.grant(Duration::from_secs(seconds)).await.unwrap().0);
    }
    assert_eq!(sessions().await, 3);
    for lease in &leases[..3] {
        store.revoke(lease).await.unwrap();
    }
    until("a session without leases ends", async || sessions().await == 2).await;
    store.close().await.unwrap();
    until("a closed handle has no session", async || sessions().await == 0).await;
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_put_moves_a_key_from_lease_to_lease_and_to_none() {
    let store = open().await;
    let key = Key::from(format!("{}k", prefix()));
    let mut leases = Vec::new();
    for seconds in [30, 30, 20] {
        leases.push(store.grant(Duration::from_secs(seconds)).await.unwrap().0);
    }
    let [one, other, elsewhere] = &leases[..] else { panic!() };
    let first = written(&store, vec![], put_held(&key, "1", one)).await;
    let moved = written(&store, vec![], put_held(&key, "2", other)).await;
    assert_eq!((moved.created, &moved.lease), (first.created, &Some(other.clone())));
    store.revoke(one).await.unwrap();
    assert_eq!(get(&store, &key).await, Some(moved));
    // Attaching the key to another session recreates it.
    let again = written(&store, vec![], put_held(&key, "3", elsewhere)).await;
    assert!(again.created > first.created);
    let free = written(&store, vec![], put(&key, "4")).await;
    assert_eq!(free.lease, None);
    store.revoke(other).await.unwrap();
    store.revoke(elsewhere).await.unwrap();
    assert_eq!(get(&store, &key).await, Some(free));
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_ttl_that_would_be_clamped_is_refused_with_the_bounds() {
    let store = open().await;
    let bounds = ErrorKind::TtlNotSupported { min: TTL, max: Some(Duration::from_secs(40)) };
    for ttl in [TTL - Duration::from_millis(1), Duration::from_millis(40_001), Duration::MAX] {
        let refused = kind(store.grant(ttl)).await;
        assert!(refused == bounds || (ttl == Duration::MAX && refused == ErrorKind::InvalidArgument), "{refused:?}");
    }
    assert_eq!((store.limits().ttl_min, store.limits().ttl_max), (TTL, Some(Duration::from_secs(40))));
    let (lease, granted) = store.grant(TTL + Duration::from_nanos(1)).await.unwrap();
    assert_eq!(granted, TTL + Duration::from_millis(1));
    // The lease may have expired.
    let _ = store.revoke(&lease).await;
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_lease_is_its_handles_own() {
    let (store, other) = (open().await, open().await);
    let (lease, _) = store.grant(Duration::from_secs(30)).await.unwrap();
    assert_eq!(kind(other.keep_alive(&lease)).await, ErrorKind::LeaseNotFound);
    let key = Key::from(format!("{}k", prefix()));
    let foreign = Batch { guards: vec![], ops: vec![put_held(&key, "1", &lease)] };
    assert_eq!(kind(other.commit(&foreign)).await, ErrorKind::LeaseNotFound);
    drop(written(&store, vec![], put_held(&key, "1", &lease)).await);
    assert!(get(&other, &key).await.unwrap().lease.is_some());
    // The handle is dropped, and its session with it.
    drop(store);
    until("the key goes with its handle", async || get(&other, &key).await.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_lease_whose_session_expires_is_gone_with_its_keys() {
    let (proxy, address) = proxy();
    let store = open_at(&[address], &ZooKeeperConfig::default()).await;
    let beside = open().await;
    let key = Key::from(format!("{}k", prefix()));
    let (lease, _) = store.grant(LASTING).await.unwrap();
    drop(written(&store, vec![], put_held(&key, "1", &lease)).await);
    proxy.cut().unwrap();
    until("the servers delete the key", async || get(&beside, &key).await.is_none()).await;
    proxy.heal().unwrap();
    until("the lease is not found", async || {
        store.keep_alive(&lease).await.is_err_and(|error| *error.kind() == ErrorKind::LeaseNotFound)
    })
    .await;
    let (again, _) = store.grant(2 * LASTING).await.unwrap();
    drop(written(&store, vec![], put_held(&key, "2", &again)).await);
    assert_eq!(get(&beside, &key).await.unwrap().value, "2");
}

/// On a busy machine a keep-alive can be late, so that the lease expires just before the handle is closed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn the_keys_of_a_lease_are_gone_after_revoke_and_close_though_its_deadline_had_passed() {
    for close in [false, true] {
        let (proxy, address) = proxy();
        let store = open_at(&[address], &ZooKeeperConfig::default()).await;
        let beside = open().await;
        let key = Key::from(format!("{}k", prefix()));
        let (lease, ttl) = store.grant(Duration::from_secs(3)).await.unwrap();
        drop(written(&store, vec![], put_held(&key, "1", &lease)).await);
        // The session continues for a while after the deadline, and the keys cannot be deleted yet.
        tokio::time::sleep(ttl * 3 / 4).await;
        proxy.stall();
        tokio::time::sleep(ttl / 4).await;
        let ending = async {
            match close {
                true => store.close().await.unwrap(),
                false => assert_eq!(kind(store.revoke(&lease)).await, ErrorKind::LeaseNotFound),
            }
            get(&beside, &key).await
        };
        let healing = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            proxy.heal().unwrap();
        };
        assert_eq!(tokio::join!(ending, healing).0, None, "close: {close}");
    }
}

/// A follower that has lost its leader still replies to reads for some ticks. Meanwhile its leader may expire the session.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_server_without_a_leader_keeps_no_lease_alive() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().nodes(3)).unwrap();
    let leader = own.leader().unwrap();
    let [follower, other] = [1, 2].map(|next| (leader + next) % 3);
    let store = open_at(&own.endpoints()[follower..=follower], &ZooKeeperConfig::default()).await;
    let (lease, _) = store.grant(Duration::from_secs(30)).await.unwrap();
    store.keep_alive(&lease).await.unwrap();
    // No other leader can be elected.
    for lost in [other, leader] {
        own.member(lost).unwrap().pause().unwrap();
    }
    let kept = tokio::time::timeout(SOON, store.keep_alive(&lease)).await;
    assert!(!matches!(kept, Ok(Ok(_))), "{kept:?}");
}

/// Both leases have one session, so the owner of the znode does not show whose it is.
#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn the_end_of_a_lease_spares_a_key_that_another_lease_writes_meanwhile() {
    let store = open().await;
    let (prefix, ttl) = (prefix(), Duration::from_secs(20));
    let (kept, _) = store.grant(ttl).await.unwrap();
    written(&store, vec![], put_held(&Key::from(format!("{prefix}first")), "", &kept)).await;
    for round in 0..20 {
        let key = Key::from(format!("{prefix}{round}"));
        let (ending, _) = store.grant(ttl).await.unwrap();
        let refused = commit(&store, vec![Guard::Present(key.clone())], vec![put_held(&key, "1", &ending)]).await;
        assert_eq!(refused, Outcome::Conflict);
        if round % 2 == 1 {
            written(&store, vec![], put_held(&key, "1", &ending)).await;
            deleted(&open().await, &key).await;
        }
        let write = written(&store, vec![Guard::Absent(key.clone())], put_held(&key, "2", &kept));
        let (entry, revoked) = tokio::join!(write, store.revoke(&ending));
        revoked.unwrap();
        assert_eq!(get(&store, &key).await, Some(entry), "in round {round}");
        store.keep_alive(&kept).await.unwrap();
    }
    store.revoke(&kept).await.unwrap();
    assert_eq!(names(&store, &KeyRange::prefix(prefix.as_bytes())).await, Vec::<String>::new());
}
