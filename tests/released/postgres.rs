//! Tests that PostgreSQL databases created by releases still open.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use kvdb_servers::{Postgres, PostgresSetup};

use crate::fixture::{Store, bytes, expected};

/// Starts a server, and restores a fixture on it.
fn restored(name: &str) -> Postgres {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let dump = String::from_utf8(bytes(name)).unwrap();
    // Not every psql knows these two commands.
    let is_portable = |line: &&str| !line.starts_with("\\restrict ") && !line.starts_with("\\unrestrict ");
    let script = tempfile::NamedTempFile::new().unwrap();
    fs::write(&script, dump.split_inclusive('\n').filter(is_portable).collect::<String>()).unwrap();
    // psql may run as another user.
    fs::set_permissions(&script, Permissions::from_mode(0o644)).unwrap();
    server.psql(0, "postgres", &format!("\\i '{}'", script.path().display())).unwrap();
    server
}

pub(crate) fn opens_whole(name: &str) {
    let server = restored(name);
    // The CLI's writes migrate only the levels below.
    let is_at_level_5 = server.psql(0, "postgres", "SELECT kvdb.kvdb_level()").is_ok_and(|level| level == "5");
    store(&server, if is_at_level_5 { "&create=true" } else { "" }).assert_whole(name);
    assert_eq!(server.psql(0, "postgres", "SELECT kvdb.kvdb_level(), version FROM kvdb.hello()").unwrap(), "6|1");
}

/// A store at the newest level is not migrated, so it would never get a change that keeps the level.
pub(crate) fn functions_change_only_with_the_level() {
    let functions = |server: &Postgres| {
        let bodies = "SELECT proname, md5(prosrc) FROM pg_proc WHERE pronamespace = 'kvdb'::regnamespace ORDER BY 1";
        server.psql(0, "postgres", bodies).unwrap()
    };
    let migrated = restored("postgres-5/postgres.sql");
    store(&migrated, "&create=true").run(&["ls"]);
    let current = functions(&migrated);
    let dump = format!("{}/postgres.sql", env!("CARGO_TARGET_TMPDIR"));
    fs::write(&dump, migrated.postgres_script("pg_dump --no-owner --schema=kvdb postgres").unwrap() + "\n").unwrap();
    assert!(
        functions(&restored("postgres-6/postgres.sql")) == current,
        "if level 6 is released, add a level. Otherwise, run `gzip -9n <{dump} >tests/fixtures/released/postgres-6/postgres.sql.gz`"
    );
}

pub(crate) fn level_1_is_read_only_until_the_named_command_has_run() {
    let name = "0.1.0-439cbd7/postgres.sql";
    let server = restored(name);
    let app = store(&server, "&create=false");
    let refused = app.try_run(&["put", "upgraded", "yes"]);
    let names_command = String::from_utf8_lossy(&refused.stderr).contains("?schema=kvdb&create=true' ls");
    assert!(!refused.status.success() && names_command, "{refused:?}");
    assert_eq!(app.rows(), expected(name));
    assert_eq!(server.psql(0, "postgres", "SELECT to_regproc('kvdb.kvdb_level')").unwrap(), "");

    store(&server, "&schema=kvdb&create=true").run(&["ls"]);
    app.assert_whole(name);
}

/// The release created the store for these commands. Their results stay those of an empty store.
pub(crate) fn reads_create_nothing() {
    let server = Postgres::start(PostgresSetup::default().config("wal_level = logical")).unwrap();
    let sql = |text| server.psql(0, "postgres", text).unwrap();
    sql("CREATE PUBLICATION everything FOR ALL TABLES");
    let results = || {
        ["ls", "tree", "get a", "history a", "snapshot", "del a", "lease revoke 5", "status"]
            .map(|line| store(&server, "").try_run(&line.split(' ').collect::<Vec<_>>()))
    };
    let missing = results();
    assert_eq!(sql("SELECT to_regnamespace('kvdb')"), "");
    for (options, command) in [("&create=true", &["ls"][..]), ("&schema=other", &["put", "a", "1"])] {
        let created = store(&server, options).try_run(command);
        let warned = String::from_utf8_lossy(&created.stderr).contains("warning: the publication `everything`");
        assert!(created.status.success() && warned, "{created:?}");
    }
    assert_eq!(missing, results());

    sql(
        "DROP PUBLICATION everything; CREATE SCHEMA listed; CREATE PUBLICATION some_schemas FOR TABLES IN SCHEMA listed",
    );
    for (schema, is_published) in [("listed", true), ("unlisted", false)] {
        let created = store(&server, &format!("&schema={schema}")).try_run(&["put", "a", "1"]);
        let warned = String::from_utf8_lossy(&created.stderr).contains("warning: the publication `some_schemas`");
        assert!(created.status.success() && warned == is_published, "{created:?}");
    }
}

fn store(server: &Postgres, options: &str) -> Store {
    let endpoint = &server.cluster.endpoints()[0];
    let address = endpoint.rsplit("://").next().unwrap();
    Store::at(format!("postgres://{address}?database=postgres&username={}{options}", Postgres::OWNER.0))
}
