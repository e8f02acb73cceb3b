//! Tests names with stray slashes: the hint that appears if only the trimmed name exists, and `trim_slashes=true`.

use crate::command::{Kvdb, Ran};

const EXACT: &str = "redb:a.redb";
const TRIMMED: &str = "redb:a.redb?trim_slashes=true";

fn run(kvdb: &Kvdb, store: &str, line: &str) -> Ran {
    kvdb.run(&["--store", store].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

fn filled() -> Kvdb {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", EXACT, "put", "pwx/k", "v"]);
    kvdb
}

#[test]
fn a_hint_names_the_option_and_changes_no_exit_code() {
    let kvdb = filled();
    for (line, code) in [
        ("get /pwx/k", 3),
        ("get pwx/k/", 3),
        ("get pwx//k", 3),
        ("del /pwx/k", 3),
        ("del --tree /pwx --yes", 0),
        ("ls /pwx", 0),
        ("ls /", 0),
        ("tree /pwx", 0),
        ("history /pwx/k", 0),
        ("group list /pwx", 0),
        ("snapshot --prefix /pwx", 1),
        ("export - --prefix /pwx --allow-empty", 0),
        ("wait /pwx/k --timeout 10ms", 5),
        ("--domain /pwx get k", 3),
        ("--domain /pwx ls", 0),
        ("--domain /pwx snapshot", 1),
        ("temp /pwx/k -- true", 0),
        ("put /pwx/k new", 0),
    ] {
        let ran = run(&kvdb, EXACT, line);
        assert_eq!((ran.code, ran.err.matches("trim_slashes=true").count()), (code, 1), "{line}: {ran:?}");
        assert!(!ran.out.contains("trim_slashes"), "{line}: {ran:?}");
    }
    assert_eq!(run(&kvdb, EXACT, "ls").out, "/pwx/k\tnew\npwx/k\tv\n");
}

#[test]
fn there_is_no_hint_if_both_names_exist_or_neither_or_the_option_is_set() {
    let kvdb = filled();
    let quiet = |store, line, code| {
        let ran = run(&kvdb, store, line);
        assert_eq!((ran.code, ran.err.contains("trim_slashes")), (code, false), "{line}: {ran:?}");
    };
    quiet(EXACT, "get /none", 3);
    quiet(EXACT, "--domain /none ls", 0);
    quiet(EXACT, "lock /job -- true", 0);
    quiet(TRIMMED, "get /pwx/k", 0);
    quiet("redb:a.redb?trim_slashes=false", "put /pwx/k new", 0);
    quiet(EXACT, "get /pwx/k", 0);
}

#[test]
fn stderr_stays_one_json_document() {
    let kvdb = filled();
    for (line, kind) in [("--json get /pwx/k", Some("NotFound")), ("--json ls /pwx", None)] {
        let document = run(&kvdb, EXACT, line).error();
        assert_eq!(document["kind"].as_str(), kind);
        assert!(document["hint"].as_str().unwrap().contains("trim_slashes=true"), "{document}");
    }
}

#[test]
fn a_holder_of_the_trimmed_lock_is_reported() {
    let kvdb = filled();
    kvdb.run(&["--store", EXACT, "lock", "job", "--ttl", "1h", "--", "sh", "-c", "kill -9 $PPID"]);
    for line in ["lock /job -- true", "elect /job -- true"] {
        let ran = run(&kvdb, EXACT, line);
        assert!(ran.code == 0 && ran.err.contains("trim_slashes=true"), "{line}: {ran:?}");
    }
}

#[test]
fn a_trimmed_slash_does_not_delete_the_whole_domain() {
    let kvdb = filled();
    assert!(kvdb.fails(2, &["--store", TRIMMED, "del", "--tree", "/", "--yes"]).contains("--all"));
    assert_eq!(run(&kvdb, EXACT, "get pwx/k").out, "v");
}

#[test]
fn a_tree_starts_at_the_trimmed_directory() {
    assert_eq!(run(&filled(), TRIMMED, "--json tree /pwx").json(), serde_json::json!({ "k": "v" }));
}

#[test]
fn an_import_refuses_two_keys_with_one_trimmed_name() {
    let kvdb = filled();
    run(&kvdb, EXACT, "put /pwx/k other");
    run(&kvdb, EXACT, "snapshot dump");
    let ran = run(&kvdb, "mem:?trim_slashes=true", "import dump --force");
    assert!(ran.code == 1 && ran.err.contains("the same key"), "{ran:?}");
}
