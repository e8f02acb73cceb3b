//! Tests how `kvdb import`, `export` and `mirror` handle leased keys, and how an interrupted `cp` or `mv` resumes.

use std::fs::{read_to_string, write};

use rustix::process::Signal;
use serde_json::json;

use crate::command::{Kvdb, Ran, until};

const ONE: &str = "redb:one.redb";
const TWO: &str = "redb:two.redb";
const THREE: &str = "redb:three.redb";

fn on(kvdb: &Kvdb, store: &str, arguments: &[&str]) -> Ran {
    kvdb.run(&[&["--store", store], arguments].concat())
}

/// Runs a command that must succeed. Returns its stderr.
fn notes(kvdb: &Kvdb, store: &str, arguments: &[&str]) -> String {
    let ran = on(kvdb, store, arguments);
    assert_eq!(ran.code, 0, "{arguments:?}: {ran:?}");
    ran.err
}

fn is_leased(kvdb: &Kvdb, store: &str, key: &str) -> bool {
    let pair = on(kvdb, store, &["--json", "get", key]).json();
    assert_eq!(pair.get("key").unwrap(), key);
    pair.get("lease").is_some_and(|lease| !lease.is_null())
}

/// The store `ONE` with the permanent key `a` and the leased key `b/c`.
fn with_a_leased_key() -> Kvdb {
    let kvdb = Kvdb::new();
    notes(&kvdb, ONE, &["put", "a", "1"]);
    notes(&kvdb, ONE, &["put", "b/c", "2", "--ttl", "1h"]);
    kvdb
}

#[test]
fn after_a_restore_a_worker_gets_the_running_job_and_temp_starts() {
    let kvdb = Kvdb::new();
    notes(&kvdb, ONE, &["queue", "put", "mail", "hello"]);
    let script = ["--", "sh", "-c", "echo up; while [ -e one.redb ] && [ ! -e end ]; do sleep 0.05; done"];
    let running = [&["queue", "work", "mail", "--count", "1"][..], &["temp", "alive/me"]].map(|command| {
        let mut running = kvdb.start(&[&["--store", ONE], command, &script].concat());
        assert_eq!(running.line(), "up");
        running
    });
    notes(&kvdb, ONE, &["export", "dump"]);
    write(kvdb.path("end"), "").unwrap();
    for command in running {
        assert_eq!(command.end().code, 0);
    }

    notes(&kvdb, TWO, &["import", "dump", "--make-permanent"]);
    assert_eq!(on(&kvdb, TWO, &["temp", "alive/me", "--", "true"]).code, 4);
    notes(&kvdb, THREE, &["import", "dump", "--skip-leased"]);
    notes(&kvdb, THREE, &["temp", "alive/me", "--", "true"]);
    for store in [TWO, THREE] {
        let ran = kvdb.start(&["--store", store, "queue", "work", "mail", "--count", "1", "--", "cat"]).end();
        assert_eq!((ran.code, ran.out.as_str()), (0, "hello"), "{ran:?}");
    }
}

#[test]
fn import_makes_no_leased_key_of_any_dump_permanent_unless_asked() {
    let kvdb = with_a_leased_key();
    let dumps = [
        on(&kvdb, ONE, &["snapshot"]).out,
        on(&kvdb, ONE, &["ls", "--json"]).out,
        r#"{"header":{},"kvs":[{"key":"YQ==","value":"MQ==","lease":0},{"key":"Yi9j","lease":7}]}"#.to_owned(),
        r#"[{"Key":"a","Value":"MQ==","TTL":0},{"Key":"b/c","Value":"","TTL":9}]"#.to_owned(),
        r#"[{"Key":"a","Value":"MQ=="},{"Key":"b/c","Value":"","Session":"adf4238a"}]"#.to_owned(),
        r#"[{"key":"a","flags":0,"value":"MQ=="},{"key":"b/c","flags":3304740253564472344,"value":""}]"#.to_owned(),
    ];
    for (number, dump) in dumps.iter().enumerate() {
        let store = format!("redb:{number}.redb");
        write(kvdb.path("dump"), dump).unwrap();
        assert!(notes(&kvdb, &store, &["import", "dump", "--skip-leased"]).contains("left out 1 key"), "{dump}");
        assert_eq!(on(&kvdb, &store, &["ls"]).out, "a\t1\n", "{dump}");
        assert!(!notes(&kvdb, &store, &["import", "dump", "--exclude", "b/"]).contains("lease"), "{dump}");
        let ran = on(&kvdb, &store, &["import", "dump"]);
        if number == 0 {
            assert!(ran.code == 0 && is_leased(&kvdb, &store, "b/c"), "{ran:?}");
        } else {
            assert!(
                ran.code != 0 && ran.err.contains("--skip-leased") && ran.err.contains("--make-permanent"),
                "{ran:?}"
            );
            assert_eq!(on(&kvdb, &store, &["get", "b/c"]).code, 3, "{dump}");
            notes(&kvdb, &store, &["import", "dump", "--make-permanent"]);
            assert!(!is_leased(&kvdb, &store, "b/c"), "{dump}");
        }
    }
}

