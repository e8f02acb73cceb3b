//! Tests server crashes (`kill -9`), failovers and broken connections.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use futures_util::stream::FuturesUnordered;
use kvdb_core::{ErrorKind, Event, Handle, KvdbExt, Options, Retry};
use kvdb_servers::Proxy;

use super::*;

/// Writes until the server is gone or `count` is dropped; returns the keys and revisions of the writes that were acknowledged.
async fn write_until_the_end(
    store: Arc<PostgresBackend>,
    task: usize,
    count: Weak<AtomicUsize>,
) -> Vec<(Revision, String)> {
    let mut acknowledged = Vec::new();
    for number in 0.. {
        let key = format!("{task}/{number}");
        match commit(&store, Vec::new(), put(&key, "x", None)).await {
            Ok(Outcome::Committed { revision, .. }) => {
                acknowledged.push((revision, key));
                let Some(count) = count.upgrade() else { break };
                count.fetch_add(1, Relaxed);
            }
            Ok(Outcome::Conflict) => panic!("a conflict without a guard"),
            Err(error) => {
                assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout), "{error:?}");
                break;
            }
        }
    }
    acknowledged
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_killed_server_loses_no_acknowledged_write_and_shows_no_lost_one() {
    let server = Arc::new(Postgres::start(PostgresSetup::default().fsync()).unwrap());
    let config = owner();
    // For the server these are several processes.
    let stores = [Arc::new(open(&server, &config).await), Arc::new(open(&server, &config).await)];
    write(&stores[0], "start", "x").await;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let count = Arc::new(AtomicUsize::new(0));
        let tasks = (0..8).map(|task| {
            let store = Arc::clone(&stores[task % 2]);
            tokio::spawn(write_until_the_end(store, round * 8 + task, Arc::downgrade(&count)))
        });
        let tasks: Vec<_> = tasks.collect();
        until("there are writes to lose", async || count.load(Relaxed) >= 100).await;
        let killed = Arc::clone(&server);
        tokio::task::spawn_blocking(move || killed.restart()).await.unwrap().unwrap();
        for task in tasks {
            acknowledged.extend(task.await.unwrap());
        }
        until("the store replies", async || stores[0].get(&Key::from("start"), &Read::default()).await.is_ok()).await;
    }
    for (revision, key) in &acknowledged {
        assert_eq!(get(&stores[1], key).await.map(|entry| entry.modified), Some(*revision), "{key}");
    }
    // Each revision belongs to one write: none was used twice.
    let mut revisions: Vec<Revision> = acknowledged.iter().map(|(revision, _)| *revision).collect();
    revisions.sort_unstable();
    assert!(revisions.windows(2).all(|two| two[0] < two[1]));
}

/// Each time, the old primary becomes the replica of the new one. With synchronous replication nothing is lost.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn over_several_failovers_revisions_rise_and_a_watch_misses_nothing() {
    let setup = PostgresSetup::default().nodes(2).config("synchronous_standby_names = '*'");
    let (servers, config) = (Arc::new(Postgres::start(setup).unwrap()), owner());
    let store = Arc::new(open(&servers, &config).await);
    write(&store, "start", "x").await;
    let kv = Handle::open("postgres", Arc::new(open(&servers, &config).await), "", &Options::new()).unwrap();
    let mut watch = kv.watch_tree("").await.unwrap();
    let watching = tokio::spawn(async move {
        let mut seen = Vec::new();
        loop {
            if let Event::Put(pair) = watch.next().await.expect("the watch goes on").unwrap() {
                if pair.key == "end" {
                    return seen;
                }
                seen.push((pair.modified_index, pair.key));
            }
        }
    });
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let (old, new) = (round % 2, (round + 1) % 2);
        let count = Arc::new(AtomicUsize::new(0));
        let tasks = (0..4).map(|task| {
            tokio::spawn(write_until_the_end(Arc::clone(&store), round * 4 + task, Arc::downgrade(&count)))
        });
        let tasks: Vec<_> = tasks.collect();
        until("there are writes to lose", async || count.load(Relaxed) >= 30).await;
        let failing = Arc::clone(&servers);
        let failover = move || {
            failing.member(old)?.kill()?;
            failing.psql(new, "postgres", "SELECT pg_promote()")?;
            failing.follow(old, new)
        };
        tokio::task::spawn_blocking(failover).await.unwrap().unwrap();
        // A writer can reach the new primary without any error.
        drop(count);
        let mut written = Vec::new();
        for task in tasks {
            written.extend(task.await.unwrap());
        }
        written.sort_unstable();
        acknowledged.extend(written);
        until("the new primary takes writes", async || {
            commit(&store, Vec::new(), put("next", "x", None)).await.is_ok()
        })
        .await;
    }
    assert!(acknowledged.is_sorted_by(|one, next| one.0 < next.0), "a revision was given again");
    write(&store, "end", "x").await;
    let seen = tokio::time::timeout(SOON, watching).await.expect("the watch ends in time").unwrap();
    assert!(seen.is_sorted_by(|one, next| one.0 < next.0), "the watch goes back");
    let missed: Vec<_> = acknowledged.iter().filter(|write| seen.binary_search(write).is_err()).collect();
    assert!(missed.is_empty(), "{missed:?}");
}

