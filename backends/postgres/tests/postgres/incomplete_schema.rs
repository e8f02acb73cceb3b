//! Tests a store whose tables, rows or indexes are missing, as they are during a restore.

use kvdb_core::{ErrorKind, NativeOp, NativeTxn, Retry};
use kvdb_test_helpers::warnings;

use super::shared_server::{create_at_level, neighbour, sql};
use super::*;

const LONG_TTL: Duration = Duration::from_secs(3_600);

/// Each unique index of a store, with the statement that drops it.
fn indexes() -> Vec<Damage> {
    let primary_keys = ["log", "head", "flushed", "leases", "deadlines", "meta", "lost"].map(|table| Damage {
        missing: format!("{table}_pkey"),
        statement: format!("ALTER TABLE @.{table} DROP CONSTRAINT {table}_pkey"),
    });
    let log_key = Damage { missing: "log_key".to_owned(), statement: "DROP INDEX @.log_key".to_owned() };
    primary_keys.into_iter().chain([log_key]).collect()
}

struct Damage {
    missing: String,
    statement: String,
}

/// A connected client of a store with a key and a lease.
struct Connected {
    config: PostgresConfig,
    store: PostgresBackend,
    lease: LeaseId,
}

impl Connected {
    async fn to(endpoints: &[String], config: PostgresConfig) -> Self {
        let store = PostgresBackend::open(endpoints, &config).await.unwrap();
        write(&store, "a", "1").await;
        let (lease, _) = store.grant(LONG_TTL).await.unwrap();
        Self { config, store, lease }
    }

    async fn new() -> Self {
        Self::to(&server().endpoints(), owner()).await
    }

    fn run(&self, text: &str) -> String {
        sql(server(), &self.config, text)
    }

    async fn reads(&self) -> Vec<kvdb_core::Result<()>> {
        let store = &self.store;
        vec![
            store.get(&"a".into(), &Read::default()).await.map(drop),
            store.list(&KeyRange::all(), &Scan::default()).next().await.unwrap().map(drop),
            store.watch(&WatchSpec::new(KeyRange::all(), None, false)).await.map(drop),
        ]
    }

    async fn calls_that_use_the_log(&self) -> Vec<kvdb_core::Result<()>> {
        let store = &self.store;
        let txn = NativeTxn { then: vec![NativeOp::Get { key: "a".into() }], ..NativeTxn::default() };
        let mut results = self.reads().await;
        results.extend([
            commit(store, Vec::new(), put("b", "1", None)).await.map(drop),
            commit(store, Vec::new(), Op::Delete { key: "b".into(), previous: false }).await.map(drop),
            store.native_txn(&txn).await.map(drop),
            store.lease_info(&self.lease).await.map(drop),
            store.compact(Revision::new(1)).await,
        ]);
        results
    }

    async fn all_calls(&self) -> Vec<kvdb_core::Result<()>> {
        let mut results = self.calls_that_use_the_log().await;
        results.push(self.store.grant(LONG_TTL).await.map(drop));
        results.push(self.store.keep_alive(&self.lease).await.map(drop));
        results.push(self.store.revoke(&self.lease).await);
        results
    }

    async fn assert_works(&self) {
        for (number, result) in self.all_calls().await.into_iter().enumerate() {
            assert!(result.is_ok(), "call {number}: {result:?}");
        }
        assert_eq!(get(&self.store, "a").await.unwrap().value, "1");
    }
}

#[track_caller]
fn assert_unavailable(results: Vec<kvdb_core::Result<()>>, missing: &str) {
    for (number, result) in results.into_iter().enumerate() {
        let error = result.expect_err(&format!("call {number} without {missing}"));
        assert!(error == ErrorKind::Unavailable && error.retry() == Retry::Safe, "call {number}: {error:?}");
        assert!(error.message().contains(missing), "call {number} without {missing}: {error}");
    }
}

