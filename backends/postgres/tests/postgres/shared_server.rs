//! Tests kvdb in a database that it shares with an app. Creating, migrating and using the store must not affect the app
//! or its objects.
//!
//! Other modules use this file's helpers to run SQL and to create stores at earlier schema levels.

use std::sync::Arc;

use kvdb_core::{ErrorKind, Handle, KvdbExt, Options};

use super::*;

/// Runs SQL in which `@` is the schema.
pub(super) fn sql(server: &Cluster, config: &PostgresConfig, text: &str) -> String {
    server.psql(0, "postgres", &text.replace('@', &config.schema)).unwrap()
}

/// Creates a store as 439cbd7 does.
pub(super) fn create_released(server: &Cluster, config: &PostgresConfig) {
    create_at_level(server, config, 1);
}

/// Creates a store of a released level.
pub(super) fn create_at_level(server: &Cluster, config: &PostgresConfig, level: usize) {
    sql(server, config, &create_statements(level));
}

/// Returns the SQL that creates a store of a released level in the schema `@`.
pub(super) fn create_statements(level: usize) -> String {
    let steps: String = (1..=level).map(released_step).collect();
    format!("CREATE SCHEMA @; SET search_path = @, pg_temp; {steps}")
}

/// Returns the SQL with which releases up to 0.2.0 have reached a level.
pub(super) fn released_step(level: usize) -> String {
    let file = format!("{}/../../tests/fixtures/released/postgres-steps/{level:03}.sql.gz", env!("CARGO_MANIFEST_DIR"));
    let unpacked = std::process::Command::new("gzip").args(["--decompress", "--stdout", &file]).output().unwrap();
    assert!(unpacked.status.success(), "{unpacked:?}");
    // Without indentation, all steps fit into one argument of psql.
    String::from_utf8(unpacked.stdout).unwrap().split_inclusive('\n').map(|line| line.trim_start_matches(' ')).collect()
}

