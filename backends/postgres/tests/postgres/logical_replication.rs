//! Tests a store that a logical subscription replicates from the `blue` database to the `green` database.

use std::assert_matches;

use futures_util::TryStreamExt as _;
use kvdb_core::{
    Comparison, ErrorKind, Handle, KvdbExt, NativeCompare, NativeOp, NativeSubject, NativeTxn, Options, WatchSpec,
};
use kvdb_recipes::Queue;
use kvdb_test_helpers::manual::without_each_variable;
use kvdb_test_helpers::{until_blocking, warnings};

use super::live_restores::assert_refused;
use super::shared_server::{create_statements, neighbour};
use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

/// Everything that a client can change in the copy without writing a key.
const UPKEEP: &str = "SELECT kvdb.kvdb_level(), (SELECT count(*) FROM kvdb.deadlines), (SELECT count(*) FROM kvdb.lost),
    (SELECT last_value FROM kvdb.duty), (SELECT last_value FROM kvdb.kvdb_kept), (SELECT last_value FROM kvdb.kvdb_marked_at)";

struct Move {
    server: Postgres,
    /// A client of `blue`, which has written `setting`, and `session` under `lease`.
    source: PostgresBackend,
    lease: LeaseId,
}

impl Move {
    /// Creates a store at the present level.
    async fn new() -> Self {
        Self::start(None, "ALL TABLES").await
    }

    async fn at_level_3() -> Self {
        Self::start(Some(3), "ALL TABLES").await
    }

    async fn start(level: Option<usize>, published: &str) -> Self {
        let setup = PostgresSetup::default().config("wal_level = logical").config("wal_retrieve_retry_interval = 50");
        let server = Postgres::start(setup).unwrap();
        server.postgres_script("createdb blue; createdb green; createuser app").unwrap();
        if let Some(level) = level {
            server.psql(0, "blue", &create_statements(level).replace('@', "kvdb")).unwrap();
        }
        let source = open(
            &server,
            &with!(config("blue"), create = if level.is_none() { Create::AtOnce } else { Create::Never }),
        )
        .await;
        write(&source, "setting", "1").await;
        let (lease, _) = source.grant(HOUR).await.unwrap();
        commit(&source, Vec::new(), put("session", "1", Some(&lease))).await.unwrap();
        // Within one server, `CREATE SUBSCRIPTION` would wait forever if it had to create the slot.
        let script = format!(
            r#"psql -v ON_ERROR_STOP=1 blue -c 'CREATE TABLE public.orders (id int PRIMARY KEY)' \
                -c 'GRANT USAGE ON SCHEMA kvdb TO app; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA kvdb TO app'
            pg_dump --schema-only blue | psql -v ON_ERROR_STOP=1 green
            psql -v ON_ERROR_STOP=1 blue -c 'CREATE PUBLICATION move FOR {published}' \
                -c "SELECT pg_create_logical_replication_slot('move', 'pgoutput')"
            psql green -c "CREATE SUBSCRIPTION move CONNECTION 'host=$PGHOST port=$PGPORT user=$PGUSER dbname=blue'
                PUBLICATION move WITH (create_slot = false)""#
        );
        server.postgres_script(&script).unwrap();
        let this = Self { server, source, lease };
        until_blocking("the tables are copied", || {
            this.green("SELECT every(srsubstate = 'r') FROM pg_subscription_rel") == "t"
        });
        this
    }

    fn green(&self, sql: &str) -> String {
        self.server.psql(0, "green", sql).unwrap()
    }

    /// Opens a client of the copy that would migrate it and raise its history limit.
    async fn copy(&self) -> PostgresBackend {
        open(&self.server, &with!(config("green"), history_revisions = 50_000)).await
    }

    async fn handle(&self, database: &str, username: &str) -> Handle {
        let options = Options::new().username(username).set("database", database);
        let backend = kvdb_postgres::FACTORY.open(&self.server.endpoints(), &options).await.unwrap();
        kvdb_test_helpers::open_handle("postgres", backend, "", &Options::new()).unwrap()
    }

    async fn until_copied(&self, copy: &PostgresBackend, key: &str) {
        let original = get(&self.source, key).await;
        until("the key is copied", async || get(copy, key).await == original).await;
    }

    fn pause(&self) {
        self.green("ALTER SUBSCRIPTION move DISABLE");
        until_blocking("the subscription is paused", || {
            self.green("SELECT count(pid) FROM pg_stat_subscription") == "0"
        });
    }

    fn is_maintained(&self) -> bool {
        self.green("SELECT count(*) > 0 FROM kvdb.deadlines") == "t"
    }