/// Returns the statements that a message proposes.
fn repair_in(message: &str) -> &str {
    message.split_once("repair it with `").expect(message).1.split('`').next().unwrap()
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn every_call_is_unavailable_without_an_index_and_the_error_has_the_repair() {
    for Damage { missing, statement } in indexes() {
        let client = Connected::new().await;
        client.run(&statement);
        assert_unavailable(client.all_calls().await, &missing);
        let error = refused(&server().endpoints(), &client.config).await;
        client.run(repair_in(error.message()));
        assert_unavailable(vec![Err(error)], &missing);
        client.assert_works().await;
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_store_works_with_renamed_indexes_and_without_the_one_that_is_not_unique() {
    let client = Connected::new().await;
    client.run("DROP INDEX @.head_lease");
    for Damage { missing: index, .. } in indexes() {
        client.run(&format!("ALTER INDEX @.{index} RENAME TO renamed_{index}"));
    }
    client.assert_works().await;

    let client = Connected::to(&server().endpoints(), client.config).await;
    client.run(
        "DROP INDEX @.renamed_log_key; CREATE INDEX not_unique ON @.log (key, revision);
        CREATE UNIQUE INDEX partial ON @.log (key, revision) WHERE state = 1;
        ALTER TABLE @.log ADD UNIQUE (key, revision) DEFERRABLE",
    );
    assert_unavailable(client.all_calls().await, "lacks the index log_key.");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_missing_index_is_an_outage_for_an_owner_that_cannot_read_the_catalog_of_indexes() {
    let name = owner().schema;
    let run = |database: &str, text: &str| server().psql(0, database, &text.replace('@', &name)).unwrap();
    run("postgres", "CREATE ROLE @ LOGIN");
    run("postgres", "CREATE DATABASE @ OWNER @");
    run(&name, "REVOKE ALL ON pg_index FROM PUBLIC");
    let config = with!(owner(), username = Some(name.clone()), database = Some(name.clone()));
    let client = Connected::to(&server().endpoints(), config).await;
    run(&name, &format!("DROP INDEX {}.log_key", client.config.schema));
    assert_unavailable(client.all_calls().await, "lacks the index log_key.");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_missing_table_is_not_reported_as_a_missing_index() {
    let client = Connected::new().await;
    client.run("DROP TABLE @.lost");
    assert_unavailable(client.all_calls().await, "lacks the table lost.");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn no_call_reads_or_writes_truncated_tables_until_they_are_reloaded() {
    const TABLES: [&str; 7] = ["deadlines", "flushed", "head", "leases", "log", "lost", "meta"];
    let client = Connected::new().await;
    let copies = TABLES.map(|table| format!("CREATE TABLE @.{table}_copy AS TABLE @.{table}"));
    let truncate = "TRUNCATE @.log, @.meta, @.head, @.flushed, @.leases, @.deadlines, @.lost";
    client.run(&format!("{}; {truncate}", copies.join("; ")));
    // This is the order of a dump.
    for table in TABLES {
        assert_unavailable(client.all_calls().await, "meta is empty");
        for call in
            ["expire_leases(100)", "publish()", "on_duty(1)", "prune(9, 9)", "kvdb_trim(1, false)", "kvdb_keep(9)"]
        {
            let failed = server().psql(0, "postgres", &format!("SELECT {}.{call}", client.config.schema));
            assert!(failed.unwrap_err().to_string().contains("incomplete"), "{call}");
        }
        assert_eq!(client.run(&format!("SELECT count(*) FROM @.{table}")), "0");
        client.run(&format!("INSERT INTO @.{table} TABLE @.{table}_copy"));
    }
    client.assert_works().await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_error_of_a_truncated_store_names_the_section_whose_cure_works() {
    const SECTION: &str = "Repairing an incomplete store";
    let page = include_str!("../../../../docs/backup.md");
    let repairs = page.split_once(&format!("## {SECTION}\n")).unwrap().1;
    let cure = repairs.split('`').find(|code| code.starts_with("DROP SCHEMA")).unwrap();
    for is_migrated in [true, false] {
        let config = owner();
        create_at_level(server(), &config, 3);
        let client = Connected::to(
            &server().endpoints(),
            with!(config.clone(), create = if is_migrated { Create::AtOnce } else { Create::Never }),
        )
        .await;
        client.run("TRUNCATE @.log, @.meta, @.head, @.flushed, @.leases, @.deadlines, @.lost");
        assert_unavailable(client.reads().await, SECTION);
        assert_unavailable(vec![Err(refused(&server().endpoints(), &config).await)], SECTION);
        client.run(&cure.replace("kvdb", "@"));
        Connected::to(&server().endpoints(), config).await.assert_works().await;
    }
}

/// A parallel restore loads the tables in any order.
#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_store_that_has_meta_but_not_its_revisions_is_unavailable() {
    let client = Connected::new().await;
    client.run("TRUNCATE @.log");
    assert_unavailable(client.calls_that_use_the_log().await, "log lacks rows");
    // A keep-alive checks `flushed` only if it doesn't find its deadline.
    client.run("TRUNCATE @.flushed, @.deadlines");
    assert_unavailable(client.all_calls().await, "flushed lacks rows");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_store_that_has_its_functions_but_not_its_tables_is_unavailable() {
    let client = Connected::new().await;
    client.run("DROP TABLE @.log, @.meta, @.head, @.flushed, @.leases, @.deadlines, @.lost CASCADE");
    assert_unavailable(client.all_calls().await, "incomplete");
    assert_unavailable(vec![Err(refused(&server().endpoints(), &client.config).await)], "incomplete");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn an_empty_store_of_an_earlier_level_is_not_read_or_opened() {
    for level in 2..=3 {
        let config = with!(owner(), create = Create::Never);
        create_at_level(server(), &config, level);
        let client = Connected::to(&server().endpoints(), config).await;
        let mut feed = watch(&client.store, KeyRange::all(), None).await;
        client.run("TRUNCATE @.log, @.meta, @.head, @.flushed, @.leases, @.deadlines, @.lost; NOTIFY @, '*'");
        assert_unavailable(client.reads().await, "flushed");
        let ended = loop {
            if let Err(error) = tokio::time::timeout(SOON, feed.changes.next()).await.unwrap().unwrap() {
                break error;
            }
        };
        assert_unavailable(vec![Err(ended)], "flushed");
        let migrating = with!(client.config.clone(), create = Create::AtOnce);
        assert_unavailable(vec![Err(refused(&server().endpoints(), &migrating).await)], "meta");
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_working_store_without_an_index_keeps_its_level_until_it_is_repaired() {
    warnings::collect();
    for level in 2..=3 {
        let config = owner();
        create_at_level(server(), &config, level);
        let run = |text: &str| sql(server(), &config, text);
        run("ALTER TABLE @.flushed DROP CONSTRAINT flushed_pkey; INSERT INTO @.flushed VALUES (1)");
        Connected::to(&server().endpoints(), config.clone()).await.assert_works().await;
        assert_eq!(run("SELECT @.kvdb_level()"), level.to_string());
        let warning = warnings::all().into_iter().find(|warning| warning.contains(&config.schema)).unwrap();
        run(repair_in(&warning));
        Connected::to(&server().endpoints(), config.clone()).await.assert_works().await;
        assert_eq!(run("SELECT @.kvdb_level()"), "6");
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_store_that_an_earlier_restore_has_broken_names_its_repair() {
    let config = owner();
    create_at_level(server(), &config, 3);
    let run = |text: &str| sql(server(), &config, text);
    run("ALTER TABLE @.deadlines DROP CONSTRAINT deadlines_pkey; INSERT INTO @.deadlines TABLE @.deadlines");
    for create in [false, true] {
        let error = refused(
            &server().endpoints(),
            &with!(config.clone(), create = if create { Create::AtOnce } else { Create::Never }),
        )
        .await;
        assert_unavailable(vec![Err(error)], "primary key");
    }
    run("DELETE FROM @.deadlines; ALTER TABLE @.deadlines ADD PRIMARY KEY (lease)");
    Connected::to(&server().endpoints(), config).await.assert_works().await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_connected_client_skips_revisions_after_a_restore_of_the_rows() {
    let client = Connected::new().await;
    client.run("UPDATE @.meta SET timeline = 'restored'");
    let first = write(&client.store, "a", "2").await.get();
    assert!(first > 1_000_000, "{first}");
    assert_eq!(write(&client.store, "a", "3").await.get(), first + 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn maintenance_is_not_mistaken_for_a_restore_directly_or_behind_a_pooler() {
    let pooler = server().pgbouncer().unwrap();
    let config = owner();
    let owning = Connected::to(&[pooler.endpoint()], config.clone()).await;
    owning.run(
        "CREATE ROLE app@ LOGIN; GRANT USAGE ON SCHEMA @ TO app@; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app@",
    );
    let role = with!(config.clone(), username = Some(format!("app{}", config.schema)));
    let granted = Connected::to(&server().endpoints(), role).await;
    let admin = neighbour(&server().endpoints()[0]).await;
    let maintenance = async {
        for statement in [
            "REINDEX SCHEMA CONCURRENTLY @",
            "VACUUM FULL @.log, @.meta, @.head, @.flushed, @.leases, @.deadlines, @.lost",
            // A crash has this effect.
            "TRUNCATE @.deadlines",
        ] {
            admin.batch_execute(&statement.replace('@', &config.schema)).await.unwrap();
        }
    };
    let calls = async {
        loop {
            for client in [&owning, &granted] {
                let mut results = client.calls_that_use_the_log().await;
                results.push(client.store.keep_alive(&client.lease).await.map(drop));
                // A call can lose a deadlock with the maintenance, or wait for it for too long.
                let refused = results.iter().filter_map(|result| result.as_ref().err());
                assert_eq!(refused.filter(|error| error.message().contains("incomplete")).count(), 0, "{results:?}");
            }
        }
    };
    tokio::select! {
        () = maintenance => {}
        () = calls => {}
    }
    owning.assert_works().await;
    granted.assert_works().await;
    assert_eq!(sql(server(), &config, "SELECT count(*) FROM @.lost"), "1", "the revisions have jumped again");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn leases_are_granted_and_kept_while_the_log_is_locked() {
    let client = Connected::new().await;
    let admin = neighbour(&server().endpoints()[0]).await;
    admin.batch_execute(&format!("BEGIN; LOCK TABLE {}.log", client.config.schema)).await.unwrap();
    client.run(&format!(
        "SET lock_timeout = '30s'; SELECT @.keep_lease({}), @.grant_lease(7, 1000)",
        client.lease.number().unwrap()
    ));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn leases_are_kept_while_the_other_growing_tables_are_locked() {
    let client = Connected::new().await;
    let admin = neighbour(&server().endpoints()[0]).await;
    admin.batch_execute(&"BEGIN; LOCK TABLE @.flushed, @.head".replace('@', &client.config.schema)).await.unwrap();
    let ttl = client.run(&format!("SET lock_timeout = '1s'; SELECT @.keep_lease({})", client.lease.number().unwrap()));
    assert!(ttl.ends_with(&LONG_TTL.as_millis().to_string()), "{ttl}");
}
