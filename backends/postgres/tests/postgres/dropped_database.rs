//! Tests an open handle whose database is dropped and recreated, for example during a restore.

use kvdb_core::{ErrorKind, Handle, KvdbExt, Options};
use kvdb_test_helpers::warnings;
use tokio::time::Instant;

use super::shared_server::{create_statements, handle, neighbour, sql};
use super::*;

/// A handle whose store has vanished together with its database.
struct Vanished {
    kv: Handle,
    /// The name of both the database and the schema.
    name: String,
}

impl Vanished {
    async fn new(options: Options) -> Self {
        let name = owner().schema;
        server().psql(0, "postgres", &format!("CREATE DATABASE {name}")).unwrap();
        let config = with!(owner(), database = Some(name.clone()), schema = name.clone());
        write(&open(server(), &config).await, "a", "old").await;
        let options = options.username(Postgres::OWNER.0).set("database", &name).set("schema", &name);
        let backend = kvdb_postgres::FACTORY.open(&server().endpoints(), &options).await.unwrap();
        let kv = kvdb_test_helpers::open_handle("postgres", backend, "", &Options::new()).unwrap();
        assert!(kv.get("a").await.unwrap().is_some());
        let vanished = Self { kv, name };
        vanished.drop_database().await;
        vanished
    }

    async fn drop_database(&self) {
        server().psql(0, "postgres", &format!("DROP DATABASE {} WITH (FORCE)", self.name)).unwrap();
        until("the handle has noticed", async || {
            self.kv.get("a").await.is_err_and(|error| error == ErrorKind::InvalidConfig)
        })
        .await;
    }

    /// Creates the database. Returns a time before the handle can have connected to it.
    fn create_database(&self) -> Instant {
        let before = Instant::now();
        server().psql(0, "postgres", &format!("CREATE DATABASE {}", self.name)).unwrap();
        before
    }

    /// Creates the database as a restore leaves it after its first object. Returns a time before the handle can have connected.
    fn create_database_with_first_type(&self) -> Instant {
        let run = |database: &str, text: &str| server().psql(0, database, &text.replace('@', &self.name)).unwrap();
        // The handle must not connect before the type exists.
        run("postgres", "CREATE DATABASE @_part");
        run(&format!("{}_part", self.name), "CREATE SCHEMA @; CREATE TYPE @.answer AS ()");
        let before = Instant::now();
        run("postgres", "ALTER DATABASE @_part RENAME TO @");
        before
    }

    async fn until_objects_are_reported(&self) {
        until("the handle has found the objects", async || {
            self.kv.get("a").await.is_err_and(|error| error.message().contains("another program"))
        })
        .await;
    }

