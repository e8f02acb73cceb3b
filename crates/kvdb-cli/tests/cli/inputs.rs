//! Tests the CLI with awkward input, such as trailing line breaks in URIs, files saved on Windows and endless streams.

use std::fs::File;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::command::Kvdb;

#[test]
fn a_line_break_after_the_variable_is_no_part_of_the_domain() {
    let kvdb = Kvdb::new();
    let put = kvdb.command(&["put", "k", "v"]).env("KVDB_URL", "REDB:a.redb?domain=app\r\n").output().unwrap();
    assert!(put.status.success(), "{put:?}");
    assert_eq!(kvdb.ok(&["--store", "redb:a.redb", "ls"]), "app/k\tv\n");
}

#[test]
fn an_empty_store_never_locks_a_local_file() {
    let kvdb = Kvdb::new();
    assert!(kvdb.fails(2, &["--store", "", "lock", "j", "--", "true"]).contains("--store is empty"));
    assert!(kvdb.fails(2, &["put", "a", "1", "--store", " "]).contains("--store is empty"));
    for command in [&["lock", "j"][..], &["elect", "j"], &["temp", "k"], &["group", "join", "g"]] {
        let output = kvdb.command(&[command, &["--", "true"]].concat()).env("KVDB_URL", "\n").output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
    assert!(!kvdb.path("kvdb.redb").exists());
}

#[test]
fn the_path_of_a_database_url_leaves_room_for_a_domain() {
    let kvdb = Kvdb::new();
    // The unknown option ends the command before it connects.
    let error = kvdb.fails(2, &["--store", "postgres://127.0.0.1:1/db?nosuch=1", "--domain", "app", "ls"]);
    assert!(error.contains("nosuch") || error.contains("built without"), "{error}");
}

#[test]
fn a_transaction_is_read_as_windows_saves_it() {
    let form = "\u{feff}mod(\"a\") = \"0\"\r\n\r\nput a ü\r\n";
    for bytes in [form.as_bytes().to_vec(), form.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        let kvdb = Kvdb::new();
        assert_eq!(kvdb.run_with(&["txn"], &bytes).out, "SUCCESS\n\nOK\n");
        assert_eq!(kvdb.ok(&["get", "a"]), "ü");
    }
}

#[test]
fn a_transaction_takes_the_prefixes_and_ranges_of_etcdctl() {
    let kvdb = Kvdb::new();
    kvdb.run_with(&["txn"], b"\nput app/a 1\nput app/b 2\nput apple 3\nput z 4");
    let ran = kvdb.run_with(&["txn"], b"\nget app/b b\ndel app/ --prefix\nput done 1\nget --from-key e\n\n");
    assert_eq!(ran.out, "SUCCESS\n\napp/b\n2\napple\n3\n\n2\n\nOK\n\nz\n4\n", "{ran:?}");
    let json = kvdb.run_with(&["txn", "--json"], b"\nget a --prefix\ndel a z").json();
    assert_eq!((&json["results"][0]["pairs"][0]["key"], &json["results"][1]["deleted"]), (&"apple".into(), &2.into()));
}

#[test]
fn a_damaged_transaction_runs_or_is_refused() {
    let form = b"value(\"a\\x00\") != \"\\u00fc\"\nlease(`a`) = \"0\"\n\nput 'a b' \"c\" --ttl=3s\ndel d --prefix\n\nget a z\n";
    let (kvdb, mut random) = (Kvdb::new(), StdRng::seed_from_u64(28));
    let rounds = if std::env::var("KVDB_FAULTS").is_ok_and(|faults| faults == "long") { 3_000 } else { 40 };
    for _ in 0..rounds {
        let mut bytes = form.to_vec();
        for _ in 0..random.random_range(1..4) {
            let (at, other) = (random.random_range(0..form.len()), random.random_range(0..form.len()));
            bytes[at] = if random.random_bool(0.2) { random.random() } else { form[other] };
        }
        let ran = kvdb.run_with(&["--store", "mem:", "txn"], &bytes);
        assert!(matches!(ran.code, 0 | 2), "{:?}: {ran:?}", bytes.escape_ascii().to_string());
    }
}

#[test]
fn endless_input_is_refused_with_the_limit() {
    let kvdb = Kvdb::new();
    for (arguments, limit) in
        [(&["put", "k", "-"][..], "256 MiB"), (&["put", "k", "--file", "/dev/zero"], "256 MiB"), (&["txn"], "128 MiB")]
    {
        let output = kvdb.command(arguments).stdin(File::open("/dev/zero").unwrap()).output().unwrap();
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(limit), "{output:?}");
    }
    assert!(!kvdb.path("kvdb.redb").exists());
}

#[test]
fn a_tree_shows_a_key_of_any_depth() {
    let (kvdb, key) = (Kvdb::new(), "a/".repeat(30_000) + "z");
    kvdb.ok(&["put", &key, "1"]);
    let tree = kvdb.ok(&["tree"]);
    assert_eq!(tree.lines().filter_map(|line| line.split("── ").nth(1)).collect::<String>(), format!("{key} = 1"));
    assert_eq!(kvdb.ok(&["tree", "--json"]).matches("a/").count(), 30_000);
}

#[test]
fn no_error_sends_a_control_character_to_the_terminal() {
    let kvdb = Kvdb::new();
    let error = kvdb.fails(1, &["put", "a", "--file", "no\x1b[31m"]);
    assert!(error.contains("no\\x1b[31m") && !error.contains('\x1b'), "{error:?}");
}
