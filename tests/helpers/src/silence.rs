//! Tests how a store handles open connections that silently drop all packets. [`silence_tests!`](crate::silence_tests)
//! generates these tests for a store.
//!
//! `RUST_TEST_NOCAPTURE=1 ./test deployments silence` runs these tests, and prints the measured times.
#![allow(missing_docs, reason = "the name of a test states its behaviour")]
#![allow(clippy::print_stdout, reason = "the tests print their measured times")]

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvdb_core::registry::BackendFactory;
use kvdb_core::{Event, Handle, KvdbExt, Options, Outage, Watch};
use kvdb_servers::{Cluster, Proxy};
use tokio::time::{sleep, timeout};

/// Defines the module `silence` with every test of this file on a [`Store`]. `$mark` is the reason of their `#[ignore]`.
#[macro_export]
macro_rules! silence_tests {
    ($store:ident, $mark:literal) => {
        mod silence {
            $crate::silence_tests! {
                $store, $mark:
                a_read_on_a_dead_connection_is_sent_again
                a_write_on_a_dead_connection_ends_before_its_timeout
                calls_leave_the_only_connection_of_a_handle
                a_watch_leaves_a_dead_connection
                a_lock_with_the_default_ttl_is_kept
                a_handle_that_only_watches_reports_an_outage
            }
        }
    };
    ($store:ident, $mark:literal: $($test:ident)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        #[ignore = $mark]
        async fn $test() {
            $crate::silence::$test(super::$store).await;
        }
    )*};
}

/// The store under test.
#[derive(Clone, Copy, Debug)]
pub struct Store {
    pub factory: &'static BackendFactory,
    /// Options that make the periodic checks of a connection rare.
    pub rare_checks: &'static [(&'static str, &'static str)],
    /// Starts a single server.
    pub start: fn() -> Cluster,
}

/// How long a test waits for something that must happen.
const LIMIT: Duration = Duration::from_secs(45);

/// A server behind a proxy.
struct Network {
    store: Store,
    target: u16,
    proxy: Proxy,
    _server: Cluster,
}

impl Network {
    fn start(store: Store) -> Self {
        let server = (store.start)();
        let target = server.member(0).unwrap().port();
        Self { store, target, proxy: Proxy::start(target).unwrap(), _server: server }
    }

    /// Opens a handle through the proxy, and leaves it as many unused connections as a burst of calls does.
    async fn open(&self, options: &Options) -> Handle {
        let kv = connect(self.store, self.proxy.port(), options).await;
        kv.put("k", "old").await.unwrap();
        join_all((0..12).map(async |_| kv.get("k").await.unwrap())).await;
        kv
    }

    /// Swallows the packets of open connections, and returns when that began.
    fn lose_connections(&self) -> Instant {
        self.proxy.lose_connections();
        Instant::now()
    }

    /// Changes the key past the proxy, and waits until `watch` delivers the change.
    async fn deliver(&self, watch: &mut Watch) {
        connect(self.store, self.target, &Options::new()).await.put("k", "new").await.unwrap();
        let delivered =
            async { while !matches!(watch.next().await.unwrap().unwrap(), Event::Put(pair) if pair.value == "new") {} };
        timeout(LIMIT, delivered).await.expect("the watch delivers the change");
    }
}

async fn connect(store: Store, port: u16, options: &Options) -> Handle {
    Handle::connect(store.factory, vec![format!("127.0.0.1:{port}")], "app", options).await.unwrap()
}

/// Reads a watch while nothing changes.
async fn idle(watch: &mut Watch, time: Duration) {
    let _ = timeout(time, async { while watch.next().await.unwrap().is_ok() {} }).await;
}

/// Repeats a put until it works. The first one is ambiguous if it was sent on a dead connection.
async fn put_at_last(kv: &Handle) {
    timeout(LIMIT, async { while kv.put("k", "mine").await.is_err() {} }).await.expect("a put works");
}

