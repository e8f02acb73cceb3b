//! Tests that making or reading a backup never modifies the store, and that an invalid backup command creates no file.

use crate::command::Kvdb;

#[test]
fn a_dash_is_stdout_and_never_a_file() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    let dump = kvdb.ok(&["snapshot"]);
    assert_eq!(kvdb.ok(&["snapshot", "-"]), dump);
    assert!(kvdb.fails(2, &["backup", "-"]).contains("kvdb snapshot"));
    assert!(!kvdb.path("-").exists());
    std::fs::create_dir(kvdb.path("-")).unwrap();
    assert_eq!(kvdb.ok(&["export", "-"]), dump);
}

#[test]
fn an_export_does_not_replace_its_own_store() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "kvdb.redb", "1"]);
    std::os::unix::fs::symlink("kvdb.redb", kvdb.path("link")).unwrap();
    for store in ["redb:kvdb.redb", "redb:link", "redb:kvdb.redb?copy=true"] {
        for [command, path] in [["export", "kvdb.redb"], ["snapshot", "./kvdb.redb"], ["export", "."]] {
            let ran = kvdb.run(&["--store", store, command, path, "--force"]);
            assert!(ran.code != 0 && ran.err.contains("the store's own file"), "{ran:?}");
        }
    }
    assert_eq!(kvdb.ok(&["get", "kvdb.redb"]).trim(), "1");
}

#[test]
fn an_invalid_option_creates_no_file() {
    let kvdb = Kvdb::new();
    for option in ["lock_ttl=soon", "trim_slashes=maybe", "domain=_kvdb"] {
        assert_ne!(kvdb.run(&["--store", &format!("redb:a.redb?{option}"), "put", "a", "1"]).code, 0);
        assert!(!kvdb.path("a.redb").exists(), "{option}");
    }
}

#[test]
fn only_a_write_applies_the_limits_of_the_history() {
    const SHORT: &str = "redb:kvdb.redb?history_revisions=2";
    let kvdb = Kvdb::new();
    for value in 0..6 {
        kvdb.ok(&["put", "a", &value.to_string()]);
    }
    kvdb.ok(&["put", "expiring", "1", "--ttl", "1s"]);
    let history = || kvdb.run(&["history", "a"]).out;
    let whole = history();
    for line in ["wait expiring --absent", "get a", "ls", "backup copy", "snapshot", "status", "txn", "compact 1"] {
        let arguments: Vec<_> = ["--store", SHORT].into_iter().chain(line.split(' ')).collect();
        let ran = kvdb.run_with(&arguments, b"\nget a\n");
        assert_eq!(ran.code, 0, "{ran:?}");
        assert_eq!(history(), whole, "{line}");
    }
    kvdb.ok(&["--store", SHORT, "put", "b", "1"]);
    assert!(history().len() < whole.len());
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn an_empty_copy_of_plain_zookeeper_data_is_refused() {
    let server = kvdb_servers::ZooKeeper::start(kvdb_servers::ZooKeeperSetup::default()).unwrap();
    let uri = &format!("zk://127.0.0.1:{}/app", server.member(0).unwrap().port());
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", &format!("{uri}?layout=plain"), "put", "theirs", "1"]);
    for arguments in [
        &["--store", uri, "export", "a.json", "--allow-empty"][..],
        &["--store", uri, "snapshot", "--allow-empty"],
        &["mirror", uri, "mem:", "--once"],
        &["mirror", uri, "mem:", "--dry-run"],
        &["diff", uri, "mem:"],
        &["diff", "mem:", uri],
    ] {
        assert!(kvdb.fails(1, arguments).contains("`?layout=plain`"), "{arguments:?}");
    }
    assert!(kvdb.fails(1, &["--store", uri, "put", "theirs", "2"]).contains("`layout=native`"));
    assert_eq!(kvdb.run(&["--store", uri, "ls"]).out, "");
    kvdb.ok(&["--store", &format!("{uri}?layout=native"), "put", "theirs", "2"]);
    kvdb.ok(&["--store", uri, "put", "theirs", "3"]);
    kvdb.ok(&["--store", uri, "snapshot", "--prefix", "nothing", "--allow-empty"]);
}

#[test]
fn the_log_is_never_the_file_of_a_store() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    std::fs::hard_link(kvdb.path("kvdb.redb"), kvdb.path("link")).unwrap();
    std::os::unix::fs::symlink("later.redb", kvdb.path("dangling")).unwrap();
    let before = std::fs::read(kvdb.path("link")).unwrap();
    for line in [
        "--log=kvdb.redb get a",
        "--log=link put a 2",
        "--log=link diff mem: redb:kvdb.redb",
        "--log=./new.redb --store redb:new.redb put a 1",
        "--log=dangling --store redb:later.redb put a 1",
    ] {
        assert!(kvdb.fails(2, &line.split(' ').collect::<Vec<_>>()).contains("the store's own file"), "{line}");
    }
    assert!(std::fs::read(kvdb.path("link")).unwrap() == before && !kvdb.path("new.redb").exists());
    kvdb.ok(&["--store", "redb:later.redb", "put", "a", "1"]);
}

#[test]
fn every_reading_command_works_on_a_copy() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    kvdb.ok(&["queue", "put", "q", "doomed"]);
    kvdb.run(&["queue", "work", "q", "--tries", "1", "--until-empty", "--", "false"]);
    let job = format!("queue ls q {}", kvdb.ok(&["queue", "put", "q", "waiting"]).trim());
    let lease = format!("lease info {}", kvdb.ok(&["lease", "grant", "1h"]).trim());
    let on_copy = |line: &str, input: &[u8]| {
        let arguments: Vec<_> = ["--store", "redb:kvdb.redb?copy=true"].into_iter().chain(line.split(' ')).collect();
        kvdb.run_with(&arguments, input)
    };
    let lines = "get a,ls,tree,find --name a,history a,wait a,lease list,txn,locks,group list g,queue stats,\
                 queue dead q,queue ls q,snapshot,export out/,backup second,status,version,\
                 mirror redb:kvdb.redb?copy=true redb:third --once,diff redb:kvdb.redb?copy=true redb:third";
    for line in lines.split(',').chain([&*job, &*lease]) {
        let ran = on_copy(line, b"\nget a\n");
        assert_eq!(ran.code, 0, "{line}: {ran:?}");
    }
    assert!(on_copy("queue dead q", b"").out.contains("doomed"));
    for writing in ["\nput a 2\n", "\nget a\n\ndel a\n"] {
        assert!(on_copy("txn", writing.as_bytes()).err.contains("it is a copy"));
    }
}
