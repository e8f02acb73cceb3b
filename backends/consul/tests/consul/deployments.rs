//! Runs slow scenarios: a busy handle on a server with default limits, and connections that silently stop responding.

use super::shared_server::Stock;
use super::*;
use futures_util::future::join_all;
use kvdb_consul::FACTORY;
use kvdb_core::{Event, KvdbExt};
use kvdb_test_helpers::silence::Store;

const STORE: Store = Store {
    factory: &FACTORY,
    rare_checks: &[("watch_wait", "10m")],
    start: || Consul::start(ConsulSetup::default().default_sessions()).unwrap().cluster,
};

kvdb_test_helpers::silence_tests!(STORE, "needs: consul; run: soak-timing");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-floods"]
async fn thousands_of_puts_locks_and_watches_take_at_most_32_connections() {
    let stock = Stock::start(ConsulSetup::default().default_sessions().durable());
    let kv = stock.connect("timeout=60s").await;
    let requests = || stock.proxy().requests("GET", "/v1/") + stock.proxy().requests("PUT", "/v1/");
    let work = async {
        let locks = join_all((0..1000).map(async |at| kv.lock(&format!("job{at}")).await.unwrap())).await;
        let mut watches = join_all((0..1000).map(async |at| kv.watch_key(&format!("k/{at}")).await.unwrap())).await;
        let began = std::time::Instant::now();
        join_all((0..5000).map(async |at| kv.put(&format!("k/{at}"), "v").await.unwrap())).await;
        eprintln!("5,000 puts: {:?}", began.elapsed());
        for watch in &mut watches {
            while !matches!(watch.next().await.unwrap().unwrap(), Event::Put(_)) {}
        }
        // The locks outlive twice their TTL.
        tokio::time::sleep(Duration::from_secs(12)).await;
        let before = requests();
        tokio::time::sleep(Duration::from_secs(20)).await;
        let idle = requests() - before;
        eprintln!("idle: {idle} requests in 20 s, {} connections", stock.proxy().open());
        assert!(idle < 200, "{idle}");
        join_all(locks.into_iter().map(async |lock| lock.release().await.unwrap())).await;
    };
    let mut most = 0;
    let observe = async {
        for _ in 0..3000 {
            most = most.max(stock.proxy().open());
            stock.assert_neighbour_is_served();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = observe => panic!("the work does not end"),
    }
    eprintln!("at most {most} connections");
    assert!(most <= 32, "{most}");
    // The session of the locks is kept alive for one more TTL.
    until("one connection is left", async || stock.proxy().open() <= 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-timing"]
async fn calls_outlast_a_silence_of_old_and_new_connections() {
    let (proxy, address) = proxy();
    let (store, key) = (open_at(&[address], &ConsulConfig::default()).await, Key::from(prefix() + "k"));
    written(&store, vec![], put(&key, "1")).await;
    let writes = proxy.requests("PUT", "/v1/txn");
    proxy.stall();
    let heal = async {
        // Longer than it takes to find a dead connection.
        tokio::time::sleep(Duration::from_secs(6)).await;
        proxy.heal().unwrap();
    };
    tokio::join!(written(&store, vec![], put(&key, "2")), get(&store, &key), heal);
    assert_eq!(proxy.requests("PUT", "/v1/txn"), writes + 1);
}