/// The old primary hangs. It was not stopped, so it accepts writes again when it continues.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_replaced_server_that_comes_back_is_left_for_good() {
    let servers = Postgres::start(PostgresSetup::default().nodes(2)).unwrap();
    let config = with!(impatient_owner(), connections = 1);
    let patient = open(&servers, &with!(config.clone(), dial_timeout = SOON)).await;
    let kept = write(&patient, "kept", "1").await;
    patient.close().await.unwrap();
    let store = open(&servers, &config).await;
    until("it is connected", async || store.get(&Key::from("kept"), &Read::default()).await.is_ok()).await;
    let newest =
        |index: usize| servers.psql(index, "postgres", &format!("SELECT max(revision) FROM {}.log", config.schema));
    until("the replica has the write", async || newest(1).is_ok_and(|found| found == kept.to_string())).await;
    servers.member(0).unwrap().pause().unwrap();
    servers.psql(1, "postgres", "SELECT pg_promote()").unwrap();
    until("the new primary takes writes", async || {
        let written = commit(&store, Vec::new(), put("new", "1", None));
        // The first one waits for the old server.
        matches!(tokio::time::timeout(Duration::from_millis(500), written).await, Ok(Ok(_)))
    })
    .await;
    servers.member(0).unwrap().resume().unwrap();
    until("no connection to the old server is left", async || {
        let others = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'kvdb'";
        servers.psql(0, "postgres", others).unwrap() == "0"
    })
    .await;
    let old = newest(0).unwrap();
    let last = write(&store, "last", "1").await;
    assert_eq!(get(&store, "last").await.map(|entry| entry.modified), Some(last));
    assert_eq!((newest(0).unwrap(), newest(1).unwrap()), (old, last.to_string()));
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_write_without_a_reply_is_ambiguous_and_a_read_is_not() {
    let proxy = Proxy::start(server().member(0).unwrap().port()).unwrap();
    let endpoints = [format!("127.0.0.1:{}", proxy.port())];
    let store = PostgresBackend::open(&endpoints, &owner()).await.unwrap();
    write(&store, "a", "1").await;
    proxy.stall();
    let (written, read, ()) = tokio::join!(
        commit(&store, Vec::new(), put("b", "2", None)),
        async { store.get(&Key::from("a"), &Read::default()).await },
        async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            proxy.cut().unwrap();
        }
    );
    assert_eq!(written.unwrap_err().retry(), Retry::Ambiguous);
    assert_eq!(read.unwrap_err().retry(), Retry::Safe);
    let error = commit(&store, Vec::new(), put("c", "3", None)).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Safe, "there is no connection, so nothing was sent: {error:?}");
    proxy.heal().unwrap();
    until("it connects again", async || store.get(&Key::from("a"), &Read::default()).await.is_ok()).await;
}

/// The server is away without a word, and can be reached on another way.
#[tokio::test]
#[ignore = "needs: postgres; run: soak-timing"]
async fn writes_go_on_while_others_still_wait_for_a_connection_that_is_dead() {
    let port = server().member(0).unwrap().port();
    let proxies = [Proxy::start(port).unwrap(), Proxy::start(port).unwrap()];
    let endpoints = proxies.each_ref().map(|proxy| format!("127.0.0.1:{}", proxy.port()));
    let config = with!(owner(), connections = 1);
    let store = PostgresBackend::open(&endpoints, &config).await.unwrap();
    // The second endpoint would overtake a slow login at the first one.
    proxies[1].cut().unwrap();
    write(&store, "a", "1").await;
    proxies[1].heal().unwrap();
    proxies[0].stall();
    // The first ones are lost with the connection. Their outcome is unknown, and the others must not wait for them.
    let mut writes = FuturesUnordered::new();
    let first = async {
        loop {
            writes.push(commit(&store, Vec::new(), put("b", "2", None)));
            match tokio::time::timeout(Duration::from_millis(50), writes.next()).await {
                Ok(Some(Err(lost))) if lost.retry() == Retry::Ambiguous => {}
                Ok(Some(first)) => return first,
                _ => {}
            }
        }
    };
    let first = tokio::time::timeout(SOON, first).await.expect("one ends");
    assert!(first.is_ok(), "{first:?}");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_write_whose_client_died_before_it_was_published_is_seen() {
    let config = owner();
    let store = open(server(), &config).await;
    write(&store, "a", "1").await;
    let write = format!("SELECT {}.put(false, 'late', '1', NULL, NULL, 0)", config.schema);
    server().psql(0, "postgres", &write).unwrap();
    until("the write is seen", async || get(&store, "late").await.is_some()).await;
}