pub(super) async fn neighbour(endpoint: &str) -> tokio_postgres::Client {
    let uri = format!("postgres://{}@{endpoint}/postgres", Postgres::OWNER.0);
    let (client, connection) = tokio_postgres::connect(&uri, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

pub(super) async fn handle(server: &Cluster, config: &PostgresConfig, options: Options) -> Handle {
    let options = options.username(config.username.as_ref().unwrap()).set("database", "postgres");
    let backend = kvdb_postgres::FACTORY.open(&server.endpoints(), &options.set("schema", &config.schema)).await;
    kvdb_test_helpers::open_handle("postgres", backend.unwrap(), "", &Options::new()).unwrap()
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_schema_with_foreign_objects_is_refused_and_an_empty_one_is_used() {
    for (object, unchanged) in [
        ("TABLE @.meta AS SELECT 7 AS version", "version = 7 FROM @.meta"),
        (
            "FUNCTION @.total() RETURNS int AS 'SELECT 1' LANGUAGE sql",
            "NOT prosecdef FROM pg_proc WHERE oid = '@.total'::regproc",
        ),
        ("TYPE @.colour AS ENUM ('red')", "to_regclass('@.log') IS NULL"),
    ] {
        let config = owner();
        sql(server(), &config, &format!("CREATE SCHEMA @; CREATE {object}"));
        let error = refused(&server().endpoints(), &config).await;
        assert_eq!(sql(server(), &config, &format!("SELECT {unchanged}")), "t");
        assert!(error == ErrorKind::InvalidConfig && error.message().contains("`schema`"), "{error}");
    }
    let config = owner();
    sql(server(), &config, "CREATE SCHEMA @; ALTER DEFAULT PRIVILEGES IN SCHEMA @ GRANT SELECT ON TABLES TO PUBLIC");
    write(&open(server(), &config).await, "a", "1").await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_migration_keeps_rights_owners_and_foreign_objects() {
    let config = owner();
    let run = |text: &str| sql(server(), &config, text);
    create_released(server(), &config);
    run("CREATE ROLE app@ LOGIN");
    let app = with!(config.clone(), username = Some(format!("app{}", config.schema)));
    let denied = handle(server(), &app, Options::new()).await;
    until("the check is denied", async || denied.check().await.unwrap_err() == ErrorKind::PermissionDenied).await;
    run("GRANT USAGE ON SCHEMA @ TO app@; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app@;
        CREATE FUNCTION @.shrink(text) RETURNS int AS 'SELECT 1' LANGUAGE sql");
    let foreign = || run("SELECT p FROM pg_proc p WHERE oid = '@.shrink(text)'::regprocedure");
    let before = foreign();
    let early = open(server(), &app).await;
    run("SELECT @.put(true, 'a', '1', NULL, NULL, 0)");
    assert!(get(&early, "a").await.is_some());
    assert!(get(&open(server(), &with!(config.clone(), create = Create::Never)).await, "a").await.is_some());
    handle(server(), &config, Options::new().set("create", "on-write")).await.get("a").await.unwrap();
    assert_eq!(run("SELECT to_regproc('@.kvdb_level')"), "");

    write(&open(server(), &config).await, "c", "1").await;
    assert_eq!(run("SELECT @.kvdb_level(), version FROM @.hello()"), "6|1");
    assert_eq!(foreign(), before);
    run("SET ROLE app@; SELECT @.kvdb_trim(10, false), @.kvdb_rewrite(1000000)");
    assert_eq!(run("SELECT has_function_privilege('public', '@.kvdb_trim(bigint, bool)', 'EXECUTE')"), "f");
    write(&early, "d", "1").await;
    assert_eq!(names(&open(server(), &app).await, &KeyRange::all()).await, ["a", "c", "d"]);
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_migration_from_level_2_keeps_clients_and_the_settings_of_functions() {
    let config = owner();
    let run = |text: &str| sql(server(), &config, text);
    create_at_level(server(), &config, 2);
    run("CREATE ROLE app@ LOGIN; GRANT USAGE ON SCHEMA @ TO app@; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app@");
    let earlier =
        run("SELECT array_agg(oid) FROM pg_proc WHERE pronamespace = '@'::regnamespace AND proname <> 'shrink'");
    let functions = || {
        run(&format!(
            "SELECT oid, proowner, prosecdef, ARRAY(SELECT unnest(proconfig) ORDER BY 1), proacl FROM pg_proc
            WHERE oid = ANY ('{earlier}') ORDER BY 1"
        ))
    };
    let before = functions();
    let early = open(server(), &with!(config.clone(), username = Some(format!("app{}", config.schema)))).await;
    assert_eq!(write(&early, "a", "1").await.get(), 2);
    let migrated = write(&open(server(), &config).await, "a", "1").await;
    assert_eq!(run("SELECT @.kvdb_level(), version FROM @.hello()"), "6|1");
    assert_eq!(functions(), before);
    assert_eq!(write(&early, "a", "1").await, migrated.next());
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_write_sets_tcp_user_timeout_only_on_linux() {
    let config = owner();
    write(&open(server(), &config).await, "a", "1").await;
    for (system, is_set) in
        [("x86_64-pc-linux-musl", true), ("aarch64-apple-darwin23", false), ("x86_64-windows", false)]
    {
        let client = neighbour(&server().endpoints()[0]).await;
        let begin = format!(
            "BEGIN; SET search_path = {}, pg_catalog;
            CREATE FUNCTION version() RETURNS text LANGUAGE sql AS $$SELECT 'PostgreSQL 17.0 on {system}'$$;
            SELECT begin_write()",
            config.schema
        );
        client.batch_execute(&begin).await.unwrap();
        let source = "SELECT source = 'session' FROM pg_settings WHERE name = 'tcp_user_timeout'";
        assert_eq!(client.query_one(source, &[]).await.unwrap().get::<_, bool>(0), is_set, "{system}");
        client.batch_execute("ROLLBACK").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_watch_of_a_missing_store_creates_nothing_and_sees_the_first_write() {
    let config = owner();
    let lazy = || handle(server(), &config, Options::new().set("create", "on-write"));
    let reader = lazy().await;
    let mut watch = reader.watch_tree("").await.unwrap();
    assert_eq!(sql(server(), &config, "SELECT to_regnamespace('@')"), "");
    lazy().await.put("a", "1").await.unwrap();
    let first = async {
        loop {
            if let kvdb_core::Event::Put(pair) = watch.next().await.unwrap().unwrap() {
                return pair.key;
            }
        }
    };
    assert_eq!(tokio::time::timeout(SOON, first).await.unwrap(), "a");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn short_lived_writers_delete_old_history() {
    let config = with!(owner(), history_revisions = 5);
    let run = |text: &str| sql(server(), &config, text);
    write(&open(server(), &config).await, "a", "1").await;
    run("SELECT @.put(true, 'a', '1', NULL, NULL, 0) FROM generate_series(1, 100)");
    write(&open(server(), &config).await, "a", "1").await;
    assert_eq!(run("SELECT count(*) FROM @.log WHERE key = 'a'"), "102", "the last minute is kept");
    for _ in 0..4 {
        // A minute passes.
        run("SELECT setval(to_regclass('@.kvdb_marked_at'), 1), setval('@.duty', 0)");
        write(&open(server(), &config).await, "a", "1").await;
    }
    let rows: u32 = run("SELECT count(*) FROM @.log").parse().unwrap();
    assert!((5..12).contains(&rows), "{rows}");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn deleted_values_count_for_the_size_of_a_reply() {
    let config = owner();
    let store = open(server(), &config).await;
    for key in ["a", "b", "c"] {
        write(&store, key, &"x".repeat(2_000)).await;
    }
    let mut feed = watch(&store, KeyRange::all(), None).await;
    commit(&store, Vec::new(), Op::DeleteRange { range: KeyRange::all() }).await.unwrap();
    let values = format!("SELECT count(value) FROM @.changes({}, 9, 'a', 'z', 1000, 1000, false)", feed.revision);
    assert_eq!(sql(server(), &config, &values), "1");
    assert_eq!(changes(&mut feed).await, ["-a", "-b", "-c"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn a_serializable_default_works_and_stays_for_the_neighbour() {
    let server =
        Postgres::start(PostgresSetup::default().config("default_transaction_isolation = serializable")).unwrap();
    let pooler = server.pgbouncer().unwrap();
    for endpoints in [server.endpoints(), vec![pooler.endpoint()]] {
        let (config, mut writes) = (owner(), tokio::task::JoinSet::new());
        for _ in 0..3 {
            let store = Arc::new(PostgresBackend::open(&endpoints, &config).await.unwrap());
            for store in std::iter::repeat_n(store, 4) {
                writes.spawn(async move {
                    for _ in 0..10 {
                        write(&store, "a", "1").await;
                    }
                });
            }
        }
        writes.join_all().await;
        assert_eq!(sql(&server, &config, "SELECT version FROM @.entries"), "120");
        let level = neighbour(&endpoints[0]).await.query_typed("SHOW transaction_isolation", &[]).await.unwrap();
        assert_eq!(level[0].get::<_, &str>(0), "serializable");
    }
}

#[test]
#[ignore = "needs: postgres; run: gate"]
fn the_damage_of_the_release_is_found() {
    let config = owner();
    let run = |text: &str| sql(server(), &config, text);
    run("CREATE SCHEMA @; CREATE FUNCTION @.total() RETURNS int AS 'SELECT 1' LANGUAGE sql;
        CREATE SCHEMA @_app; CREATE TABLE @_app.meta (version int)");
    run(&format!("SET search_path = @, pg_temp; {} {}", released_step(1), released_step(2)));
    let found = server().psql(0, "postgres", include_str!("../../sql/damage.sql")).unwrap();
    let found: Vec<_> = found.lines().filter_map(|line| line.strip_prefix(&config.schema)?.split('|').next()).collect();
    assert_eq!(found, [".total()", "_app.meta"]);
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_client_with_the_default_keeps_the_history_that_another_has_asked_for() {
    for (history_revisions, kept) in [(0, None), (30_000, Some(30_000)), (10_000, Some(10_000)), (5, Some(10_000))] {
        let config = owner();
        let run = |text: &str| sql(server(), &config, text);
        get(&open(server(), &with!(config.clone(), history_revisions = history_revisions)).await, "a").await;
        run("INSERT INTO @.log SELECT max(revision) + 50000, 0, 1, 1, 0, NULL, NULL, 'a', NULL FROM @.log");
        let newest = write(&open(server(), &config).await, "a", "1").await.get();
        // A minute passes.
        run(&format!(
            "SELECT setval('@.kvdb_marked_at', 1), setval('@.kvdb_marked_newest', {newest}), setval('@.duty', 0)"
        ));
        write(&open(server(), &config).await, "a", "1").await;
        assert_eq!(run("SELECT last_value FROM @.compacted"), kept.map_or(1, |kept| newest - kept).to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_lock_is_granted_in_a_database_without_standard_conforming_strings() {
    let own = Postgres::start(PostgresSetup::default()).unwrap();
    own.psql(0, "postgres", "ALTER DATABASE postgres SET standard_conforming_strings = off").unwrap();
    let store = Arc::new(open(&own, &owner()).await);
    let kv = kvdb_test_helpers::open_handle("postgres", store, "app", &Options::new()).unwrap();
    let lock = kv.lock("job").await.unwrap();
    assert!(kv.lock_holder("job").await.unwrap().is_some());
    kv.put(r"a\b", r"c\'d").fenced_by(lock.fence()).await.unwrap();
    lock.release().await.unwrap();
    assert_eq!(kv.get(r"a\b").await.unwrap().unwrap().value, r"c\'d");
}
