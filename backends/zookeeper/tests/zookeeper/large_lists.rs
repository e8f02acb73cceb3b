//! Tests the cost of reading a large directory, and that `timeout` limits each step of such a read.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use kvdb_core::{Event, KvdbExt};

use super::relay::Relay;
use super::*;

const KEYS: usize = 2000;
const VALUE_BYTES: usize = 1500;

/// The `timeout` of a handle on a slow connection.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The delay of each 16 KiB on a slow connection. All values then take more than twice [`TIMEOUT`].
const DELAY: Duration = Duration::from_millis(25);

async fn fill(server: &ZooKeeper, directory: &str, keys: usize, value: &str) {
    let store = open_at(&server.endpoints(), &patient()).await;
    let keys: Vec<Key> = (0..keys).map(|n| format!("{directory}/{n:06}").into()).collect();
    for part in keys.chunks(250) {
        let puts = part.iter().map(|key| put(key, value)).collect();
        assert_ne!(commit(&store, vec![], puts).await, Outcome::Conflict);
    }
}

/// Returns a domain of the shared server whose directory `d` has [`KEYS`] keys. No test changes it.
async fn large_domain() -> &'static str {
    static DOMAIN: tokio::sync::OnceCell<String> = tokio::sync::OnceCell::const_new();
    let filling = async || {
        // With such long paths, no single request can name all keys.
        let domain = format!("{}{}", prefix(), "p".repeat(600));
        fill(server(), &format!("{domain}/d"), KEYS, &"v".repeat(VALUE_BYTES)).await;
        domain
    };
    DOMAIN.get_or_init(filling).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_list_of_a_quiet_directory_transfers_its_values_once() {
    let (proxy, address) = proxy();
    let kv = handle_at(&[address], large_domain().await, patient_options()).await;
    assert_eq!(kv.list("d").await.unwrap().len(), KEYS);
    let values = (KEYS * VALUE_BYTES) as u64;
    assert!(proxy.bytes_down() < values * 3 / 2, "{} bytes for {values} bytes of values", proxy.bytes_down());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_list_sends_far_fewer_requests_than_it_has_keys() {
    let relay = Relay::to(server());
    let kv = handle_at(&[relay.endpoint()], large_domain().await, patient_options()).await;
    assert_eq!(kv.list("d").await.unwrap().len(), KEYS);
    assert!(relay.requests() < KEYS / 4, "{} requests for {KEYS} keys", relay.requests());
}

/// Runs `count_keys` on a slow connection.
async fn outlasts_the_timeout_without_an_outage(count_keys: impl AsyncFnOnce(&Handle) -> usize) {
    let outages = Arc::new(AtomicUsize::new(0));
    let reported = Arc::clone(&outages);
    let options = Options::new().timeout(TIMEOUT).on_outage(move |_| {
        reported.fetch_add(1, Ordering::SeqCst);
    });
    let (proxy, address) = proxy();
    let kv = handle_at(&[address], large_domain().await, options).await;
    proxy.delay(DELAY);
    let began = Instant::now();
    assert_eq!(count_keys(&kv).await, KEYS);
    assert!(began.elapsed() > TIMEOUT, "the connection is too fast for this test");
    assert_eq!(outages.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_list_that_makes_progress_outlasts_the_timeout() {
    outlasts_the_timeout_without_an_outage(async |kv| kv.list("d").await.unwrap().len()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_snapshot_that_makes_progress_outlasts_the_timeout() {
    let count_keys = async |kv: &Handle| kv.snapshot(&["d"]).await.unwrap().list("d").await.unwrap().len();
    outlasts_the_timeout_without_an_outage(count_keys).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn opening_a_watch_that_makes_progress_outlasts_the_timeout() {
    let count_keys = async |kv: &Handle| {
        let mut watch = kv.watch_tree("d").current().await.unwrap();
        let mut keys = 0;
        while let Event::Put(_) = tokio::time::timeout(SOON, watch.next()).await.unwrap().unwrap().unwrap() {
            keys += 1;
        }
        keys
    };
    outlasts_the_timeout_without_an_outage(count_keys).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_list_times_out_if_the_server_freezes_during_it() {
    let (proxy, address) = proxy();
    let kv = handle_at(&[address], large_domain().await, patient_options().timeout(TIMEOUT)).await;
    proxy.delay(DELAY);
    let freezing = async {
        until("the list is under way", async || proxy.bytes_down() > 16 << 10).await;
        proxy.stall();
    };
    let (listed, ()) = tokio::join!(tokio::time::timeout(4 * TIMEOUT, kv.list("d").into_future()), freezing);
    let error = listed.expect("the list ends").map(drop).unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::Timeout, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-floods"]
async fn a_snapshot_of_200000_keys_succeeds_with_the_default_timeout() {
    const MANY: usize = 200_000;
    let own = ZooKeeper::start(ZooKeeperSetup::default()).unwrap();
    fill(&own, "app/d", MANY, &"v".repeat(100)).await;
    let kv = handle_at(&own.endpoints(), "app", Options::new().timeout(kvdb_net::DEFAULT_TIMEOUT)).await;
    let snapshot = kv.snapshot(&["d"]).await.unwrap();
    assert_eq!(snapshot.list("d").await.unwrap().len(), MANY);
}
