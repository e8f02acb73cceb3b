//! Tests that a primary which has been replaced, or may have been, acknowledges no write.

use kvdb_servers::{Redis, RedisSetup};

use super::mock_sentinel::{MockSentinel, Peer};
use super::*;

/// A primary, and the Sentinels that a handle lists.
struct Monitored {
    primary: Server,
    /// The address that the Sentinels announce.
    way: Proxy,
    sentinels: Vec<MockSentinel>,
}

impl Monitored {
    fn start(sentinels: usize) -> Self {
        let primary = Server::start(&[]);
        let way = primary.proxy();
        let sentinels = (0..sentinels).map(|_| MockSentinel::start(way.port())).collect();
        Self { primary, way, sentinels }
    }

    fn endpoints(&self) -> Vec<String> {
        self.sentinels.iter().map(|sentinel| address(&sentinel.way)).collect()
    }

    /// Opens a backend, and writes `a=1`.
    async fn open(&self) -> RedisBackend {
        open_and_write(&self.endpoints()).await
    }

    /// Like [`Self::open`], but lists only the first Sentinel, which announces the others.
    async fn open_first(&self) -> RedisBackend {
        let peers = Vec::from_iter(self.sentinels[1..].iter().map(|peer| Peer::At(peer.way.port())));
        self.sentinels[0].know(&peers);
        open_and_write(&self.endpoints()[..1]).await
    }
}

async fn open_and_write(sentinels: &[String]) -> RedisBackend {
    let store = RedisBackend::open(sentinels, &options().backend_config().unwrap()).await.unwrap();
    until("the first write is done", async || write(&store, "a", "1").await.is_ok()).await;
    store
}

/// Exceeds its time if each write waits for a silent Sentinel.
async fn write_often(store: &RedisBackend) {
    let writes = async {
        for _ in 0..100 {
            write(store, "a", "2").await.unwrap();
        }
    };
    timeout(SOON, writes).await.unwrap();
    assert_eq!(read(store, "a").await.unwrap().unwrap(), "2");
}

/// Checks a grant while one of the `sentinels` is down. A round doesn't wait long for a vote, so a majority may take several.
async fn assert_a_lease_needs_a_majority(store: &RedisBackend, sentinels: usize) {
    if sentinels == 2 {
        store.grant(LONG).await.unwrap_err();
    } else {
        until("a lease is granted", async || store.grant(LONG).await.is_ok()).await;
    }
}

fn options() -> Options {
    plain().set("master_name", "main")
}

/// Reads `a` without asking a Sentinel.
async fn stored(server: &Server) -> Option<Bytes> {
    read(&open(&server.endpoint, &plain()).await.unwrap(), "a").await.unwrap()
}

