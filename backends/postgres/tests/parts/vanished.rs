//! The database of an open handle is dropped and created again, perhaps for a restore.

use kvdb_core::{ErrorKind, Handle, KvdbExt, Options};
use kvdb_test_helpers::warnings;
use tokio::time::Instant;

use super::tenants::{create_statements, neighbour, sql};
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
        let run = |text: &str| server().psql(0, "postgres", &text.replace('@', &name)).unwrap();
        run("CREATE DATABASE @");
        let config = PostgresConfig { database: Some(name.clone()), schema: name.clone(), ..owner() };
        write(&open(server(), &config).await, "a", "old").await;
        let options = options.username(Postgres::OWNER.0).set("database", &name).set("schema", &name);
        let backend = kvdb_postgres::FACTORY.open(&server().endpoints(), &options).await.unwrap();
        let kv = kvdb_test_helpers::open_handle("postgres", backend, "", &Options::new()).unwrap();
        assert!(kv.get("a").await.unwrap().is_some());
        run("DROP DATABASE @ WITH (FORCE)");
        until("the handle has noticed", async || {
            kv.get("a").await.is_err_and(|error| error == ErrorKind::InvalidConfig)
        })
        .await;
        Self { kv, name }
    }

    /// Creates the database. Returns a time before the handle can have connected to it.
    fn create_database(&self) -> Instant {
        let before = Instant::now();
        server().psql(0, "postgres", &format!("CREATE DATABASE {}", self.name)).unwrap();
        before
    }

    fn warnings(&self) -> usize {
        warnings::all().iter().filter(|warning| warning.contains(&self.name) && warning.contains("empty store")).count()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: ./test postgres"]
async fn a_handle_waits_for_a_restore_before_it_creates_another_store_and_warns() {
    warnings::collect();
    for create in ["true", "on-write"] {
        let handle = Vanished::new(Options::new().set("create", create).set("timeout", "4s")).await;
        let created = handle.create_database();
        until("the handle writes", async || handle.kv.put("b", "1").await.is_ok()).await;
        assert!(created.elapsed() >= Duration::from_secs(2), "create={create}");
        assert_eq!(handle.warnings(), 1, "create={create}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timing: ./test soak postgres"]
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: ./test postgres"]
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
