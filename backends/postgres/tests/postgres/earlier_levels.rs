//! Tests the stores of earlier releases before, during and after their migration.

use kvdb_core::{ErrorKind, Handle, KvdbExt, Options, txn};
use kvdb_recipes::Queue;
use kvdb_test_helpers::warnings;

use super::failovers::pass;
use super::shared_server::{create_at_level, handle, sql};
use super::*;

/// Connects with a role that may use the store, but not migrate it.
pub(super) async fn app(config: &PostgresConfig) -> Handle {
    let grant =
        "CREATE ROLE app@ LOGIN; GRANT USAGE ON SCHEMA @ TO app@; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app@";
    sql(server(), config, grant);
    let role = with!(config.clone(), username = Some(format!("app{}", config.schema)));
    handle(server(), &role, Options::new().set("create", "false")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_store_without_a_recovery_delay_refuses_only_locks_and_claims_until_it_is_migrated() {
    warnings::collect();
    for level in 2..=4 {
        let config = owner();
        create_at_level(server(), &config, level);
        let app = app(&config).await;
        let queue = Queue::new(&app, "mail");
        queue.put("1").await.unwrap();
        let lease = app.lease(SOON).await.unwrap();
        let claim = app.txn().when(txn::absent("a")).then(txn::put("a", "1").lease(&lease));
        for error in [
            app.lock("job").await.unwrap_err(),
            queue.next().await.unwrap_err(),
            app.create("a", "1").lease(&lease).await.unwrap_err(),
            claim.await.unwrap_err(),
        ] {
            let command = format!("?schema={}&create=true' ls", config.schema);
            assert!(error == ErrorKind::ReadOnly && error.message().contains(&command), "level {level}: {error}");
        }
        assert_eq!(warnings::all().iter().filter(|text| text.contains(&config.schema)).count(), 1);
        app.create("plain", "1").await.unwrap();
        app.create("marker", "1").ttl(SOON).await.unwrap();
        app.put("leased", "1").lease(&lease).await.unwrap();
        app.keep_alive(&lease).await.unwrap();
        app.revoke(&lease).await.unwrap();

        get(&open(server(), &config).await, "a").await;
        app.try_lock("job").await.unwrap().release().await.unwrap();
        queue.next().await.unwrap().finish().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn level_5_works_and_its_migration_disturbs_no_holder_or_watch() {
    let config = owner();
    let run = |text: &str| sql(server(), &config, text);
    create_at_level(server(), &config, 5);
    let app = app(&config).await;
    let mut watch = app.watch_key("setting").await.unwrap();
    let lock = app.lock("held").ttl(SOON).await.unwrap();
    let queue = Queue::new(&app, "mail").ttl(SOON);
    queue.put("1").await.unwrap();
    let job = queue.next().await.unwrap();
    let lease = app.lease(SOON).await.unwrap();
    assert_eq!(run("SELECT @.kvdb_level(), count(*) FROM @.log WHERE revision < 0"), "5|1");
    let epoch = run("SELECT store FROM @.hello()");

    write(&open(server(), &with!(config.clone(), create = Create::OnWrite)).await, "passing", "1").await;
    assert_eq!(run("SELECT @.kvdb_level()"), "5");
    let migrating = handle(server(), &config, Options::new()).await;
    migrating.try_lock("free").await.unwrap().release().await.unwrap();
    assert_eq!(run("SELECT @.kvdb_level(), count(*) FROM @.log WHERE revision < 0"), "6|0");
    assert_eq!(run("SELECT store FROM @.hello()"), epoch);
    assert!(migrating.try_lock("held").await.unwrap_err().is_lock_busy());
    app.put("setting", "1").lease(&lease).fenced_by(&lock).await.unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap().pair().unwrap().value, "1");
    job.finish().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_migration_starts_no_recovery_delay_and_ends_none() {
    for level in 1..=5 {
        for has_moved in [false, true] {
            let config = owner();
            let run = |text: &str| sql(server(), &config, text);
            create_at_level(server(), &config, level);
            run("SELECT @.put(true, 'a', '1', NULL, NULL, 0)");
            if has_moved {
                run("UPDATE @.meta SET timeline = '0' || timeline");
            }
            if has_moved && level == 5 {
                run("SELECT @.expire_leases(1)");
            }
            let kv = handle(server(), &config, Options::new().set("recovery_delay", "10m")).await;
            assert_eq!(kv.try_lock("job").await.is_err(), has_moved, "level {level}");
            run(&pass(700));
            kv.try_lock("other").await.unwrap().release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_migrated_store_has_the_definition_of_a_new_one() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let definition = async |level: usize| {
        let database = format!("level{level}");
        server.postgres_script(&format!("createdb {database}")).unwrap();
        // Such a trigger writes each function in a subtransaction.
        let trigger = "CREATE FUNCTION regrant() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
                EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO CURRENT_USER', (SELECT object_identity FROM pg_event_trigger_ddl_commands()));
            EXCEPTION WHEN division_by_zero THEN END$$;
            CREATE EVENT TRIGGER regrant ON ddl_command_end WHEN TAG IN ('CREATE FUNCTION') EXECUTE FUNCTION regrant()";
        if level == 5 {
            server.psql(0, &database, trigger).unwrap();
        }
        if level > 0 {
            let create = super::shared_server::create_statements(level).replace('@', "kvdb");
            server.psql(0, &database, &create).unwrap();
        }
        get(&open(&server, &with!(owner(), database = Some(database.clone()), schema = "kvdb".to_owned())).await, "a")
            .await;
        // A dump can have lines with a random key.
        server
            .postgres_script(&format!("pg_dump --schema-only --schema=kvdb {database} | grep -v 'restrict '"))
            .unwrap()
    };
    let new = definition(0).await;
    assert!(new.contains("FUNCTION kvdb.write("), "{new}");
    for level in 1..=5 {
        assert!(definition(level).await == new, "level {level}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_rows_of_each_earlier_level_load_into_a_new_store() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    for level in 1..=5 {
        server.postgres_script("createdb old; createdb new").unwrap();
        let create = super::shared_server::create_statements(level).replace('@', "kvdb");
        server.psql(0, "old", &format!("{create}; SELECT put(true, 'a', '1', NULL, NULL, 0)")).unwrap();
        let config = with!(owner(), database = Some("new".to_owned()), schema = "kvdb".to_owned());
        let store = open(&server, &config).await;
        let replaced = write(&store, "b", "1").await;
        store.close().await.unwrap();
        let load = "pg_dump --data-only --file=rows.sql old
            psql -q -1 -v ON_ERROR_STOP=1 new \
                -c 'TRUNCATE kvdb.log, kvdb.meta, kvdb.head, kvdb.flushed, kvdb.leases, kvdb.deadlines, kvdb.lost' -f rows.sql";
        server.postgres_script(load).unwrap();
        let store = open(&server, &config).await;
        assert_eq!(names(&store, &KeyRange::all()).await, ["a"], "level {level}");
        assert!(write(&store, "b", "1").await > replaced, "level {level}");
        store.close().await.unwrap();
        server.postgres_script("dropdb --force old; dropdb --force new").unwrap();
    }
}
