//! What `./test` does on a machine that lacks servers. Its cargo and its `fetch.sh` only note their arguments.
#![allow(clippy::unwrap_used)]

use std::process::Command;

const MACHINE: &str = r#"
    exec 2>&1; mkdir -p bin crates/kvdb-servers; cp "$0/../test" .
    stub() { printf '#!/bin/sh\n%s\n' "$2" >"$1"; chmod +x "$1"; }
    stub bin/cargo 'echo "cargo [$KVDB_TEST_STORES] $*"'; stub bin/flock :; stub bin/setpriv :
    stub bin/uname 'echo "${SYSTEM:-Linux}"'
    stub crates/kvdb-servers/fetch.sh 'for x; do [ $x != "$LACKS" ] || { echo "Install $x" >&2; exit 1; }; echo "$x 1.0"; done'
    PATH=$PWD/bin:$PATH
"#;

/// Runs a command, checks its exit code and its last line, and returns its output.
#[track_caller]
fn run(command: &str, code: i32, last: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{MACHINE}{command}"), env!("CARGO_MANIFEST_DIR")]).current_dir(&dir);
    let output = shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    assert_eq!((output.status.code(), said.lines().last()), (Some(code), Some(last)), "{said}");
    said
}

#[test]
fn a_whole_run_closes_with_the_versions() {
    let said = run("./test", 0, "all green");
    assert!(said.split_once("closing lines").unwrap().1.contains("etcd 1.0\nconsul 1.0\n"), "{said}");
}

#[test]
fn a_store_without_a_server_is_skipped() {
    let last = "passed on memory redb etcd zookeeper postgres; SKIPPED the tests that need: consul";
    let said = run("LACKS=consul ./test", 0, last);
    for text in ["SKIPPED consul: Install consul", "[memory,redb,etcd,zookeeper,postgres]", "--exclude kvdb-consul"] {
        assert!(said.contains(text), "{text}: {said}");
    }
}

#[test]
fn on_macos_the_quick_run_passes_and_names_what_needs_linux() {
    let said = run("SYSTEM=Darwin ./test memory redb", 0, "passed on memory redb; SKIPPED the tests that need: Linux");
    assert!(said.contains("SKIPPED Linux: ") && !said.contains("util-linux"), "{said}");
    let said = run("SYSTEM=Darwin ./test etcd", 1, "FAILED: servers");
    assert!(said.contains("SKIPPED etcd: the test servers need Linux."), "{said}");
}

#[test]
fn postgres_is_tested_without_a_pooler() {
    let said = run("LACKS=pgbouncer ./test postgres", 0, "passed on postgres; SKIPPED the tests that need: pgbouncer");
    assert!(said.contains("--skip=behind_a_pooler"), "{said}");
}

#[test]
fn a_named_or_required_store_without_a_server_fails_the_run() {
    run("LACKS=etcd ./test etcd redb", 1, "FAILED: no server for etcd; the other tests passed");
    run("LACKS=etcd ./test etcd", 1, "FAILED: servers");
    run("LACKS=pgbouncer KVDB_TEST_REQUIRE=all ./test", 1, "FAILED: servers");
}
