//! A session keeps the plans of its first calls. They must stay good when the tables grow.

use super::tenants::{neighbour, sql};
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
SELECT count(*) FROM @.get('{k3}', NULL)";

#[tokio::test]
#[ignore = "needs PostgreSQL: ./test postgres"]
async fn plans_from_empty_tables_read_few_rows_beside_an_old_transaction() {
    for is_analyzed in [false, true] {
        let config = owner();
        let with_schema = |text: &str| text.replace('@', &config.schema);
        get(&open(server(), &config).await, "a").await;
        let tables = ["log", "head", "flushed"];
        for table in tables {
            sql(server(), &config, &format!("ALTER TABLE @.{table} SET (autovacuum_enabled = false)"));
            if is_analyzed {
                sql(server(), &config, &format!("VACUUM ANALYZE @.{table}"));
            }
        }
        let session = neighbour(&server().endpoints()[0]).await;
        session.batch_execute(&with_schema(WRITE)).await.unwrap();
        let old = neighbour(&server().endpoints()[0]).await;
        old.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
        // Many keys, and many versions of one key.
        let grow = format!(
            "SELECT count(*) FROM generate_series(1, {KEYS}) AS n, @.put(true, ('k' || n)::bytea, '1', NULL, NULL, 0);
            SELECT count(*) FROM generate_series(1, {KEYS}) AS n, @.put(true, 'k1', n::text::bytea, NULL, NULL, 0)"
        );
        sql(server(), &config, &grow);

        let read = with_schema(
            "SELECT sum(pg_stat_get_xact_tuples_returned(oid))::bigint FROM pg_class WHERE relnamespace = '@'::regnamespace",
        );
        let rows_read = async || session.query_one(&read, &[]).await.unwrap().get::<_, i64>(0);
        session.batch_execute("BEGIN").await.unwrap();
        let before = rows_read().await;
        session.batch_execute(&with_schema(WRITE)).await.unwrap();
        let rows = rows_read().await - before;
        assert!((1..100).contains(&rows), "{rows} rows, analyzed: {is_analyzed}");
    }
}
