//! Tests `kvdb wait`.

use std::os::unix::process::ExitStatusExt as _;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use crate::command::Kvdb;

#[test]
fn a_condition_that_already_holds_ends_the_wait_at_once() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    assert_eq!(kvdb.ok(&["wait", "a"]), "a\t1\n");
    assert_eq!(kvdb.ok(&["wait", "a", "--exists", "--timeout", "1m"]), "a\t1\n");
    assert_eq!(kvdb.ok(&["wait", "a", "--value", "1"]), "a\t1\n");
    assert_eq!(kvdb.ok(&["wait", "a", "--after", "1"]), "a\t1\n");
    assert_eq!(kvdb.ok(&["wait", "b", "--absent"]), "");
    let pair = kvdb.run(&["wait", "a", "--json"]).json();
    assert_eq!((&pair["key"], &pair["value"], &pair["modified_revision"]), (&json!("a"), &json!("1"), &json!(2)));
    assert_eq!(kvdb.run(&["wait", "b", "--absent", "--json"]).json(), json!({ "key": "b", "absent": true }));
}

#[test]
fn a_timeout_exits_with_5() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    for arguments in [
        ["wait", "b", "--timeout", "100ms"].as_slice(),
        &["wait", "a", "--absent", "--timeout", "100ms"],
        &["wait", "a", "--value", "2", "--timeout", "100ms"],
        &["wait", "a", "--after", "2", "--timeout", "100ms"],
    ] {
        let err = kvdb.fails(5, arguments);
        assert!(err.contains("timed out") && err.contains(arguments[1]), "{err}");
    }
    let ran = kvdb.run(&["--json", "wait", "b", "--timeout", "100ms"]);
    assert_eq!((ran.code, &ran.error()["kind"], &ran.error()["key"]), (5, &json!("Timeout"), &json!("b")), "{ran:?}");
}

#[test]
fn the_wait_ends_when_the_key_expires() {
    let kvdb = Kvdb::new();
    let started = Instant::now();
    kvdb.ok(&["put", "a", "1", "--ttl", "1s"]);
    assert_eq!(kvdb.ok(&["wait", "a", "--absent", "--timeout", "1m"]), "");
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert_eq!(kvdb.run(&["get", "a"]).code, 3);
}

#[test]
fn an_interrupt_ends_the_wait() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    let wait = kvdb.command(&["wait", "b", "--log"]).spawn().unwrap();
    // It handles signals before it opens the store, and the lock on the file shows that the store is open.
    crate::command::until("it has the file", || {
        let ran = kvdb.run(&["--store", "redb:kvdb.redb?shared=false", "get", "a"]);
        (ran.code == 1 && ran.err.contains("already open")).then_some(())
    });
    rustix::process::kill_process(rustix::process::Pid::from_child(&wait), Signal::INT).unwrap();
    assert_eq!(wait.wait_with_output().unwrap().status.signal(), Some(Signal::INT.as_raw()));
}

#[test]
fn bad_input_is_refused() {
    let kvdb = Kvdb::new();
    for arguments in [
        ["wait"].as_slice(),
        &["wait", "_kvdb"],
        &["wait", ""],
        &["wait", "a", "--exists", "--absent"],
        &["wait", "a", "--value", "1", "--after", "1"],
        &["wait", "a", "--after", "soon"],
        &["wait", "a", "--timeout", "soon"],
    ] {
        kvdb.fails(2, arguments);
    }
}
