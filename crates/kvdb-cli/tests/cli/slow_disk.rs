//! Tests that the CLI doesn't exit while a write that it has reported is still on its way to a file.

use std::path::Path;
use std::process::Command;

use crate::command::{Kvdb, finish};

const STORE: &str = "redb:kvdb.redb?durability=none&timeout=1s";

/// A `put` makes 22 writes, most of them while it opens or closes the file.
const WRITES: usize = 32;

/// Runs the command once for each of its writes, which is stalled for longer than the store's timeout. If the command
/// succeeds, `check` gets its directory and its output.
fn with_each_write_stalled(arguments: &[&str], check: impl Fn(&Kvdb, &str)) {
    let original = Kvdb::new();
    original.ok(&["put", "k", "old"]);
    let library = original.path("slow_disk.so");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/slow_disk.c");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).output().unwrap();
    assert!(compiled.status.success(), "{compiled:?}");

    let start = |write: usize| {
        let kvdb = Kvdb::new();
        std::fs::copy(original.path("kvdb.redb"), kvdb.path("kvdb.redb")).unwrap();
        let mut command = kvdb.command(arguments);
        let child = command.env("LD_PRELOAD", &library).env("STALLED_WRITE", write.to_string()).spawn().unwrap();
        (kvdb, child)
    };
    let mut checked = 0;
    for (kvdb, child) in Vec::from_iter((1..=WRITES).map(start)) {
        let ran = finish(child);
        if ran.code == 0 && kvdb.path("stalled").exists() {
            check(&kvdb, ran.out.trim());
            checked += 1;
        }
    }
    assert_ne!(checked, 0);
}

#[test]
fn a_reported_put_reaches_the_file() {
    let put = ["--store", STORE, "put", "k", "new"];
    with_each_write_stalled(&put, |kvdb, _| assert_eq!(kvdb.ok(&["get", "k"]), "new"));
}

#[test]
fn a_reported_deletion_reaches_the_mirrors_target() {
    let mirror = ["mirror", "mem:", STORE, "--once", "--delete"];
    with_each_write_stalled(&mirror, |kvdb, _| drop(kvdb.fails(3, &["get", "k"])));
}

#[test]
fn a_reported_lease_reaches_the_file() {
    let grant = ["--store", STORE, "lease", "grant", "1h"];
    with_each_write_stalled(&grant, |kvdb, lease| drop(kvdb.ok(&["lease", "info", lease])));
}
