//! Tests that the CLI's notes and errors name the real cause, and that notes are printed as JSON with `--json`.

use crate::command::{Kvdb, binary};

#[test]
fn a_lock_that_is_not_found_is_named() {
    let kvdb = Kvdb::with_store();
    let ran = kvdb.run(&["lock", "held", "--", binary().to_str().unwrap(), "locks", "list"]);
    assert!(ran.err.contains("named `list`") && ran.err.contains("`kvdb locks` lists all"), "{ran:?}");
}

#[test]
fn a_wildcard_that_finds_nothing_gets_a_note() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "config/a", "1"]);
    let ran = kvdb.run(&["ls", "conf*"]);
    assert!(ran.code == 0 && ran.err.contains("--prefix"), "{ran:?}");
    kvdb.ok(&["put", "conf*/a", "1"]);
    assert_eq!(kvdb.ok(&["ls", "conf*"]), "conf*/a\t1\n");
}

#[test]
fn with_json_a_note_is_json() {
    let ran = Kvdb::with_store().run(&["--json", "lock", "x", "--", "sh", "-c", "sleep 60 >&- 2>&- & echo $!"]);
    let leftover = crate::command::pid(ran.out.trim().parse().unwrap());
    rustix::process::kill_process(leftover, rustix::process::Signal::KILL).unwrap();
    assert!(ran.error()["note"].as_str().unwrap().contains("--wait-all"), "{ran:?}");
}

#[test]
fn a_credential_that_the_store_does_not_take_is_named() {
    let error = Kvdb::new().fails(1, &["--store", "mem:?acl_token=x", "get", "k"]);
    assert!(error.contains("remove the option `acl_token`"), "{error}");
}
