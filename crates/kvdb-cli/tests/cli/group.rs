//! Tests `kvdb group`.

use rustix::process::Signal;
use serde_json::json;

use crate::command::{Kvdb, until};

#[test]
fn a_member_exists_while_its_command_runs() {
    let kvdb = Kvdb::new();
    let script = "echo $KVDB_MEMBER_ID; exit 7";
    let ran = kvdb.run(&["group", "join", "workers", "--id", "me", "--data", "here", "--", "sh", "-c", script]);
    assert_eq!((ran.code, ran.out.as_str()), (7, "me\n"), "{ran:?}");
    let random = [0, 1].map(|_| kvdb.ok(&["group", "join", "workers", "--", "sh", "-c", "echo $KVDB_MEMBER_ID"]));
    assert!(random[0].trim().len() == 32 && random[0] != random[1], "{random:?}");
    assert_eq!(kvdb.ok(&["group", "list", "workers"]), "");
    // The member was a key of the group's directory.
    let mut watch = kvdb.start(&["watch", "workers/me", "--after", "1", "--json"]);
    let put: serde_json::Value = serde_json::from_str(&watch.line()).unwrap();
    assert_eq!((&put["key"], &put["value"], &put["event"]), (&json!("workers/me"), &json!("here"), &json!("put")));
    assert!(watch.line().contains("\"event\":\"delete\""));
}

#[test]
fn a_member_that_crashed_is_listed_until_its_ttl_has_passed() {
    let kvdb = Kvdb::new();
    let crash = |group, ttl| {
        let script = "echo $$; exec sleep 600";
        let arguments =
            ["group", "join", group, "--id", "me", "--data", "here", "--ttl", ttl, "--", "sh", "-c", script];
        let mut dead = kvdb.start(&arguments);
        assert_ne!(dead.line(), "");
        dead.signal(Signal::KILL);
        dead.end();
    };
    crash("workers", "1h");
    let list = until("the file is free", || {
        let ran = kvdb.run(&["group", "list", "workers"]);
        (ran.code == 0).then_some(ran.out)
    });
    assert!(list.starts_with("me\t") && list.ends_with("\there\n"), "{list}");
    let member = kvdb.run(&["group", "list", "workers", "--json"]).json();
    assert_eq!((&member["id"], &member["data"]), (&json!("me"), &json!("here")), "{member}");
    assert!(member["since"].as_u64().unwrap() > 1, "{member}");
    // First all members, then the change.
    let (first, mut watch) = until("a watch begins before the TTL has passed", || {
        crash("brief", "2s");
        let mut watch = kvdb.start(&["group", "watch", "brief"]);
        let first = watch.line();
        (first != "0").then_some((first, watch))
    });
    assert_eq!([first, watch.line()], ["1\tme", "0"]);
    watch.signal(Signal::INT);
    assert_eq!(watch.end().code, 0);
    let mut watch = kvdb.start(&["group", "watch", "brief", "--json"]);
    assert_eq!(watch.line(), "{\"members\":[]}");
}

#[test]
fn an_interrupt_ends_the_command_and_the_membership() {
    let kvdb = Kvdb::new();
    let script = "trap 'echo bye; exit 3' INT TERM; echo up; while :; do sleep 0.05; done";
    let mut member = kvdb.start(&["group", "join", "workers", "--ttl", "1h", "--", "sh", "-c", script]);
    assert_eq!(member.line(), "up");
    member.signal(Signal::INT);
    let ran = member.end();
    assert_eq!((ran.code, ran.out.as_str()), (3, "bye\n"), "{ran:?}");
    assert_eq!(kvdb.ok(&["group", "list", "workers"]), "");
}

#[test]
fn an_existing_id_is_taken_over_only_with_force() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "workers/me", "theirs"]);
    let err = kvdb.fails(4, &["group", "join", "workers", "--id", "me", "--", "touch", "ran"]);
    assert!(err.contains("workers/me") && err.contains("--force"), "{err}");
    assert!(!kvdb.path("ran").exists());
    assert_eq!(kvdb.ok(&["get", "workers/me"]), "theirs");
    kvdb.ok(&["group", "join", "workers", "--id", "me", "--force", "--", "true"]);
    assert_eq!(kvdb.ok(&["group", "list", "workers"]), "");
}

#[test]
fn the_command_does_not_run_if_the_arguments_are_invalid() {
    let kvdb = Kvdb::new();
    for arguments in [
        ["group"].as_slice(),
        &["group", "join", "workers"],
        &["group", "join", "_kvdb", "--", "touch", "ran"],
        &["group", "join", "", "--", "touch", "ran"],
        &["group", "join", "workers", "--id", "a/b", "--", "touch", "ran"],
        &["group", "join", "workers", "--id", "", "--", "touch", "ran"],
        &["group", "join", "workers", "--ttl", "0s", "--", "touch", "ran"],
        &["group", "list", "a/_kvdb/b"],
        &["group", "watch", "a/_kvdb/b"],
    ] {
        kvdb.fails(2, arguments);
        assert!(!kvdb.path("ran").exists(), "{arguments:?}");
    }
}