#[test]
fn a_forced_import_renews_an_equal_key_that_would_expire_too_early() {
    let kvdb = with_a_leased_key();
    notes(&kvdb, ONE, &["snapshot", "dump"]);
    notes(&kvdb, TWO, &["put", "b/c", "2", "--ttl", "10m"]);
    assert!(notes(&kvdb, TWO, &["import", "dump"]).contains("`b/c`"));
    let imported = |store, flags: &[&str]| on(&kvdb, store, &[&["import", "dump", "--force"], flags].concat()).out;
    assert!(imported(TWO, &["--dry-run"]).contains("overwrite\tb/c"));
    assert!(imported(TWO, &[]).starts_with("imported 1 key,"));
    for store in [ONE, TWO] {
        assert!(imported(store, &[]).starts_with("imported 0 keys"));
    }
    imported(TWO, &["--make-permanent"]);
    assert!(!is_leased(&kvdb, TWO, "b/c"));
}

#[test]
fn export_refuses_leased_keys_if_the_format_cannot_record_their_expiry() {
    let kvdb = with_a_leased_key();
    for format in ["kvdb", "ls", "consul", "etcdctl", "json", "yaml", "toml"] {
        let ran = on(&kvdb, ONE, &["export", "-", "--format", format]);
        if matches!(format, "kvdb" | "ls") {
            let store = format!("redb:{format}.redb");
            assert_eq!(kvdb.run_with(&["--store", &store, "import", "-"], &ran.bytes).code, 0, "{format}");
            assert!(is_leased(&kvdb, &store, "b/c"), "{format}");
        } else {
            assert!(ran.code != 0 && ran.out.is_empty() && ran.err.contains("--make-permanent"), "{format}: {ran:?}");
        }
        notes(&kvdb, ONE, &["export", format, "--format", format, "--skip-leased"]);
        notes(&kvdb, TWO, &["import", format, "--format", format]);
        assert_eq!(on(&kvdb, TWO, &["ls"]).out, "a\t1\n", "{format}");
    }
    assert!(on(&kvdb, ONE, &["export", "all/"]).err.contains("--skip-leased") && !kvdb.path("all").exists());
    notes(&kvdb, ONE, &["export", "all/", "--make-permanent"]);
    assert_eq!(read_to_string(kvdb.path("all/b/c")).unwrap(), "2");
    assert!(notes(&kvdb, ONE, &["export", "some/", "--skip-leased"]).contains("left out 1 key"));
    assert!(kvdb.path("some/a").exists() && !kvdb.path("some/b").exists());
}

