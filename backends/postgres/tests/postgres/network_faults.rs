//! Tests poolers that lose replies, and networks that drop packets without resetting the connection. The tests print
//! how long recovery took.
#![allow(clippy::print_stdout)]

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use futures_util::future::join_all;
use kvdb_core::{ErrorKind, Handle, Kvdb as _, KvdbExt as _, Options, Outage};

use super::relay::Relay;
use super::shared_server::neighbour;
use super::*;

fn relay(is_pooler: bool) -> Relay {
    Relay::start(server().member(0).unwrap().port(), is_pooler)
}

fn options() -> Options {
    let login = Options::new().username(Postgres::OWNER.0).set("password", Postgres::OWNER.1);
    login.set("database", "postgres").set("schema", owner().schema).set("sslmode", "disable")
}

async fn handle(relays: &[&Relay], options: &Options) -> Handle {
    let endpoints = relays.iter().map(|relay| relay.proxy.endpoint()).collect();
    Handle::connect(&kvdb_postgres::FACTORY, endpoints, "", options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_pooler_that_drops_later_replies_gets_one_call_at_a_time() {
    for isolation in ["read\\ committed", "serializable"] {
        let pooler = relay(true);
        let options = options().timeout(SOON).set("options", format!("-c default_transaction_isolation={isolation}"));
        let kv = handle(&[&pooler], &options).await;
        let _watch = kv.watch_tree("").await.unwrap();
        let task = async |task: usize| {
            let key = format!("k{task}");
            for round in 0..10 {
                let value = format!("{task} {round}");
                kv.put(&key, &value).await.unwrap();
                assert_eq!(kv.put(&key, "").lease(&LeaseId::Number(7)).await.unwrap_err(), ErrorKind::LeaseNotFound);
                drop(tokio::time::timeout(Duration::from_micros(50), kv.get("given up")).await);
                assert_eq!(kv.get(&key).await.unwrap().unwrap().text(), Some(&*value));
                assert_eq!(pooler.replies.dropped.load(SeqCst), 0);
            }
        };
        join_all((0..8).map(task)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_reply_to_another_call_is_never_data() {
    let pooler = relay(true);
    let kv = handle(&[&pooler], &options().timeout(SOON)).await;
    kv.put_many([("a", "value of a"), ("b", "value of b")]).await.unwrap();
    kv.get("a").await.unwrap();
    pooler.replies.repeats.store(true, SeqCst);
    assert_eq!(kv.get("b").await.unwrap().unwrap().text(), Some("value of b"));
    assert!(!pooler.replies.repeats.load(SeqCst), "no reply was replaced");
}

/// Every call has the default timeout, so a call that waits for a lost connection fails.
async fn recovers(is_pooler: bool, host_is_dead: bool, options: Options) {
    let first = relay(is_pooler);
    let second = relay(is_pooler);
    let healthy = relay(is_pooler);
    let other = handle(&[&healthy], &options.clone().timeout(SOON)).await;
    other.put("a", "1").await.unwrap();
    // The second endpoint would overtake a slow login at the first one.
    second.proxy.stall();
    let kv = handle(&[&first, &second], &options).await;
    let (lock, mut watch) = (kv.lock("job").await.unwrap(), kv.watch_key("w").await.unwrap());
    until("the handle has several connections", async || {
        join_all((0..8).map(|_| kv.count("a").into_future())).await;
        first.proxy.connections() >= 3
    })
    .await;
    second.proxy.lose_connections();
    if host_is_dead {
        first.proxy.stall()
    } else {
        first.proxy.lose_connections()
    }
    let (began, valid_until) = (Instant::now(), lock.valid_until());
    let read = async {
        // The write goes first, so that it gets a lost connection.
        tokio::time::sleep(Duration::from_millis(50)).await;
        kv.get("a").await.unwrap().unwrap();
        began.elapsed()
    };
    let write = async {
        if let Err(sent) = kv.put("b", "1").await {
            assert_eq!((sent.kind(), sent.retry()), (&ErrorKind::Unavailable, kvdb_core::Retry::Ambiguous));
        }
        kv.put("b", "2").fenced_by(&lock).await.unwrap();
        began.elapsed()
    };
    let watched = async {
        other.put("w", "1").await.unwrap();
        while tokio::time::timeout(SOON, watch.next()).await.unwrap().unwrap().unwrap().pair().is_none() {}
        began.elapsed()
    };
    let (read, write, watched) = tokio::join!(read, write, watched);
    println!("pooler {is_pooler}, dead host {host_is_dead}: get {read:.1?}, put {write:.1?}, watch {watched:.1?}");
    until("a keep-alive succeeds", async || lock.valid_until() != valid_until).await;
    assert!(lock.is_held());
    kv.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn calls_watches_and_locks_leave_connections_whose_packets_vanish() {
    tokio::join!(recovers(false, false, options()), recovers(true, false, options()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn calls_watches_and_locks_leave_a_host_whose_packets_vanish() {
    tokio::join!(recovers(false, true, options()), recovers(true, true, options()));
}

/// A session has no state for a moment after its login. The launcher of logical replication stands in for it: it has no state
/// while it runs, belongs to the owner, and has an empty `application_name`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_session_without_a_state_does_not_make_a_lost_write_wait() {
    const FIND: &str = "SELECT FROM pg_stat_activity WHERE usename = $1 AND application_name = '' AND state IS NULL";
    let admin = neighbour(&server().endpoints()[0]).await;
    until("the launcher runs", async || !admin.query(FIND, &[&Postgres::OWNER.0]).await.unwrap().is_empty()).await;
    recovers(true, false, options().set("application_name", "")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_handle_that_only_watches_reports_an_outage() {
    let (network, (reports, mut reported)) = (relay(false), tokio::sync::mpsc::unbounded_channel());
    let options = options().timeout(SOON).on_outage(move |outage| {
        let _ = reports.send(matches!(outage, Outage::Began { .. }));
    });
    let kv = handle(&[&network], &options).await;
    let _watch = kv.watch_key("w").await.unwrap();
    while reported.try_recv().is_ok() {}
    network.proxy.stall();
    let began = Instant::now();
    assert_eq!(tokio::time::timeout(SOON, reported.recv()).await.unwrap(), Some(true));
    println!("the outage was reported after {:.1?}", began.elapsed());
    network.proxy.lose_connections();
    assert_eq!(tokio::time::timeout(SOON, reported.recv()).await.unwrap(), Some(false));
}
