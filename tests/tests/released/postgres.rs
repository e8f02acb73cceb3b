//! The released schema of PostgreSQL.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use kvdb_servers::{Postgres, PostgresSetup};
use sha2::{Digest as _, Sha256};

use crate::fixture::{Store, bytes};

/// Each released step with its SHA-256. A database runs a step once, so it would never get a change.
const STEPS: &[(&str, &str)] = &[("001.sql", "f40e7247d95cf7c1cbe84f12e87c5b5eb1f891329276c58ab4ba0f78add45486")];

pub(crate) fn steps_are_pinned() {
    for (name, released) in STEPS {
        let sql = fs::read(format!("{}/../backends/postgres/sql/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let hash = Sha256::digest(sql).iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        assert_eq!(hash, *released, "{name} is released: undo the change, and put it into a new step");
    }
}

pub(crate) fn opens_whole(name: &str) {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let dump = String::from_utf8(bytes(name)).unwrap();
    // Not every psql knows these two commands.
    let is_portable = |line: &&str| !line.starts_with("\\restrict ") && !line.starts_with("\\unrestrict ");
    let script = tempfile::NamedTempFile::new().unwrap();
    fs::write(&script, dump.split_inclusive('\n').filter(is_portable).collect::<String>()).unwrap();
    // psql may run as another user.
    fs::set_permissions(&script, Permissions::from_mode(0o644)).unwrap();
    server.psql(0, "postgres", &format!("\\i '{}'", script.path().display())).unwrap();
    let endpoint = &server.cluster.endpoints()[0];
    let address = endpoint.rsplit("://").next().unwrap();
    Store::at(format!("postgres://{address}?database=postgres&username={}", Postgres::OWNER.0)).assert_whole(name);
}
