//! Runs slow scenarios on servers with default settings: replicas, stalled clients, and the limit on a handle's
//! sessions.

use std::assert_matches;

use futures_util::future::join_all;
use kvdb_core::{KvdbExt, Options};
use tokio::time::{Instant, sleep, timeout};

use super::shared_server::{create_released, handle, neighbour, sql};
use super::*;

/// Longer than a client waits before it closes a silent connection.
const OUTAGE: Duration = Duration::from_secs(22);
const MOMENT: Duration = Duration::from_millis(500);

async fn sessions(app: &tokio_postgres::Client, condition: &str) -> i64 {
    app.query_one(&format!("SELECT count(*) FROM pg_stat_activity WHERE {condition}"), &[]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn without_the_synchronous_replica_sessions_are_bounded_and_leases_live() {
    let servers = Postgres::start(PostgresSetup::default().nodes(2).config("synchronous_standby_names = '*'")).unwrap();
    let (config, app) = (owner(), neighbour(&servers.endpoints()[0]).await);
    let stores = join_all((0..12).map(|_| open(&servers, &config))).await;
    for store in &stores {
        write(store, "a", "replicated").await;
    }
    let (lease, _) = stores[0].grant(Duration::from_secs(8)).await.unwrap();
    servers.member(1).unwrap().kill().unwrap();
    let start = Instant::now();
    while start.elapsed() < OUTAGE {
        let short_lived = open(&servers, &config).await;
        let writes = stores.iter().chain([&short_lived]).map(|store| commit(store, Vec::new(), put("a", "new", None)));
        let (written, ()) = tokio::join!(join_all(writes.map(|write| timeout(MOMENT, write))), sleep(MOMENT));
        assert!(!written.iter().any(|written| matches!(written, Ok(Ok(_)))));
        // Short-lived clients leave a session only in the first seconds.
        let count = sessions(&app, "application_name = 'kvdb'").await;
        assert!(count <= 12 * 4 + 8, "{count} sessions");
        stores[0].keep_alive(&lease).await.unwrap();
    }
    assert_eq!(get(&open(&servers, &config).await, "a").await.unwrap().value, "replicated");
    let error = commit(&stores[0], Vec::new(), put("a", "new", None)).await.unwrap_err();
    assert!(error.message().contains("synchronous_standby_names"), "{error}");
    assert_eq!(sql(&servers, &config, "SELECT 'the app logs in'"), "the app logs in");
    servers.member(1).unwrap().restart().unwrap();
    for store in &stores {
        until("writes work", async || commit(store, Vec::new(), put("b", "1", None)).await.is_ok()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn sessions_are_bounded_after_set_role() {
    hidden_sessions::sessions_are_bounded(hidden_sessions::WAYS[0], OUTAGE).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn sessions_are_bounded_without_track_activities() {
    hidden_sessions::sessions_are_bounded(hidden_sessions::WAYS[1], OUTAGE).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn sessions_are_bounded_without_pg_stat_activity() {
    hidden_sessions::sessions_are_bounded(hidden_sessions::WAYS[2], OUTAGE).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn abandoned_sessions_count_while_a_table_is_locked() {
    let config = with!(owner(), connections = 2, application_name = "locked_out".to_owned());
    let (store, endpoint) = (open(server(), &config).await, &server().endpoints()[0]);
    let (admin, app) = (neighbour(endpoint).await, neighbour(endpoint).await);
    write(&store, "a", "1").await;
    admin.batch_execute(&format!("BEGIN; LOCK {}.log", config.schema)).await.unwrap();
    let read = async || matches!(timeout(MOMENT, store.get(&"a".into(), &Read::default())).await, Ok(Ok(_)));
    let start = Instant::now();
    while start.elapsed() < OUTAGE {
        tokio::join!(read(), sleep(MOMENT));
        let count = sessions(&app, "application_name = 'locked_out' AND wait_event_type = 'Lock'").await;
        assert!(count <= 2, "{count} sessions");
    }
    admin.batch_execute("COMMIT").await.unwrap();
    until("reads work", read).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: soak-timing"]
async fn a_client_that_stops_during_a_large_reply_does_not_block_writers_for_ever() {
    let pooler = server().pgbouncer().unwrap();
    let app = neighbour(&server().endpoints()[0]).await;
    for endpoints in [server().endpoints(), vec![pooler.endpoint()]] {
        let config = owner();
        let store = open(server(), &config).await;
        write(&store, "large", &"x".repeat(16 << 20)).await;
        let (resume, stopped) = std::sync::mpsc::channel::<()>();
        let client = move || async move {
            let (store, app) =
                (PostgresBackend::open(&endpoints, &config).await.unwrap(), neighbour(&server().endpoints()[0]).await);
            write(&store, "a", "1").await;
            app.batch_execute(&format!("BEGIN; LOCK {}.head", config.schema)).await.unwrap();
            let stop = async {
                let waits = "SELECT count(*) FROM pg_locks WHERE relation = '@.head'::regclass AND NOT granted";
                until("the delete runs", async || sql(server(), &config, waits) == "1").await;
                app.batch_execute("COMMIT").await.unwrap();
                // This blocks the only thread of the client, as SIGSTOP does.
                stopped.recv().unwrap();
            };
            tokio::join!(commit(&store, Vec::new(), Op::Delete { key: "large".into(), previous: true }), stop).0.is_ok()
        };
        let client = std::thread::spawn(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(client())
        });
        until("the server waits", async || sessions(&app, "wait_event = 'ClientWrite'").await == 1).await;
        until("others write", async || commit(&store, Vec::new(), put("b", "1", None)).await.is_ok()).await;
        resume.send(()).unwrap();
        assert!(!client.join().unwrap() && get(&store, "large").await.is_some(), "the delete is undone");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn upkeep_and_vacuum_do_not_hold_up_a_replica() {
    let (servers, config) = (Postgres::start(PostgresSetup::default().nodes(2)).unwrap(), owner());
    let run = |text: &str| sql(&servers, &config, text);
    let replayed = async || {
        // The flush includes the commits that don't wait for the disk.
        let flushed = run("SELECT pg_current_wal_lsn() FROM pg_switch_wal()");
        let reached = format!("SELECT pg_last_wal_replay_lsn() >= '{flushed}'");
        until("the replica follows", async || servers.psql(1, "postgres", &reached).unwrap() == "t").await;
    };
    create_released(&servers, &config);
    replayed().await;
    // The locks of pg_dump.
    let backup = neighbour(&servers.endpoints()[1]).await;
    backup
        .batch_execute(&format!("BEGIN; LOCK {0}.log, {0}.leases IN ACCESS SHARE MODE", config.schema))
        .await
        .unwrap();
    let file = || run("SELECT pg_relation_filenode('@.leases')");
    let (before, store) = (file(), open(&servers, &config).await);
    write(&store, "a", "1").await;
    let churn = || run("INSERT INTO @.leases SELECT generate_series(1, 60000), 1; DELETE FROM @.leases");
    run("ALTER TABLE @.leases SET (autovacuum_enabled = false)");
    churn();
    until("the rows count as dead", async || run("SELECT pg_stat_get_dead_tuples('@.leases'::regclass)") != "0").await;
    sleep(Duration::from_secs(11)).await;
    assert_eq!(file(), before);
    run("VACUUM @.leases");
    write(&store, "a", "2").await;
    replayed().await;
    backup.batch_execute("COMMIT").await.expect("the backup was not cancelled");

    drop(store);
    churn();
    let rewriting = handle(&servers, &config, Options::new().set("rewrite_tables", true)).await;
    rewriting.put("a", "3").await.unwrap();
    until("the option rewrites the table", async || file() != before).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-floods"]
async fn thousands_of_calls_share_four_sessions() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let (store, app) = (open(&server, &owner()).await, neighbour(&server.endpoints()[0]).await);
    let keys: Vec<String> = (0..5_000).map(|number| number.to_string()).collect();
    let mut feeds =
        join_all(keys[..1_000].iter().map(|key| watch(&store, KeyRange::single(key.as_str().into()), None))).await;
    let leases = (0..1_000).map(async |_| store.keep_alive(&store.grant(SOON).await.unwrap().0).await.unwrap());
    tokio::join!(join_all(keys.iter().map(|key| write(&store, key, "1"))), join_all(leases));
    assert_eq!(join_all(feeds.iter_mut().map(changes)).await.concat().len(), 1_000);
    assert!(sessions(&app, "application_name = 'kvdb'").await <= 4);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: soak-timing"]
async fn a_watch_behind_a_pooler_outlasts_a_restart() {
    let (server, config) = (Postgres::start(PostgresSetup::default()).unwrap(), owner());
    let pooler = server.pgbouncer().unwrap();
    let store = PostgresBackend::open(&[pooler.endpoint()], &config).await.unwrap();
    let kv = kvdb_core::Handle::open("postgres", std::sync::Arc::new(store), "", &Options::new()).unwrap();
    let mut watch = kv.watch_tree("").await.unwrap();
    server.member(0).unwrap().kill().unwrap();
    assert_eq!(kv.get("a").await.unwrap_err().retry(), kvdb_core::Retry::Safe);
    server.restart().unwrap();
    write(&open(&server, &config).await, "a", "1").await;
    let arrived = async { while !matches!(watch.next().await.unwrap().unwrap(), kvdb_core::Event::Put(_)) {} };
    timeout(SOON, arrived).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn nothing_stays_blocked_after_a_failover_to_a_lagging_replica() {
    use kvdb_core::{ErrorKind, Event, OnGap};
    use kvdb_recipes::Queue;

    // Long enough for the leases to outlast the failover on a busy machine.
    const TTL: Duration = Duration::from_secs(15);
    let (servers, config) = (Postgres::start(PostgresSetup::default().nodes(2)).unwrap(), owner());
    let (primary, replica) =
        (|text: &str| sql(&servers, &config, text), |text: &str| servers.psql(1, "postgres", text).unwrap());
    let connect = async || handle(&servers, &config, Options::new()).await;
    let (kv, other) = (connect().await, connect().await);
    let lock = async |name| kv.lock(name).ttl(TTL).await.unwrap();
    let (beside, job, again) = (lock("beside").await, lock("job").await, lock("again").await);
    let queue = Queue::new(&kv, "q").ttl(TTL);
    let id = queue.put("1").await.unwrap();
    let claimed = queue.next().await.unwrap();
    let mut fails = other.watch_key("k").await.unwrap();
    let mut resyncs = other.watch_key("k").on_gap(OnGap::Resync).await.unwrap();
    let reached = format!("SELECT pg_last_wal_replay_lsn() >= '{}'", primary("SELECT pg_current_wal_lsn()"));
    until("the replica follows", async || replica(&reached) == "t").await;
    replica("ALTER SYSTEM SET primary_conninfo = ''");
    replica("SELECT pg_reload_conf()");
    until("the replica lags", async || primary("SELECT count(*) FROM pg_stat_replication") == "0").await;

    // The replica misses these writes.
    let waiter = tokio::spawn({
        let other = other.clone();
        async move { other.lock("beside").wait(Duration::MAX).await }
    });
    let queued = async || kv.engine().lock_queue("beside", kvdb_core::LockLayout::Kvdb).await.unwrap() == 2;
    until("the waiter is queued", queued).await;
    job.release().await.unwrap();
    again.release().await.unwrap();
    claimed.finish().await.unwrap();
    kv.put("k", "lost").await.unwrap();
    for watch in [&mut fails, &mut resyncs] {
        assert!(matches!(timeout(SOON, watch.next()).await.unwrap(), Some(Ok(Event::Put(_)))));
    }
    servers.member(0).unwrap().kill().unwrap();
    assert_eq!(replica("SELECT pg_promote()"), "t");
    until("the write is lost", async || matches!(kv.get("k").await, Ok(None))).await;

    let ended = timeout(SOON, fails.next()).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(ended.kind(), ErrorKind::Compacted { .. }), "{ended}");
    let mut next = async || timeout(SOON, resyncs.next()).await.unwrap().unwrap().unwrap();
    let events = [next().await, next().await];
    assert_matches!(events, [Event::Delete(_), Event::Resynced { complete: false, .. }]);

    // This call has the id of the key that has come back.
    kv.lock("again").ttl(TTL).wait(SOON).await.unwrap().release().await.unwrap();
    assert_eq!(timeout(SOON, waiter).await.unwrap().unwrap().unwrap_err(), ErrorKind::LockLost);
    other.lock("job").wait(SOON).await.unwrap().release().await.unwrap();
    assert_eq!(timeout(SOON, Queue::new(&other, "q").next()).await.unwrap().unwrap().id, id);
    kv.put("k", "fenced").fenced_by(&beside).await.expect("the shared lease has outlasted the failover");
}