/// Checks the outcome of writing `a=2` while `old` was no longer the primary. The handle may have noticed that in time.
async fn assert_is_true(outcome: Result<Outcome>, old: &Server) {
    if stored(old).await.unwrap() == "2" {
        assert_eq!(outcome.unwrap_err().retry(), Retry::Ambiguous);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_write_after_the_switch_is_not_acknowledged_by_the_old_primary() {
    for listed in 1..=4 {
        let old = Monitored::start(listed);
        let new = Server::start(&[]);
        let store = old.open().await;
        for sentinel in &old.sentinels[..=listed / 2] {
            sentinel.name(&new);
        }
        assert_is_true(write(&store, "a", "2").await, &old.primary).await;
        until("a write is done", async || write(&store, "a", "3").await.is_ok()).await;
        assert_eq!(stored(&new).await.unwrap(), "3");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_write_that_is_delayed_until_after_the_switch_is_not_acknowledged() {
    let old = Monitored::start(1);
    let new = Server::start(&[]);
    let store = old.open().await;
    let sentinel = &old.sentinels[0];
    let asked = sentinel.questions();
    old.way.stall();
    let switch = async {
        until("the Sentinel has named the old primary", async || sentinel.questions() > asked).await;
        sentinel.name(&new);
        sleep(Duration::from_millis(200)).await;
        old.way.heal().unwrap();
    };
    let (outcome, ()) = tokio::join!(write(&store, "a", "2"), switch);
    assert_is_true(outcome, &old.primary).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn without_the_sentinels_one_write_is_ambiguous_and_later_calls_are_not_sent() {
    let servers = Monitored::start(3);
    let store = servers.open().await;
    for sentinel in &servers.sentinels[1..] {
        sentinel.way.cut().unwrap();
        until("the connection is reset", async || sentinel.way.open() == 0).await;
    }
    assert_is_true(write(&store, "a", "2").await, &servers.primary).await;
    for error in [write(&store, "a", "3").await.unwrap_err(), read(&store, "a").await.unwrap_err()] {
        assert_eq!(error.retry(), Retry::Safe);
        assert_says(&error, "Sentinels");
    }
    assert_ne!(stored(&servers.primary).await.unwrap(), "3");

    servers.sentinels[1].way.heal().unwrap();
    until("a write is done", async || write(&store, "a", "4").await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn calls_time_out_unsent_once_silent_sentinels_have_confirmed_nothing_for_a_while() {
    let servers = Monitored::start(3);
    let kv = try_connect(&servers.endpoints(), &options()).await.unwrap();
    kv.put("a", "1").await.unwrap();
    servers.sentinels.iter().for_each(|sentinel| sentinel.way.stall());
    let limit = Duration::from_secs(1);
    // A stalled machine can miss the last tenth of the timeout, which the backend has for its own error.
    let is_safe = |error: Error| error.retry() == Retry::Safe && error.message().contains("Sentinels");
    until("a read is refused", async || kv.get("a").timeout(limit).await.is_err_and(is_safe)).await;
    until("a write fails safely", async || is_safe(kv.put("a", "2").timeout(limit).await.unwrap_err())).await;
    assert_eq!(value(&connect(&servers.primary.endpoint, &plain()).await, "a").await.unwrap(), "1");
}

/// The engine reads the store to find out whether a write without an outcome was applied.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_read_does_not_vouch_for_a_write_that_was_given_up_unconfirmed() {
    let servers = Monitored::start(3);
    let store = servers.open().await;
    servers.sentinels.iter().for_each(|sentinel| sentinel.way.stall());
    let moment = Duration::from_millis(300);
    timeout(moment, write(&store, "a", "2")).await.unwrap_err();
    timeout(moment, read(&store, "a")).await.unwrap_err();
    servers.sentinels.iter().for_each(|sentinel| sentinel.way.heal().unwrap());
    until("a read is done", async || read(&store, "a").await.is_ok()).await;
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn a_read_does_not_vouch_for_a_write_that_was_given_up_while_its_group_waits() {
    let servers = Monitored::start(3);
    let store = servers.open().await;
    servers.sentinels.iter().for_each(|sentinel| sentinel.way.stall());
    let moment = Duration::from_millis(300);
    let given_up = async {
        timeout(moment, write(&store, "a", "2")).await.unwrap_err();
        timeout(moment, read(&store, "a")).await.unwrap_err();
        servers.sentinels.iter().for_each(|sentinel| sentinel.way.heal().unwrap());
    };
    let _ = tokio::join!(biased; write(&store, "lone", ""), write(&store, "patient", ""), given_up);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn one_sentinel_that_is_down_stops_no_get_and_no_put() {
    let faults: [fn(&Proxy); 2] = [|way| way.cut().unwrap(), Proxy::stall];
    for listed in [2, 3] {
        for fault in faults {
            let servers = Monitored::start(listed);
            let former = servers.open().await;
            fault(&servers.sentinels[0].way);
            for store in [former, servers.open().await] {
                write_often(&store).await;
                assert_a_lease_needs_a_majority(&store, listed).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_peers_of_the_only_listed_sentinel_stand_in_while_it_is_down() {
    let faults: [fn(&Proxy); 2] = [|way| way.cut().unwrap(), Proxy::stall];
    for known in [2, 3] {
        for fault in faults {
            let servers = Monitored::start(known);
            let store = servers.open_first().await;
            let listed = &servers.sentinels[0].way;
            fault(listed);
            write_often(&store).await;
            assert_a_lease_needs_a_majority(&store, known).await;

            listed.heal().unwrap();
            until("the handle has left the peers", async || servers.sentinels[1].way.open() == 0).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_minority_of_announced_sentinels_confirms_nothing() {
    for is_reachable in [false, true] {
        let old = Monitored::start(3);
        let new = Server::start(&[]);
        let store = old.open_first().await;
        old.sentinels[0].way.cut().unwrap();
        write_often(&store).await;
        old.sentinels[1].name(&new);
        if !is_reachable {
            old.sentinels[1].way.cut().unwrap();
        }
        write(&store, "a", "3").await.unwrap_err();
        store.grant(LONG).await.unwrap_err();
    }
}

/// An announced address may belong to another deployment by now.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn announced_sentinels_lead_to_no_other_server() {
    let old = Monitored::start(3);
    let other = Server::start(&[]);
    let store = old.open_first().await;
    old.sentinels[0].way.cut().unwrap();
    write_often(&store).await;
    old.sentinels[1..].iter().for_each(|peer| peer.name(&other));
    for _ in 0..3 {
        write(&store, "a", "3").await.unwrap_err();
    }
    assert_eq!(other.ask::<u64>("DBSIZE"), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_only_listed_sentinel_confirms_writes_while_it_hears_half() {
    let servers = Monitored::start(1);
    let store = servers.open().await;
    let sentinel = &servers.sentinels[0];
    let start = Instant::now();
    for peers in [&[Peer::Down][..], &[Peer::Hidden, Peer::Lost, Peer::Lost]] {
        sentinel.know(peers);
        write_often(&store).await;
        assert_says(&store.grant(LONG).await.unwrap_err(), "quorum");
    }
    assert!(sentinel.way.connections() <= 10 * (start.elapsed().as_secs() + 1));
    for peers in [[Peer::Down; 2], [Peer::Lost; 2]] {
        sentinel.know(&peers);
        assert_says(&write(&store, "a", "3").await.unwrap_err(), "quorum");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_write_survives_a_broken_or_silent_connection_to_the_only_sentinel() {
    let servers = Monitored::start(1);
    let store = servers.open().await;
    servers.sentinels[0].way.reset();
    let is_done =
        |outcome: Result<Outcome>| outcome.inspect_err(|error| assert_eq!(error.retry(), Retry::Safe)).is_ok();
    until("a write is done", async || is_done(write(&store, "a", "2").await)).await;
    servers.sentinels[0].ignore_open_connections();
    timeout(SOON / 2, write(&store, "a", "3")).await.expect("no wait for `dial_timeout`").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn one_of_two_sentinels_confirms_nothing_if_the_other_disagrees() {
    let old = Monitored::start(2);
    let new = Server::start(&[]);
    let store = old.open().await;
    old.sentinels[0].name(&new);
    // On a stalled machine, the second reply can come too late to count.
    until("a write fails", async || write(&store, "a", "2").await.is_err()).await;
    assert_eq!(new.ask::<u64>("DBSIZE"), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn one_of_two_sentinels_confirms_nothing_if_it_is_partitioned_from_its_peers() {
    let old = Monitored::start(2);
    let store = old.open().await;
    old.sentinels[0].way.cut().unwrap();
    old.sentinels[1].know(&[Peer::Lost; 2]);
    until("a write fails", async || write(&store, "a", "2").await.is_err()).await;
    assert_eq!(write(&store, "a", "3").await.unwrap_err().retry(), Retry::Safe);
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn concurrent_writes_share_confirmations_and_reads_need_none() {
    let servers = Monitored::start(1);
    let store = servers.open().await;
    let sentinel = &servers.sentinels[0];
    let asked = sentinel.questions();
    for written in join_all((0..200).map(|_| write(&store, "a", "2"))).await {
        written.unwrap();
    }
    for _ in 0..200 {
        read(&store, "a").await.unwrap();
    }
    let questions = sentinel.questions() - asked;
    assert!((1..100).contains(&questions), "{questions}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_sentinel_that_refuses_logins_is_not_dialed_for_each_write() {
    let servers = Monitored::start(3);
    let refusing = &servers.sentinels[0];
    refusing.refuse_logins();
    let start = Instant::now();
    let store = servers.open().await;
    for _ in 0..300 {
        write(&store, "a", "2").await.unwrap();
    }
    assert!(refusing.way.connections() <= 10 * (start.elapsed().as_secs() + 1));
}

/// The others may replace a primary before it notices the partition. Here it does not notice during the test.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_node_that_hears_no_majority_acknowledges_no_write() {
    let servers = Redis::start(RedisSetup::default().cluster().nodes(3)).unwrap();
    servers.redis(0, &["CONFIG", "SET", "cluster-node-timeout", "600000"]).unwrap();
    let store = open(&servers.endpoints()[0], &plain()).await.unwrap();
    until("a write is done", async || write(&store, "a", "1").await.is_ok()).await;
    for other in [1, 2] {
        servers.member(other).unwrap().pause().unwrap();
    }
    until("a write fails", async || write(&store, "a", "2").await.is_err()).await;
    let error = write(&store, "a", "3").await.unwrap_err();
    assert_eq!(error.retry(), Retry::Safe);
    assert_says(&error, "most primaries");

    servers.member(1).unwrap().resume().unwrap();
    until("two of three primaries suffice", async || write(&store, "a", "4").await.is_ok()).await;
}
