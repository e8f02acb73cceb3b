//! Tests how much work calls cause on the server. A session caches the query plans of its first calls, so those plans
//! must stay efficient as the tables grow.

use super::shared_server::{create_at_level, neighbour, sql};
use super::*;

const KEYS: i64 = 5_000;

/// A transaction with each kind of condition and operation, on a few keys.
const WRITE: &str = r"SELECT count(*) FROM @.write(
    true, '{0}', '{t}',
    '{1,1}', '{k1,x}', ARRAY['k1\000', 'y']::bytea[], '{7,2}', '{2,1}', '{0,0}', '{NULL,NULL}',
    '{1,1,1,1,1,1,1}', '{t,t,t,t,t,t,t}', '{0,1,0,3,3,4,2}', '{k1,k2,new,k1,k,k,old}',
    ARRAY[NULL, NULL, NULL, 'k1\000', 'l', 'l', 'ole']::bytea[], '{1,NULL,1,NULL,NULL,NULL,NULL}', '{NULL,NULL,NULL,NULL,2,2,NULL}',
    '{1,0,0,0,0,0,0}'
);
SELECT count(*) FROM @.put(true, 'k2', '1', NULL, NULL, 0);
SELECT count(*) FROM @.kvdb_put_set('{k4,k5}', '{1,1}', '{NULL,-1}', '{x}');
SELECT count(*) FROM @.get('{k3}', NULL);
SELECT @.grant_lease((random() * 1e15)::bigint, 3600000), @.keep_lease(1)";

const GET: &str = "SELECT count(*) FROM @.get('{k3}', NULL)";

/// On the shared server, other tests create schemas, which makes every session discard its plans.
fn own_server() -> Postgres {
    Postgres::start(PostgresSetup::default()).unwrap()
}

/// Adds many keys, and many versions of one key.
fn grow(server: &Cluster, config: &PostgresConfig) {
    let puts = format!(
        "SELECT count(*) FROM generate_series(1, {KEYS}) AS n, @.put(true, ('k' || n)::bytea, '1', NULL, NULL, 0);
        SELECT count(*) FROM generate_series(1, {KEYS}) AS n, @.put(true, 'k1', n::text::bytea, NULL, NULL, 0)"
    );
    sql(server, config, &puts);
}

