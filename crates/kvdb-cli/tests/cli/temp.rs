//! Tests `kvdb temp`.

use rustix::process::Signal;

use crate::command::{Kvdb, until};

#[test]
fn the_key_is_deleted_after_the_command_and_the_exit_code_is_that_of_the_command() {
    let kvdb = Kvdb::new();
    assert_eq!(kvdb.ok(&["temp", "alive/me", "--", "sh", "-c", "echo $KVDB_KEY"]), "alive/me\n");
    assert_eq!(kvdb.run(&["temp", "alive/me", "--", "sh", "-c", "exit 7"]).code, 7);
    let err = kvdb.fails(127, &["temp", "alive/me", "--", "nosuchcommand"]);
    assert!(err.contains("nosuchcommand"), "{err}");
    assert_eq!(kvdb.ok(&["ls"]), "");
    // Each run created and deleted it.
    let mut watch = kvdb.start(&["watch", "--tree", "--after", "1"]);
    for expected in ["put\talive/me\t", "delete\talive/me\t", "put\talive/me\t", "delete\talive/me\t"] {
        let line = watch.line();
        assert!(line.starts_with(expected), "{line}");
    }
}

#[test]
fn the_key_has_the_given_value_and_ttl() {
    let kvdb = Kvdb::new();
    let script = "echo $$; exec sleep 600";
    let mut temp = kvdb.start(&["temp", "a", "--value", "here", "--ttl", "300ms", "--", "sh", "-c", script]);
    assert_ne!(temp.line(), "");
    temp.signal(Signal::KILL);
    temp.end();
    until("the key has gone by itself", || {
        let ran = kvdb.run(&["get", "a"]);
        assert!(matches!((ran.code, ran.out.as_str()), (0, "here") | (1 | 3, "")), "{ran:?}");
        (ran.code == 3).then_some(())
    });
    let out = kvdb.ok(&["watch", "a", "--after", "1", "--json", "--exec", "kill -INT $PPID"]);
    assert!(out.contains("\"value\":\"here\""), "{out}");
}

#[test]
fn an_interrupt_ends_the_command_and_the_key() {
    let kvdb = Kvdb::new();
    let script = "trap 'echo bye; exit 3' INT TERM; echo up; while :; do sleep 0.05; done";
    let mut temp = kvdb.start(&["temp", "a", "--ttl", "1h", "--", "sh", "-c", script]);
    assert_eq!(temp.line(), "up");
    temp.signal(Signal::TERM);
    let ran = temp.end();
    assert_eq!((ran.code, ran.out.as_str()), (3, "bye\n"), "{ran:?}");
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn an_existing_key_is_taken_over_only_with_force() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "theirs"]);
    let err = kvdb.fails(4, &["temp", "a", "--", "touch", "ran"]);
    assert!(err.contains("put a on redb") && err.contains("revision 2") && err.contains("--force"), "{err}");
    assert!(!kvdb.path("ran").exists());
    assert_eq!(kvdb.ok(&["get", "a"]), "theirs");
    kvdb.ok(&["temp", "a", "--force", "--", "touch", "ran"]);
    assert!(kvdb.path("ran").exists());
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn after_a_crash_the_same_command_waits_until_the_old_key_has_expired() {
    let kvdb = Kvdb::new();
    let mut temp = kvdb.start(&["temp", "a", "--ttl", "1s", "--", "sh", "-c", "echo $$; exec sleep 600"]);
    assert_ne!(temp.line(), "");
    temp.signal(Signal::KILL);
    temp.end();
    let ran = kvdb.run(&["temp", "a", "--ttl", "1s", "--", "echo", "mine"]);
    assert_eq!((ran.code, ran.out.as_str()), (0, "mine\n"), "{ran:?}");
    // On a slow machine the old key has expired already.
    assert!(ran.err.is_empty() || ran.err.contains("a exists already; waiting up to"), "{ran:?}");
}

#[test]
fn the_command_does_not_run_if_the_arguments_are_invalid() {
    let kvdb = Kvdb::new();
    for arguments in [
        ["temp", "_kvdb", "--", "touch", "ran"].as_slice(),
        &["temp", "", "--", "touch", "ran"],
        &["temp", "a", "--ttl", "0s", "--", "touch", "ran"],
        &["temp", "a", "--ttl", "soon", "--", "touch", "ran"],
        &["temp", "a"],
    ] {
        kvdb.fails(2, arguments);
        assert!(!kvdb.path("ran").exists(), "{arguments:?}");
    }
}
