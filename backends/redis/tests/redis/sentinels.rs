//! Tests Sentinels that are partitioned, lack a quorum or share one DNS name, and the errors that involve a Sentinel.

use std::net::SocketAddr;

use kvdb_servers::{Redis, RedisSetup};

use super::*;

const NAME: &str = Redis::MASTER_NAME;

fn options() -> Options {
    plain().set("master_name", NAME)
}

fn with_sentinels(count: usize) -> Redis {
    Redis::start(RedisSetup::default().nodes(2).sentinels(count)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_lone_sentinel_without_a_quorum_confirms_no_lease() {
    let servers = with_sentinels(1);
    let endpoint = &servers.sentinels.endpoints()[0];
    let store = open(endpoint, &options()).await.unwrap();
    let (lease, _) = store.grant(LONG).await.unwrap();
    servers.sentinels.redis(0, &["SENTINEL", "SET", NAME, "quorum", "2"]).unwrap();
    assert_says(&store.keep_alive(&lease).await.unwrap_err(), &format!("`SENTINEL SET {NAME} quorum 1`"));
    assert_says(&store.grant(LONG).await.unwrap_err(), "sentinel_quorum_check=false");
    assert!(store.details().iter().any(|(_, text)| text.contains("pods' own names")));

    open(endpoint, &options().set("sentinel_quorum_check", false)).await.unwrap().keep_alive(&lease).await.unwrap();
    servers.sentinels.redis(0, &["ACL", "SETUSER", "default", "-sentinel|ckquorum"]).unwrap();
    store.keep_alive(&lease).await.unwrap();
}

/// A peer that no longer monitors the primary answers pings, but sends no hello message. It looks the same to a Sentinel in TILT
/// mode, and just after a partition.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_sentinel_confirms_leases_only_with_hello_messages_of_a_majority() {
    let servers = with_sentinels(3);
    let sentinels = &servers.sentinels;
    let endpoint = &sentinels.endpoints()[0];
    sentinels.redis(0, &["SENTINEL", "SET", NAME, "down-after-milliseconds", "600000"]).unwrap();
    let store = open(endpoint, &options()).await.unwrap();
    until("a grant counts", async || store.grant(LONG).await.is_ok()).await;
    for peer in [1, 2] {
        sentinels.redis(peer, &["SENTINEL", "REMOVE", NAME]).unwrap();
    }
    until("no grant counts", async || store.grant(LONG).await.is_err_and(|error| error.message().contains("quorum")))
        .await;
    assert!(sentinels.redis(0, &["SENTINEL", "CKQUORUM", NAME]).unwrap().starts_with("OK"));

    open(endpoint, &options().set("sentinel_quorum_check", false)).await.unwrap().grant(LONG).await.unwrap();
    sentinels.redis(0, &["ACL", "SETUSER", "default", "-sentinel|sentinels"]).unwrap();
    store.grant(LONG).await.unwrap();
    sentinels.redis(0, &["ACL", "SETUSER", "default", "+sentinel|sentinels"]).unwrap();

    let port = servers.member(0).unwrap().peer_proxy().unwrap().port().to_string();
    sentinels.redis(1, &["SENTINEL", "MONITOR", NAME, "127.0.0.1", &port, "2"]).unwrap();
    until("two of three Sentinels suffice", async || store.grant(LONG).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_handle_keeps_working_while_its_only_listed_sentinel_is_down() {
    let servers = with_sentinels(3);
    let store = open(&servers.sentinels.endpoints()[0], &options()).await.unwrap();
    until("a write is done", async || write(&store, "a", "1").await.is_ok()).await;
    servers.sentinels.member(0).unwrap().kill().unwrap();
    write(&store, "a", "2").await.unwrap();
    assert_eq!(read(&store, "a").await.unwrap().unwrap(), "2");
    until("a grant counts", async || store.grant(LONG).await.is_ok()).await;
}

/// Prints how long a partitioned Sentinel in TILT mode, in which it flags no peer as down, still confirms its primary.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: soak-timing"]
async fn a_partitioned_sentinel_in_tilt_mode_stops_confirming_leases() {
    let servers = with_sentinels(3);
    let sentinels = &servers.sentinels;
    // A refused keep-alive also waits for the frozen peers, and TILT mode lasts only 30 s.
    let store = open(&sentinels.endpoints()[0], &options().set("dial_timeout", "8s")).await.unwrap();
    let (lease, _) = store.grant(LONG).await.unwrap();
    let is_tilted = || sentinels.redis(0, &["INFO", "sentinel"]).unwrap().contains("sentinel_tilt:1");
    sentinels.member(0).unwrap().pause().unwrap();
    sleep(Duration::from_millis(2300)).await;
    sentinels.member(0).unwrap().resume().unwrap();
    until("the Sentinel is in TILT mode", async || is_tilted()).await;
    store.keep_alive(&lease).await.unwrap();
    for peer in [1, 2] {
        sentinels.member(peer).unwrap().pause().unwrap();
    }
    let cut = Instant::now();
    let mut counted = Duration::ZERO;
    let is_refused = async || store.keep_alive(&lease).await.inspect(|_| counted = cut.elapsed()).is_err();
    until("no keep-alive counts", is_refused).await;
    println!("keep-alives counted for {counted:.1?} in TILT mode");
    assert!(is_tilted());
}

/// Prints how long a partitioned Sentinel still confirms its primary. A second deployment stands for the majority.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: soak-timing"]
async fn a_handle_leaves_a_partitioned_sentinel_for_another_address_of_its_name() {
    let sides = [with_sentinels(3), with_sentinels(1)];
    let ports = sides.each_ref().map(|side| side.sentinels.member(0).unwrap().port());
    kvdb_net::set_addresses("localhost", ports[0], ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port))).into());
    let store = open(&format!("localhost:{}", ports[0]), &options()).await.unwrap();
    let (lease, _) = store.grant(LONG).await.unwrap();
    for peer in [1, 2] {
        sides[0].sentinels.member(peer).unwrap().pause().unwrap();
    }
    let cut = Instant::now();
    until("no keep-alive counts", async || store.keep_alive(&lease).await.is_err()).await;
    println!("keep-alives counted for {:.1?} with down-after-milliseconds 3000", cut.elapsed());
    until("a grant counts again", async || store.grant(LONG).await.is_ok()).await;
    assert_eq!(sides[1].redis(0, &["DBSIZE"]).unwrap(), "7");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_advised_permissions_work_at_a_sentinel() {
    let servers = with_sentinels(1);
    let endpoint = &servers.sentinels.endpoints()[0];
    let options = options().set("sentinel_username", "app").set("sentinel_password", "word");
    servers.sentinels.redis(0, &["ACL", "SETUSER", "app", "on", ">word", "+@all", "-@dangerous"]).unwrap();
    let error = refused(endpoint, &options).await;
    let advised = error.message().split('`').nth(1).unwrap().split(' ');
    servers.sentinels.redis(0, &Vec::from_iter(["ACL", "SETUSER", "app", "-@all"].into_iter().chain(advised))).unwrap();
    servers.sentinels.redis(0, &["ACL", "LOG", "RESET"]).unwrap();
    open(endpoint, &options).await.unwrap().grant(LONG).await.unwrap();
    assert_eq!(servers.sentinels.redis(0, &["ACL", "LOG"]).unwrap(), "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn an_announced_primary_that_cannot_be_reached_is_named() {
    let servers = with_sentinels(1);
    let primary = servers.member(0).unwrap();
    let announced = primary.peer_proxy().unwrap();
    announced.cut().unwrap();
    assert_says(&refused(&servers.sentinels.endpoints()[0], &options()).await, &address(announced));
}

/// A partitioned Sentinel confirms keep-alives for up to 5 s after its last hello message.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_store_also_waits_for_the_blind_time_of_a_single_sentinel() {
    // So long that the time which the test takes doesn't matter. With its margin of a sixteenth, the store waits 1,700 s.
    const DELAY: Duration = Duration::from_secs(1_600);
    const USUAL_WAIT: Duration = Duration::from_secs(1_700);
    let servers = with_sentinels(1);
    let single = open(&servers.sentinels.endpoints()[0], &delayed(DELAY).set("master_name", NAME)).await.unwrap();
    single.grant(LONG).await.unwrap();
    assert_eq!(single.facts().recovery.unwrap().delay, DELAY, "what a holder trusts");
    drop(single);
    // The first wait is long over.
    servers.redis(0, &["HSET", &part("header"), "began", "1"]).unwrap();

    // Another process, which is not blind itself, is the first to find that the server has changed.
    for change in 0..2 {
        servers.redis(0, &["HSET", &part("header"), "server", "another"]).unwrap();
        let direct = open(&servers.endpoints()[0], &delayed(DELAY)).await.unwrap();
        let (lease, _) = direct.grant(LONG).await.unwrap();
        let key = Key::from("claim");
        let ops = vec![Op::Put { key: key.clone(), value: "1".into(), lease: Some(lease), previous: false }];
        let error = direct.commit(&Batch { guards: vec![kvdb_core::Guard::Absent(key)], ops }).await.unwrap_err();
        assert!(matches!(*error.kind(), ErrorKind::Recovering { left } if left > USUAL_WAIT), "{change}: {error}");
    }
}