/// Options with which no timeout and no periodic check ends a call during a test.
fn patient(store: Store) -> Options {
    store
        .rare_checks
        .iter()
        .fold(Options::new().set("timeout", "10m"), |options, (name, value)| options.set(name, value))
}

pub async fn a_read_on_a_dead_connection_is_sent_again(store: Store) {
    for (name, options) in [("default", Options::new()), ("patient", patient(store))] {
        let network = Network::start(store);
        let kv = network.open(&options).await;
        let lost = network.lose_connections();
        timeout(LIMIT, async { while kv.get("k").await.is_err() {} }).await.expect("a get works");
        put_at_last(&kv).await;
        println!("a get and a put, {name} options: {:.1?}", lost.elapsed());
    }
}

pub async fn a_write_on_a_dead_connection_ends_before_its_timeout(store: Store) {
    for (name, options) in [("default", Options::new()), ("patient", patient(store))] {
        let network = Network::start(store);
        let kv = network.open(&options).await;
        let lost = network.lose_connections();
        put_at_last(&kv).await;
        println!("a put, {name} options: {:.1?}", lost.elapsed());
    }
}

pub async fn calls_leave_the_only_connection_of_a_handle(store: Store) {
    join_all(["get", "put"].map(async |call| {
        let network = Network::start(store);
        let kv = connect(store, network.proxy.port(), &Options::new()).await;
        kv.put("k", "old").await.unwrap();
        let lost = network.lose_connections();
        if call == "get" {
            timeout(LIMIT, async { while kv.get("k").await.is_err() {} }).await.expect("a get works");
        }
        put_at_last(&kv).await;
        println!("a {call} on the only connection: {:.1?}", lost.elapsed());
    }))
    .await;
}

pub async fn a_watch_leaves_a_dead_connection(store: Store) {
    join_all([100, 2500, 5500].map(Duration::from_millis).map(async |age| {
        let network = Network::start(store);
        let mut watch = network.open(&Options::new()).await.watch_key("k").await.unwrap();
        idle(&mut watch, age).await;
        let lost = network.lose_connections();
        network.deliver(&mut watch).await;
        println!("a watch that is {age:?} old: {:.1?}", lost.elapsed());
    }))
    .await;
}

pub async fn a_lock_with_the_default_ttl_is_kept(store: Store) {
    join_all([100, 5000].map(Duration::from_millis).map(async |age| {
        let network = Network::start(store);
        let kv = network.open(&Options::new()).await;
        let lock = kv.lock("job").await.unwrap();
        sleep(age).await;
        let lost = network.lose_connections();
        put_at_last(&kv).await;
        println!("a put beside a lock that is {age:?} old: {:.1?}", lost.elapsed());
        // Longer than the TTL.
        sleep(Duration::from_secs(20).saturating_sub(lost.elapsed())).await;
        assert!(lock.is_held());
        lock.release().await.unwrap();
    }))
    .await;
}

pub async fn a_handle_that_only_watches_reports_an_outage(store: Store) {
    let network = Network::start(store);
    let (sender, mut is_out) = tokio::sync::watch::channel(false);
    let options = Options::new().on_outage(move |outage| {
        sender.send_replace(matches!(outage, Outage::Began { .. }));
    });
    let kv = network.open(&options).await;
    let mut watch = kv.watch_key("k").await.unwrap();
    idle(&mut watch, Duration::from_millis(2500)).await;
    network.proxy.stall();
    let cut = Instant::now();
    tokio::select! {
        began = is_out.wait_for(|is_out| *is_out) => drop(began.unwrap()),
        () = idle(&mut watch, LIMIT) => panic!("no outage is reported"),
    }
    println!("on_outage: {:.1?}", cut.elapsed());
    idle(&mut watch, Duration::from_secs(5)).await;
    let healed = network.lose_connections();
    network.deliver(&mut watch).await;
    println!("a watch after the outage: {:.1?}", healed.elapsed());
    timeout(LIMIT, is_out.wait_for(|is_out| !is_out)).await.expect("the end is reported").unwrap();
}
