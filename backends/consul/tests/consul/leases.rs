//! Tests lease expiry and revocation, the servers' TTL limits, and moving a key between leases.

use super::*;
use kvdb_core::ErrorKind::{LeaseNotFound, TtlNotSupported};

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn a_lease_ends_its_keys_not_early_and_when_revoked() {
    let (store, other) = (open().await, open().await);
    let key = Key::from(format!("{}k", prefix()));
    let (began, lease, ttl) = loop {
        let began = tokio::time::Instant::now();
        let (lease, ttl) = store.grant(Duration::from_millis(1500)).await.unwrap();
        match store.commit(&Batch { guards: vec![], ops: vec![put_held(&key, "1", &lease)] }).await {
            Ok(_) => break (began, lease, ttl),
            // On a busy machine the lease may expire before the put.
            Err(error) => assert_eq!(*error.kind(), LeaseNotFound, "{error:?}"),
        }
    };
    assert_eq!(ttl, Duration::from_millis(1500));
    tokio::time::timeout(SOON, async { while get(&other, &key).await.is_some() {} }).await.unwrap();
    assert!(began.elapsed() >= ttl, "gone after {:?}", began.elapsed());
    assert_eq!(kind(store.keep_alive(&lease)).await, LeaseNotFound);
    assert_eq!(kind(store.revoke(&lease)).await, LeaseNotFound);
    assert_eq!(
        kind(store.commit(&Batch { guards: vec![], ops: vec![put_held(&key, "1", &lease)] })).await,
        LeaseNotFound
    );
    let (lease, ttl) = store.grant(Duration::from_secs(60)).await.unwrap();
    drop(written(&store, vec![], put_held(&key, "2", &lease)).await);
    // Another handle can use it.
    assert_eq!(other.keep_alive(&lease).await.unwrap(), ttl);
    other.revoke(&lease).await.unwrap();
    assert_eq!(get(&store, &key).await, None);
    // And the key is free at once.
    let (next, _) = store.grant(Duration::from_secs(60)).await.unwrap();
    drop(written(&store, vec![Guard::Absent(key.clone())], put_held(&key, "3", &next)).await);
    for wrong in [LeaseId::Number(7), LeaseId::Text("x".into()), LeaseId::Text("0".repeat(36).into())] {
        assert_eq!(kind(store.keep_alive(&wrong)).await, LeaseNotFound, "{wrong}");
        assert_eq!(kind(store.revoke(&wrong)).await, LeaseNotFound, "{wrong}");
        let batch = Batch { guards: vec![], ops: vec![put_held(&key, "4", &wrong)] };
        assert_eq!(kind(store.commit(&batch)).await, LeaseNotFound, "{wrong}");
    }
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn the_bounds_of_a_ttl_are_those_of_the_servers() {
    let fast = open().await;
    let slow = Consul::start(ConsulSetup::default().default_sessions()).unwrap();
    let slow = open_at(&slow.endpoints(), &ConsulConfig::default()).await;
    for (store, seconds) in [(fast, 1), (slow, 10)] {
        let min = Duration::from_secs(seconds);
        let max = Duration::from_secs(24 * 3600);
        for wrong in [min - Duration::from_millis(1), max + Duration::from_millis(1)] {
            assert_eq!(kind(store.grant(wrong)).await, TtlNotSupported { min, max: Some(max) });
        }
        // The limits are read only now, because opening waits at most 2 s for them, and a grant as long as needed.
        let limits = store.limits();
        assert_eq!((limits.ttl_min, limits.ttl_max), (min, Some(max)));
        for right in [min, max] {
            let (lease, granted) = store.grant(right).await.unwrap();
            assert_eq!(granted, right);
            // The shortest one may have expired.
            let _ = store.revoke(&lease).await;
        }
    }
}

/// The handle has never seen the key, so it finds each form of the write from the refusal of the previous one.
#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn a_key_of_one_lease_goes_to_that_of_another_handle() {
    let key = Key::from(format!("{}k", prefix()));
    let first = open().await;
    let (lease, _) = first.grant(Duration::from_secs(60)).await.unwrap();
    drop(written(&first, vec![], put_held(&key, "first", &lease)).await);
    for value in ["second", "third"] {
        let next = open().await;
        let (taken, _) = next.grant(Duration::from_secs(60)).await.unwrap();
        let entry = written(&next, vec![], put_held(&key, value, &taken)).await;
        let found = get(&first, &key).await.unwrap();
        assert_eq!((found.value, found.lease), (value.into(), Some(taken)));
        assert_eq!(found.modified, entry.modified);
    }
    first.revoke(&lease).await.unwrap();
    assert!(get(&first, &key).await.is_some(), "the lease of before still has the key");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_renewal_reports_a_lost_session_only_if_a_consistent_read_confirms_it() {
    const NOT_FOUND: (u16, &str) = (404, "Session id 'x' not found");
    let gateway = gateway::Gateway::start();
    let store = gateway.open(&ConsulConfig::default()).await;
    let (lease, _) = store.grant(SOON).await.unwrap();
    for read in [None, Some((500, "No cluster leader")), Some((403, "ACL not found")), Some((404, "no route"))] {
        gateway.reply(move |path| if path.contains("/renew/") { Some(NOT_FOUND) } else { read });
        let error = store.keep_alive(&lease).await.unwrap_err();
        assert!(error.is_transient(), "{read:?}: {error:?}");
    }
    gateway.reply(|_| None);
    store.revoke(&lease).await.unwrap();
    assert_eq!(kind(store.keep_alive(&lease)).await, LeaseNotFound);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_lost_session_is_confirmed_while_calls_occupy_every_connection() {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    const CALLS: usize = 12;
    static STALLED: AtomicUsize = AtomicUsize::new(0);
    let gateway = gateway::Gateway::start();
    let store = gateway.open(&ConsulConfig::default()).await;
    let (lease, _) = store.grant(SOON).await.unwrap();
    store.revoke(&lease).await.unwrap();
    gateway.reply(|path| {
        if path.contains("/session/create") {
            STALLED.fetch_add(1, SeqCst);
            std::thread::sleep(SOON);
        }
        None
    });
    let mut calls: futures_util::stream::FuturesUnordered<_> = (0..2 * CALLS).map(|_| store.grant(SOON)).collect();
    let renewal = async {
        until("every connection is busy", async || STALLED.load(SeqCst) >= CALLS).await;
        kind(store.keep_alive(&lease)).await
    };
    tokio::select! {
        kind = renewal => assert_eq!(kind, LeaseNotFound),
        call = calls.next() => panic!("the renewal has waited for a call: {call:?}"),
    }
}

/// While Consul replays its log, it doesn't know the sessions that are newer than its last snapshot.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-timing"]
async fn a_restart_of_a_lone_server_ends_no_live_session() {
    let consul = Consul::start(ConsulSetup::default().durable()).unwrap();
    let store = open_at(&consul.endpoints(), &ConsulConfig::default()).await;
    let write = async |number| drop(written(&store, vec![], put(&Key::from(format!("k/{number}")), "1")).await);
    futures_util::stream::iter(0..2_000).for_each_concurrent(8, write).await;
    let (lease, _) = store.grant(Duration::from_secs(600)).await.unwrap();
    for _ in 0..3 {
        let member = consul.member(0).unwrap();
        member.kill().unwrap();
        member.launch().unwrap();
        until("the session is renewed", async || {
            let renewed = store.keep_alive(&lease).await;
            renewed.inspect_err(|error| assert!(error.is_transient(), "{error:?}")).is_ok()
        })
        .await;
    }
}
