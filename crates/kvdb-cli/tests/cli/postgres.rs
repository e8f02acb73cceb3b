//! Tests the CLI on PostgreSQL, where an outage can end a new lock or job long before its TTL is over.

use std::io::{BufRead as _, BufReader};
use std::process::Child;

use kvdb_servers::{Postgres, PostgresSetup, Proxy};

use crate::command::Kvdb;

fn uri(port: u16) -> String {
    format!("postgres://{}@127.0.0.1:{port}/postgres?recovery_delay=4s", Postgres::OWNER.0)
}

/// Starts `command` with a TTL of an hour, and cuts it off from the store until it waits for it.
fn interrupted(kvdb: &Kvdb, way: &Proxy, command: &[&str]) -> Child {
    let work = ["--ttl", "1h", "--", "sh", "-c", "echo started >&2; exec sleep 600"];
    let mut child = kvdb.command(&[&["--store", &uri(way.port())], command, &work].concat()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "started"));
    way.cut().unwrap();
    assert!(lines.any(|line| line.contains("waiting for the store")));
    way.heal().unwrap();
    child
}

#[test]
#[ignore = "needs: postgres; run: soak-timing"]
fn a_lock_or_job_that_an_outage_has_ended_is_free_when_the_store_is_back() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let port = server.member(0).unwrap().port();
    let way = Proxy::start(port).unwrap();
    let store = uri(port);
    let kvdb = Kvdb::new();

    let holder = interrupted(&kvdb, &way, &["lock", "report"]);
    assert_eq!(holder.wait_with_output().unwrap().status.code(), Some(1));
    kvdb.ok(&["--store", &store, "lock", "report", "--wait", "0s", "--", "true"]);

    kvdb.ok(&["--store", &store, "queue", "put", "mail", "hello"]);
    let is_finished = || !kvdb.ok(&["--store", &store, "ls", "--keys"]).contains("mail/jobs/");
    assert!(!is_finished());
    let worker = interrupted(&kvdb, &way, &["queue", "work", "mail", "--count", "1"]);
    assert!(worker.wait_with_output().unwrap().status.success());
    kvdb.ok(&["--store", &store, "queue", "work", "mail", "--until-empty", "--", "true"]);
    assert!(is_finished());
}