    async fn expires_after_an_hour(&self, copy: &PostgresBackend, key: &str) {
        self.green("UPDATE kvdb.deadlines SET deadline = deadline - interval '1 hour'");
        until("the key expires", async || get(copy, key).await.is_none()).await;
    }
}

fn config(database: &str) -> PostgresConfig {
    with!(owner(), database = Some(database.to_owned()), schema = "kvdb".to_owned())
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn readers_change_nothing_and_warn_once() {
    warnings::collect();
    for moving in [Move::new().await, Move::at_level_3().await] {
        let before = moving.green(UPKEEP);
        let copy = moving.copy().await;
        let mut feed = watch(&copy, KeyRange::all(), None).await;
        assert_eq!(names(&copy, &KeyRange::all()).await, ["session", "setting"]);
        assert_eq!(copy.lease_info(&moving.lease).await.unwrap().granted, HOUR);
        moving.green("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'green' AND application_name = 'kvdb'");
        until("the client reconnects", async || copy.get(&"a".into(), &Read::default()).await.is_ok()).await;
        drop(feed);
        feed = watch(&copy, KeyRange::all(), None).await;
        // Each change needs a round of the background task, which would also maintain the store.
        for key in ["a", "b", "c"] {
            write(&moving.source, key, "1").await;
            assert_eq!(changes(&mut feed).await, [format!("+{key}")]);
        }
        assert_eq!(warnings::take(&["logical subscription"]), 1);

        let app = moving.handle("green", "app").await;
        assert_eq!(Queue::new(&app, "mail").stats().await.unwrap().waiting, 0);
        assert_eq!(warnings::take(&["logical subscription"]), 1);
        assert_eq!(moving.green(UPKEEP), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_read_only_transaction_gives_the_sources_reply() {
    let moving = Move::new().await;
    let before = moving.green(UPKEEP);
    let many = (0..1_100).map(|number| put(&format!("many/{number}"), "1", None)).collect();
    moving.source.commit(&Batch { guards: Vec::new(), ops: many }).await.unwrap();
    let newest = write(&moving.source, "setting", "2").await;
    moving.until_copied(&moving.copy().await, "setting").await;

    let list = |change: fn(&mut Scan)| {
        let mut scan = Scan::default();
        change(&mut scan);
        NativeOp::List { range: KeyRange::all(), scan }
    };
    let reads = vec![
        NativeOp::Get { key: "session".into() },
        NativeOp::Get { key: "missing".into() },
        list(|_| {}),
        list(|scan| scan.keys_only = true),
        list(|scan| scan.count_only = true),
        list(|scan| {
            scan.reverse = true;
            scan.total = true;
            scan.limit = Some(2);
        }),
    ];
    let compare = |range, comparison, subject| NativeCompare { range, comparison, subject };
    let one = |key: &str| KeyRange::single(key.into());
    for compare in [
        compare(one("setting"), Comparison::Equal, NativeSubject::Value("2".into())),
        compare(one("missing"), Comparison::NotEqual, NativeSubject::Value("2".into())),
        compare(one("missing"), Comparison::Equal, NativeSubject::Created(Revision::ZERO)),
        compare(one("session"), Comparison::Equal, NativeSubject::Lease(Some(moving.lease.clone()))),
        compare(KeyRange::all(), Comparison::Less, NativeSubject::Modified(newest)),
        compare(KeyRange::all(), Comparison::Less, NativeSubject::Modified(newest.next())),
    ] {
        let nested = NativeTxn {
            compares: vec![compare.clone()],
            then: Vec::new(),
            otherwise: reads.clone(),
            ..NativeTxn::default()
        };
        let txn = NativeTxn {
            compares: vec![compare],
            then: reads.clone(),
            otherwise: vec![NativeOp::Txn(nested)],
            ..NativeTxn::default()
        };
        let reply = moving.copy().await.native_txn(&txn).await.unwrap();
        assert!(reply == moving.source.native_txn(&txn).await.unwrap(), "{:?}", txn.compares);
    }
    assert_eq!(moving.green(UPKEEP), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn writes_are_refused_while_the_subscription_is_enabled() {
    let moving = Move::new().await;
    let before = moving.green(UPKEEP);
    let copy = moving.copy().await;
    for error in [
        commit(&copy, Vec::new(), put("setting", "2", None)).await.unwrap_err(),
        copy.grant(HOUR).await.unwrap_err(),
        copy.keep_alive(&moving.lease).await.unwrap_err(),
        copy.revoke(&moving.lease).await.unwrap_err(),
        copy.compact(Revision::new(2)).await.unwrap_err(),
    ] {
        assert!(error == ErrorKind::ReadOnly && error.message().contains("drop the subscription"), "{error}");
    }
    assert_eq!(moving.green(UPKEEP), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn readers_leave_a_paused_copy_alone_until_somebody_writes_to_it() {
    let moving = Move::new().await;
    let running = moving.copy().await;
    get(&running, "setting").await.unwrap();
    moving.pause();
    let before = moving.green(UPKEEP);
    for _ in 0..2 {
        assert!(get(&moving.copy().await, "session").await.is_some());
    }
    assert_eq!(moving.green(UPKEEP), before);

    let writer = moving.copy().await;
    write(&writer, "setting", "2").await;
    writer.close().await.unwrap();
    moving.expires_after_an_hour(&running, "session").await;

    // A subscriber can begin as a physical clone, which inherits the record of its source's writes.
    running.close().await.unwrap();
    moving.server.restart().unwrap();
    get(&moving.copy().await, "setting").await.unwrap();
    assert!(!moving.is_maintained());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn each_write_of_the_app_makes_a_client_maintain_a_paused_copy() {
    let moving = Move::at_level_3().await;
    moving.pause();
    for call in ["put", "grant", "keep_alive", "revoke", "compact"] {
        let copy = moving.copy().await;
        assert!(get(&copy, "setting").await.is_some());
        assert!(!moving.is_maintained(), "{call}");
        match call {
            "put" => drop(write(&copy, "setting", "2").await),
            "grant" => drop(copy.grant(HOUR).await.unwrap()),
            "keep_alive" => drop(copy.keep_alive(&moving.lease).await.unwrap()),
            "revoke" => assert_eq!(copy.revoke(&LeaseId::Number(7)).await.unwrap_err(), ErrorKind::LeaseNotFound),
            _ => copy.compact(Revision::new(2)).await.unwrap(),
        }
        assert!(moving.is_maintained(), "{call}");
        assert_eq!(moving.green("SELECT kvdb.kvdb_level(), last_value FROM kvdb.kvdb_kept"), "6|50000", "{call}");
        let duty = moving.green("SELECT last_value FROM kvdb.duty");
        until_blocking("the client is on duty", || moving.green("SELECT last_value FROM kvdb.duty") != duty);
        drop(copy);
        until_blocking("the client has left", || {
            moving.green("SELECT count(*) FROM pg_stat_activity WHERE datname = 'green' AND application_name = 'kvdb'")
                == "0"
        });
        moving.green(
            "DELETE FROM kvdb.deadlines; UPDATE kvdb.meta SET version = 1; SELECT setval('kvdb.kvdb_kept', 10000)",
        );
    }

    // A lease that has expired under the forgotten subscription ends before the first write.
    write(&moving.copy().await, "setting", "3").await;
    moving.green("UPDATE kvdb.deadlines SET deadline = deadline - interval '1 hour'");
    let created = commit(&moving.copy().await, vec![Guard::Absent("session".into())], put("session", "2", None)).await;
    assert_matches!(created, Ok(Outcome::Committed { .. }));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_reader_maintains_the_store_once_the_subscription_has_ended() {
    let moving = Move::at_level_3().await;
    let copy = moving.copy().await;
    let mut feed = watch(&copy, KeyRange::single("session".into()), None).await;
    assert!(!moving.is_maintained());
    moving.green("DROP SUBSCRIPTION move");
    until_blocking("the leases have deadlines", || moving.is_maintained());
    assert_eq!(moving.green("SELECT kvdb.kvdb_level(), last_value FROM kvdb.kvdb_kept"), "6|50000");
    moving.expires_after_an_hour(&copy, "session").await;
    assert_eq!(changes(&mut feed).await, ["-session"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_subscription_counts_only_if_it_covers_the_store_and_the_role_can_see_it() {
    let moving = Move::start(None, "TABLE orders").await;
    moving.green("DROP SCHEMA kvdb CASCADE");
    moving.handle("green", Postgres::OWNER.0).await.get("a").await.unwrap();
    moving.green("DELETE FROM kvdb.deadlines");
    moving.handle("green", Postgres::OWNER.0).await.get("a").await.unwrap();
    assert!(moving.is_maintained());

    let moving = Move::new().await;
    // These are the privileges on PostgreSQL 13.
    moving.green("REVOKE SELECT (oid) ON pg_subscription FROM PUBLIC");
    moving.handle("green", "app").await.get("a").await.unwrap();
    assert!(!moving.is_maintained());
    moving.green("REVOKE SELECT ON pg_database FROM PUBLIC");
    moving.handle("green", "app").await.get("a").await.unwrap();
    assert!(!moving.is_maintained());
    moving.green("REVOKE SELECT ON pg_subscription_rel FROM PUBLIC");
    moving.handle("green", "app").await.get("a").await.unwrap();
    assert!(moving.is_maintained());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn concurrent_first_writes_share_the_skipped_work() {
    let moving = Move::new().await;
    moving.pause();
    moving.green(
        "CREATE SEQUENCE public.claims; CREATE OR REPLACE FUNCTION kvdb.kvdb_keep(kept bigint) RETURNS void
        AS $$ BEGIN PERFORM nextval('public.claims'); END $$ LANGUAGE plpgsql",
    );
    let copy = moving.copy().await;
    futures_util::future::join_all((0..50).map(|_| write(&copy, "setting", "2"))).await;
    // Each new connection claims the history too.
    let claims: usize = moving.green("SELECT last_value FROM claims").parse().unwrap();
    assert!(claims <= 1 + PostgresConfig::default().connections, "{claims} claims");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_passive_handle_does_not_replace_a_copy_that_is_dropped() {
    let moving = Move::new().await;
    let copy = moving.copy().await;
    get(&copy, "setting").await.unwrap();
    moving.green("ALTER SCHEMA kvdb RENAME TO discarded");
    let write = commit(&copy, Vec::new(), put("setting", "2", None)).await;
    assert_eq!(write.unwrap_err(), ErrorKind::Unavailable);
    assert_eq!(moving.green("SELECT to_regnamespace('kvdb')"), "");
}

/// A clone inherits the list of subscribed tables, but not the subscription.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_clone_of_a_subscriber_is_maintained() {
    let moving = Move::new().await;
    moving.pause();
    moving.server.postgres_script("createdb --template=green staging").unwrap();
    moving.green("ALTER SUBSCRIPTION move ENABLE");
    moving.handle("staging", "app").await.get("a").await.unwrap();
    assert_eq!(moving.server.psql(0, "staging", "SELECT count(*) > 0 FROM kvdb.deadlines").unwrap(), "t");
}

/// All databases of a server share `pg_subscription`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_store_without_a_subscription_opens_while_the_subscriptions_are_locked() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    write(&open(&server, &config("postgres")).await, "setting", "1").await;
    let admin = neighbour(&server.endpoints()[0]).await;
    admin.batch_execute("BEGIN; LOCK TABLE pg_subscription").await.unwrap();
    assert!(get(&open(&server, &config("postgres")).await, "setting").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_watch_that_is_ahead_of_the_copy_ends_and_changes_nothing() {
    let moving = Move::new().await;
    let before = moving.green(UPKEEP);
    let copy = moving.copy().await;
    let mut feed = watch(&copy, KeyRange::all(), None).await;
    let newest = write(&moving.source, "a", "1").await;
    assert_eq!(changes(&mut feed).await, ["+a"]);

    // To the watch, this is the same as reconnecting from the source to a copy that lags.
    moving.green(&format!("DELETE FROM kvdb.flushed WHERE revision = {newest}"));
    let ended = tokio::time::timeout(SOON, feed.changes.try_for_each(async |_| Ok(()))).await.unwrap();
    assert_eq!(moving.green(UPKEEP), before);
    assert!(ended.is_err_and(|error| matches!(error.kind(), ErrorKind::FutureRevision { .. })));
}

/// Behind a pooler, a rejected statement closes the connection, so the handle must not try what its role may not do.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn a_role_that_cannot_look_for_subscriptions_watches_behind_a_pooler() {
    for privilege in [
        "EXECUTE ON FUNCTION to_regclass",
        "EXECUTE ON FUNCTION pg_identify_object",
        "SELECT (subdbid) ON pg_subscription",
    ] {
        let moving = Move::new().await;
        moving.pause();
        let writer = moving.copy().await;
        write(&writer, "a", "1").await;
        moving.green(&format!("REVOKE {privilege} FROM PUBLIC"));
        // The pooler accepts only the owner's login.
        moving.green("ALTER DATABASE green SET role = app");
        let pooler = moving.server.pgbouncer().unwrap();
        let reader = PostgresBackend::open(&[pooler.endpoint()], &config("green")).await.unwrap();
        let mut feed = tokio::time::timeout(SOON, watch(&reader, KeyRange::all(), None)).await.expect(privilege);
        write(&writer, "b", "1").await;
        assert_eq!(changes(&mut feed).await, ["+b"], "{privilege}");
    }
}

const DATABASES: &str = "OLD=blue NEW=green";

/// Returns the shell blocks of the README's section on moving a store.
fn steps_of_the_manual() -> Vec<String> {
    let page = include_str!("../../README.md");
    let section = page.split("## Moving by logical replication").nth(1).unwrap().split("\n#").next().unwrap();
    let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.map(|block| format!("{DATABASES}\n{block}")).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_manuals_move_keeps_leases_and_the_limits_of_the_history() {
    let steps = steps_of_the_manual();
    let [check, finish] = &steps[..] else { panic!("{steps:?}") };
    let moving = Move::new().await;
    let run = |script: &str| moving.server.postgres_script(script);
    let behind = get(&moving.copy().await, "session").await.unwrap().modified;
    // An older release has read the copy, so later leases have no deadlines there.
    moving.green("INSERT INTO kvdb.deadlines VALUES (0, 1, 'infinity')");

    moving.pause();
    commit(&moving.source, Vec::new(), Op::Delete { key: "setting".into(), previous: false }).await.unwrap();
    put_leased(&moving.source, "later", HOUR).await;
    let newest = write(&moving.source, "last", "1").await;
    moving.source.compact(newest).await.unwrap();
    moving.source.close().await.unwrap();
    let prune = format!("SELECT kvdb.prune({newest}, 1000), setval('kvdb.kvdb_kept', 70000)");
    moving.server.psql(0, "blue", &prune).unwrap();
    assert_refused(&moving.server, check, "NOT caught up");
    moving.green("ALTER SUBSCRIPTION move ENABLE");
    until_blocking("the subscriber has caught up", || run(check).is_ok());
    assert_refused(&moving.server, &check.replace(DATABASES, "OLD=green NEW=blue"), "NOT caught up");
    run(&format!("printf '%s\\n' '\\timing' >psqlrc; export PSQLRC=psqlrc\n{check}")).unwrap();
    assert_eq!(run(finish).unwrap().lines().last(), Some("moved"));

    let limits = "SELECT compacted.last_value, pruned.last_value, kvdb_kept.last_value FROM kvdb.compacted, kvdb.pruned, kvdb.kvdb_kept";
    assert_eq!(moving.green(limits), moving.server.psql(0, "blue", limits).unwrap());
    let copy = moving.copy().await;
    assert_eq!(names(&copy, &KeyRange::all()).await, ["last", "later", "session"]);
    let resumed = copy.watch(&WatchSpec::new(KeyRange::all(), Some(behind), false)).await;
    assert!(resumed.is_err_and(|error| matches!(error.kind(), ErrorKind::Compacted { .. })));
    assert!(write(&copy, "setting", "2").await > newest);
    moving.expires_after_an_hour(&copy, "later").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_manuals_move_can_be_repeated() {
    const REFUSED: &str = "NOT moved: stop here";
    // A newer `pg_dump` writes a setting that the server doesn't know.
    const NEWER_TOOLS: &str = "pg_dump() { echo 'SET future_timeout = 0;' >sequences.sql; }";
    let finish = steps_of_the_manual().pop().unwrap();
    let moving = Move::new().await;
    moving.source.close().await.unwrap();

    assert_refused(&moving.server, &format!("{NEWER_TOOLS}\n{finish}"), REFUSED);
    moving.green("ALTER SUBSCRIPTION move RENAME TO other");
    assert_refused(&moving.server, &finish, REFUSED);
    moving.green("ALTER SUBSCRIPTION other RENAME TO move");

    for mode in ["set -e", "set +e"] {
        let output = moving.server.postgres_script(&format!("{mode}\n{finish}")).unwrap();
        assert_eq!(output.lines().last(), Some("moved"));
        assert_eq!(moving.green("SELECT count(*) FROM pg_subscription"), "0");
    }
    let copy = moving.copy().await;
    assert_eq!(names(&copy, &KeyRange::all()).await, ["session", "setting"]);
    moving.expires_after_an_hour(&copy, "session").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_manuals_move_stops_and_changes_nothing_if_a_variable_is_unset() {
    let moving = Move::new().await;
    moving.source.close().await.unwrap();
    let state = || {
        let sql = format!("{UPKEEP}, (SELECT count(*) FROM pg_subscription)");
        ["blue", "green"].map(|database| moving.server.psql(0, database, &sql).unwrap())
    };
    let before = state();
    for (step, refusal) in steps_of_the_manual().iter().zip(["NOT caught up", "NOT moved: stop here"]) {
        let scripts = without_each_variable(step.strip_prefix(DATABASES).unwrap());
        assert_eq!(scripts.len(), 2, "{step}");
        for script in scripts {
            for default in ["blue", "green"] {
                assert_refused(&moving.server, &format!("{DATABASES} PGDATABASE={default}\n{script}"), refusal);
                assert_eq!(state(), before, "{script}");
            }
        }
    }
}
