//! Tests that a store at schema level 1 can be read, and is written only after its migration.

use kvdb_core::ErrorKind;

use super::shared_server::{create_at_level, create_statements, released_step, sql};
use super::*;

const PUT: &str = "SELECT @.put(true, 'a', '1', NULL, NULL, 0)";

/// Creates a store at level 1 with the key `a`. Returns the options of its owner.
fn level_1() -> PostgresConfig {
    let config = owner();
    create_at_level(server(), &config, 1);
    sql(server(), &config, PUT);
    config
}

fn assert_refused<T: std::fmt::Debug>(config: &PostgresConfig, result: kvdb_core::Result<T>) {
    let error = result.unwrap_err();
    let command = format!("kvdb --store 'postgres://OWNER@HOST/DATABASE?schema={}&create=true' ls", config.schema);
    assert!(error == ErrorKind::ReadOnly && error.message().contains(&command), "{error}");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_handle_that_may_not_migrate_writes_only_after_another_has_migrated() {
    for (is_owner, create) in [(true, Create::Never), (false, Create::AtOnce), (false, Create::OnWrite)] {
        let config = level_1();
        let run = |text: &str| sql(server(), &config, text);
        run("CREATE ROLE app@ LOGIN; GRANT USAGE ON SCHEMA @ TO app@; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app@;
            SELECT @.grant_lease(7, 600000)");
        let role = if is_owner { Postgres::OWNER.0.to_owned() } else { format!("app{}", config.schema) };
        let store = open(server(), &with!(config.clone(), username = Some(role), create = create)).await;
        assert_refused(&config, commit(&store, Vec::new(), put("b", "1", None)).await);
        assert_refused(&config, store.grant(SOON).await);
        assert_refused(&config, store.revoke(&LeaseId::Number(7)).await);
        assert_refused(&config, store.compact(Revision::new(2)).await);
        assert_eq!(names(&store, &KeyRange::all()).await, ["a"]);
        assert_eq!(run("SELECT to_regproc('@.kvdb_level')"), "");

        get(&open(server(), &config).await, "a").await;
        write(&store, "b", "1").await;
        assert_eq!(names(&store, &KeyRange::all()).await, ["a", "b"]);
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_reader_expires_leases_but_takes_the_duty_only_once_the_store_is_migrated() {
    let config = level_1();
    let run = |text: &str| sql(server(), &config, text);
    let reader = open(server(), &with!(config.clone(), create = Create::Never)).await;
    get(&reader, "a").await;
    let duty = run("SELECT last_value FROM @.duty");
    run("SELECT @.grant_lease(7, 1)");
    until("the lease is deleted", async || run("SELECT count(*) FROM @.leases") == "0").await;
    assert_eq!(run("SELECT last_value FROM @.duty"), duty);
    run(&format!("SET search_path = @, pg_temp; {} {}", released_step(2), released_step(3)));
    run("SELECT setval('@.kvdb_marked_at', 1)");
    until("the reader trims", async || run("SELECT last_value > 1 FROM @.kvdb_marked_at") == "t").await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_running_handle_notices_that_level_1_was_restored() {
    for create in [Create::Never, Create::AtOnce] {
        let config = owner();
        let run = |text: &str| sql(server(), &config, text);
        write(&open(server(), &config).await, "lost", "1").await;
        let store = open(server(), &with!(config.clone(), create = create)).await;
        write(&store, "lost", "2").await;
        run(&format!("DROP SCHEMA @ CASCADE; {}; {PUT}", create_statements(1)));
        let write_b = async || commit(&store, Vec::new(), put("b", "1", None)).await;
        if create == Create::Never {
            until("a write is refused", async || write_b().await.is_err_and(|error| error == ErrorKind::ReadOnly))
                .await;
        } else {
            let is_migrated = || run("SELECT to_regproc('@.kvdb_level') IS NOT NULL") == "t";
            until("a write migrates the store", async || write_b().await.is_ok() && is_migrated()).await;
        }
        assert_eq!(get(&store, "a").await.unwrap().value, "1");
    }
}