#[test]
fn mirror_copies_or_skips_leased_keys() {
    let kvdb = with_a_leased_key();
    let mirror = |flags: &[&str]| notes(&kvdb, ONE, &[&["mirror", ONE, TWO, "--once"], flags].concat());
    mirror(&[]);
    assert!(is_leased(&kvdb, TWO, "b/c"));
    mirror(&["--make-permanent"]);
    assert!(!is_leased(&kvdb, TWO, "b/c"));
    assert_eq!(on(&kvdb, TWO, &["ls"]).out, "a\t1\nb/c\t2\n");
    assert!(on(&kvdb, ONE, &["mirror", ONE, TWO, "--dry-run", "--skip-leased"]).out.contains("b/c"));
    assert!(mirror(&["--skip-leased", "--compare"]).contains("left out 1 key"));
    assert_eq!(on(&kvdb, TWO, &["ls"]).out, "a\t1\n");

    // The next run follows the history: `a` gets a lease, `b/c` loses it, and `d` is gone again.
    for change in [&["put", "a", "3", "--ttl", "1h"][..], &["put", "b/c", "4"], &["put", "d", "5", "--ttl", "1h"]] {
        notes(&kvdb, ONE, change);
    }
    notes(&kvdb, ONE, &["del", "d"]);
    assert!(mirror(&["--skip-leased"]).contains("left out 1 key"));
    assert_eq!(on(&kvdb, TWO, &["ls"]).out, "b/c\t4\n");
}

/// The store `ONE` with too many keys below `old/` for one transaction.
fn with_a_large_directory() -> Kvdb {
    let kvdb = Kvdb::new();
    let lines: Vec<_> = (0..KEYS).map(|n| json!({ "key": format!("old/{n:05}"), "value": "v" }).to_string()).collect();
    write(kvdb.path("dump"), lines.join("\n")).unwrap();
    notes(&kvdb, ONE, &["import", "dump", "--format", "ls"]);
    kvdb
}

const KEYS: usize = 30_000;

fn count(kvdb: &Kvdb, directory: &str) -> usize {
    on(kvdb, ONE, &["ls", directory]).out.lines().count()
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn an_interrupted_move_reports_what_is_left_and_continues() {
    let kvdb = with_a_large_directory();
    let command = ["--store", ONE, "mv", "--tree", "old", "new"];
    for (key, code, left) in [("new/00000", 0, "left to copy"), ("old/00000", 3, "left to delete")] {
        let moving = kvdb.start(&command);
        until("the step has begun", || (on(&kvdb, ONE, &["get", key]).code == code).then_some(()));
        moving.signal(Signal::INT);
        let ran = moving.end();
        assert!(ran.signal == Some(Signal::INT) && ran.err.contains(left) && ran.err.contains("again"), "{ran:?}");
    }
    assert_eq!(kvdb.run(&command).code, 0);
    assert_eq!((count(&kvdb, "old"), count(&kvdb, "new")), (0, KEYS));
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn a_copy_continues_only_over_its_own_values_and_shows_a_bar() {
    let kvdb = with_a_large_directory();
    let command = ["--store", ONE, "cp", "--tree", "old", "new"];
    for other in [&["put", "new/00007", "other"][..], &["put", "new/00007", "v", "--ttl", "1h"]] {
        notes(&kvdb, ONE, other);
        assert!(kvdb.fails(4, &command).contains("new/00007"));
        assert_eq!(count(&kvdb, "new"), 1);
    }
    notes(&kvdb, ONE, &["put", "new/00007", "v"]);
    let mut at_terminal = kvdb.command(&command);
    at_terminal.env("TERM", "xterm");
    let (ran, shown) = Kvdb::run_at(at_terminal, "", false);
    assert!(ran.code == 0 && shown.contains("/30,000 keys"), "{ran:?} {shown}");
    assert_eq!(count(&kvdb, "new"), KEYS);
}

#[test]
fn a_small_copy_refuses_equal_keys_and_the_rest_of_a_move_does_not() {
    let kvdb = with_a_leased_key();
    notes(&kvdb, ONE, &["cp", "a", "old/a"]);
    notes(&kvdb, ONE, &["cp", "--tree", "old", "new"]);
    assert_eq!(on(&kvdb, ONE, &["cp", "--tree", "old", "new"]).code, 4);
    assert_eq!(on(&kvdb, ONE, &["mv", "old/a", "new/a"]).code, 4);
    notes(&kvdb, ONE, &["mv", "--tree", "old", "new"]);
    assert_eq!((count(&kvdb, "old"), count(&kvdb, "new")), (0, 1));
}