/// Returns how many rows and index entries of the store these statements read.
async fn rows_read(session: &tokio_postgres::Client, config: &PostgresConfig, statements: &str) -> i64 {
    let query = format!(
        "SELECT sum(pg_stat_get_xact_tuples_returned(oid))::bigint FROM pg_class WHERE relnamespace = '{}'::regnamespace",
        config.schema
    );
    let total = async || session.query_one(&query, &[]).await.unwrap().get::<_, i64>(0);
    session.batch_execute("BEGIN").await.unwrap();
    let before = total().await;
    session.batch_execute(&statements.replace('@', &config.schema)).await.unwrap();
    total().await - before
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn plans_from_empty_tables_read_few_rows_beside_an_old_transaction() {
    let server = own_server();
    for is_analyzed in [false, true] {
        let config = owner();
        let with_schema = |text: &str| text.replace('@', &config.schema);
        get(&open(&server, &config).await, "a").await;
        let tables = ["log", "head", "flushed"];
        for table in tables {
            sql(&server, &config, &format!("ALTER TABLE @.{table} SET (autovacuum_enabled = false)"));
            if is_analyzed {
                sql(&server, &config, &format!("VACUUM ANALYZE @.{table}"));
            }
        }
        let session = neighbour(&server.endpoints()[0]).await;
        session.batch_execute(&with_schema(WRITE)).await.unwrap();
        let old = neighbour(&server.endpoints()[0]).await;
        old.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
        grow(&server, &config);

        let rows = rows_read(&session, &config, WRITE).await;
        assert!((1..100).contains(&rows), "{rows} rows, analyzed: {is_analyzed}");
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_session_that_has_migrated_a_small_store_reads_few_rows() {
    let server = own_server();
    let config = owner();
    create_at_level(&server, &config, 3);
    for table in ["log", "flushed"] {
        sql(&server, &config, &format!("ALTER TABLE @.{table} SET (autovacuum_enabled = false)"));
    }
    sql(&server, &config, "SELECT count(*) FROM @.put(true, 'a', '1', NULL, NULL, 0); ANALYZE @.log, @.flushed");
    let session = neighbour(&server.endpoints()[0]).await;
    let mut migration = format!("SET search_path = {}, pg_temp; SET kvdb.earlier_functions = '{{}}';", config.schema);
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/sql/functions")).unwrap() {
        migration += &std::fs::read_to_string(file.unwrap().path()).unwrap();
    }
    migration += include_str!("../../sql/finish.sql");
    session.batch_execute(&migration).await.unwrap();
    grow(&server, &config);

    let rows = rows_read(&session, &config, GET).await;
    assert!((1..100).contains(&rows), "{rows} rows");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_get_does_not_read_the_rows_of_a_large_uncommitted_write() {
    let config = owner();
    get(&open(server(), &config).await, "a").await;
    grow(server(), &config);
    let writer = neighbour(&server().endpoints()[0]).await;
    let delete_range = r"BEGIN; SELECT count(*) FROM @.write(
        true, '{0}', '{t}', '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{1}', '{t}', '{2}', '{k}', '{l}', '{NULL}', '{NULL}', '{0}'
    )";
    writer.batch_execute(&delete_range.replace('@', &config.schema)).await.unwrap();

    let rows = rows_read(&neighbour(&server().endpoints()[0]).await, &config, GET).await;
    assert!((1..100).contains(&rows), "{rows} rows");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_get_does_not_read_the_rows_of_the_uncommitted_first_write() {
    let config = owner();
    get(&open(server(), &config).await, "a").await;
    let writer = neighbour(&server().endpoints()[0]).await;
    let first_write = format!(
        "BEGIN; INSERT INTO {}.log SELECT 2, n, 0, 2, 1, NULL, NULL, ('a' || n)::bytea, '' FROM generate_series(0, {KEYS}) AS n",
        config.schema
    );
    writer.batch_execute(&first_write).await.unwrap();

    let rows = rows_read(&neighbour(&server().endpoints()[0]).await, &config, GET).await;
    assert!((1..100).contains(&rows), "{rows} rows");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_transaction_does_not_hold_all_its_large_values_in_memory() {
    const OPERATIONS: i64 = 200;
    const VALUE_BYTES: i64 = 1 << 20;
    const WITHOUT_VALUES: i32 = 4;
    let config = owner();
    write(&open(server(), &config).await, "k", &"v".repeat(VALUE_BYTES.try_into().unwrap())).await;
    for flags in [0, WITHOUT_VALUES] {
        let session = neighbour(&server().endpoints()[0]).await;
        let repeated = |value: &str| format!("array_fill({value}, ARRAY[{OPERATIONS}])");
        let list =
            ["1", "true", "3", "'k'::bytea", r"'k\000'::bytea", "NULL::bytea", "NULL::bigint", &flags.to_string()];
        let lists = format!(
            "SELECT pg_backend_pid(), coalesce(sum(length(value)), 0) FROM {}.write(
                true, '{{0}}', '{{t}}', '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', {}
            )",
            config.schema,
            list.map(repeated).join(", ")
        );
        let row = session.query_one(&lists, &[]).await.unwrap();
        assert_eq!(row.get::<_, i64>(1), if flags == 0 { OPERATIONS * VALUE_BYTES } else { 0 });

        let status = std::fs::read_to_string(format!("/proc/{}/status", row.get::<_, i32>(0))).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")).unwrap();
        let peak_bytes = peak.trim().parse::<i64>().unwrap() * 1024;
        assert!(peak_bytes < OPERATIONS * VALUE_BYTES / 2, "{peak_bytes} bytes with the flags {flags}");
    }
}