    fn warnings(&self) -> usize {
        warnings::all().iter().filter(|warning| warning.contains(&self.name) && warning.contains("empty store")).count()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_handle_waits_for_a_restore_before_it_creates_another_store_and_warns() {
    warnings::collect();
    for create in ["true", "on-write"] {
        let handle = Vanished::new(Options::new().set("create", create).set("timeout", "4s")).await;
        let created = handle.create_database();
        until("the handle writes", async || handle.kv.put("b", "1").await.is_ok()).await;
        assert!(created.elapsed() >= Duration::from_secs(2), "create={create}");
        assert_eq!(handle.warnings(), 1, "create={create}");

        // The next loss of the store gets its own wait.
        handle.drop_database().await;
        let created = handle.create_database();
        until("the handle writes again", async || handle.kv.put("b", "1").await.is_ok()).await;
        assert!(created.elapsed() >= Duration::from_secs(2), "create={create}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_call_with_the_handles_timeout_survives_a_reset_of_the_database() {
    for timeout in [Duration::from_secs(2), Duration::from_secs(10)] {
        let handle = Vanished::new(Options::new().timeout(timeout)).await;
        // The wait does not begin while the handle cannot connect.
        tokio::time::sleep(timeout / 2).await;
        let created = handle.create_database();
        handle.kv.put("b", "1").timeout(timeout).await.unwrap();
        assert!(created.elapsed() >= timeout / 2);
    }
}

/// Opens a handle as a role that may not create a store, changes the store with `statements`, and ends the handle's sessions.
async fn disconnected_after(server: &Cluster, statements: &str) -> Handle {
    let config = owner();
    write(&open(server, &config).await, "a", "1").await;
    let run = |text: &str| sql(server, &config, text);
    run("CREATE ROLE app@ LOGIN; GRANT USAGE ON SCHEMA @ TO app@; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app@");
    let role = with!(config.clone(), username = Some(format!("app{}", config.schema)));
    let kv = handle(server, &role, Options::new()).await;
    assert!(kv.get("a").await.unwrap().is_some());
    run(statements);
    run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app@'");
    kv
}

/// Less than a handle's wait for a restore.
const PROMPTLY: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_handle_that_would_not_create_a_store_reports_its_error_without_waiting() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    for (statements, kind) in [
        ("UPDATE @.meta SET version = 99", ErrorKind::InvalidConfig),
        ("DROP SCHEMA @ CASCADE", ErrorKind::PermissionDenied),
        (
            "DROP SCHEMA @ CASCADE; CREATE SCHEMA @; GRANT USAGE ON SCHEMA @ TO app@;
            GRANT CREATE ON DATABASE postgres TO app@",
            ErrorKind::PermissionDenied,
        ),
        (
            "DROP SCHEMA @ CASCADE; CREATE SCHEMA @; GRANT ALL ON SCHEMA @ TO app@; CREATE TABLE @.other ()",
            ErrorKind::InvalidConfig,
        ),
        (
            "DROP SCHEMA @ CASCADE; CREATE SCHEMA @; GRANT ALL ON SCHEMA @ TO app@; CREATE TABLE @.answer ()",
            ErrorKind::InvalidConfig,
        ),
    ] {
        let kv = disconnected_after(&server, statements).await;
        for _ in 0..2 {
            assert_eq!(*kv.get("a").timeout(PROMPTLY).await.unwrap_err().kind(), kind, "{statements}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_handle_waits_for_a_restore_that_has_begun_and_for_the_next_if_it_breaks_off() {
    let handle = Vanished::new(Options::new().set("timeout", "4s")).await;
    let begun = handle.create_database_with_first_type();
    handle.until_objects_are_reported().await;
    assert!(begun.elapsed() >= Duration::from_secs(2), "the handle has not waited for the rest of the restore");

    handle.drop_database().await;
    let created = handle.create_database();
    until("the handle writes", async || handle.kv.put("b", "1").await.is_ok()).await;
    assert!(created.elapsed() >= Duration::from_secs(2));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_handle_waits_once_for_each_restore_that_breaks_off() {
    let handle = Vanished::new(Options::new()).await;
    for _ in 0..2 {
        let begun = handle.create_database_with_first_type();
        handle.until_objects_are_reported().await;
        assert!(begun.elapsed() >= PROMPTLY);
        for _ in 0..2 {
            assert_eq!(*handle.kv.get("a").timeout(PROMPTLY).await.unwrap_err().kind(), ErrorKind::InvalidConfig);
        }
        handle.drop_database().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_creation_that_collides_with_a_restore_uses_the_restored_store() {
    let config = owner();
    let restore = neighbour(&server().endpoints()[0]).await;
    let steps = create_statements(3).replace('@', &config.schema);
    restore.batch_execute(&format!("BEGIN; {steps}; SELECT put(true, 'a', 'restored', NULL, NULL, 0)")).await.unwrap();
    let commit = async {
        let waiting =
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '-- \"@\".migrate%' AND wait_event_type = 'Lock'";
        until("the creation waits for the restore", async || sql(server(), &config, waiting) == "1").await;
        restore.batch_execute("COMMIT").await.unwrap();
    };
    let store = open(server(), &config).await;
    let (read, ()) = tokio::join!(get(&store, "a"), commit);
    assert_eq!(read.unwrap().value, "restored");
}
