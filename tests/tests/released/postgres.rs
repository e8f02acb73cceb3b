//! Tests that released PostgreSQL migrations are unchanged, and that databases created by releases still open.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use kvdb_servers::{Postgres, PostgresSetup};
use sha2::{Digest as _, Sha256};

use crate::fixture::{Store, bytes, expected};

/// Each released step with its SHA-256. A database runs a step once, so it would never get a change.
const STEPS: &[(&str, &str)] = &[
    ("001.sql", "f40e7247d95cf7c1cbe84f12e87c5b5eb1f891329276c58ab4ba0f78add45486"),
    ("002.sql", "dff748ee11ed54a2203a230f13d78825ac0025006bbe4f419b597d82630026ab"),
    ("003.sql", "bb45fed423c7490ae2918218c204e7d07257aed9aa21fd4e08d3570bd9aa5d62"),
    ("004.sql", "d4c16ad611af080495af32f28fa99b18ecf76c9de7b095af8b9b8825a0872af6"),
    ("005.sql", "5d02e822be241d84a092a586e9774588dcd0fb7ffa0b8be3102734d04efd2bd4"),
];

pub(crate) fn steps_are_pinned() {
    for (name, released) in STEPS {
        let sql = fs::read(format!("{}/../backends/postgres/sql/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let hash = Sha256::digest(sql).iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        assert_eq!(hash, *released, "{name} is released: undo the change, and put it into a new step");
    }
}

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
    store(&server, "").assert_whole(name);
    assert_eq!(server.psql(0, "postgres", "SELECT kvdb.kvdb_level(), version FROM kvdb.hello()").unwrap(), "5|1");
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
