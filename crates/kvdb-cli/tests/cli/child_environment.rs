//! Tests what the child process of `kvdb lock` and similar commands inherits: the store, the domain and the fence.

use kvdb_servers::{Etcd, EtcdSetup};

use crate::command::{Kvdb, binary};

const PRINT: [&str; 4] = ["--", "sh", "-c", "printf %s \"$KVDB_URL\""];

fn url_of_child(kvdb: &Kvdb, variable: Option<&str>, arguments: &[&str]) -> String {
    let output =
        kvdb.command(&[arguments, &PRINT].concat()).envs(variable.map(|uri| ("KVDB_URL", uri))).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn every_kind_of_child_gets_the_store_with_an_absolute_path_and_the_domain() {
    let kvdb = Kvdb::new();
    let expected = format!("redb:{}/a.redb?domain=my%20app", kvdb.path("").canonicalize().unwrap().display());
    for command in [&["lock", "j"][..], &["elect", "j"], &["temp", "k"], &["group", "join", "g"]] {
        let arguments = [&["--store", "redb:a.redb", "--domain", "my app"], command].concat();
        assert_eq!(url_of_child(&kvdb, None, &arguments), expected, "{command:?}");
    }
}

#[test]
fn a_child_keeps_the_variable_of_a_user_who_names_another_store_for_the_lock() {
    let kvdb = Kvdb::new();
    assert_eq!(url_of_child(&kvdb, Some("mem:data"), &["--store", "mem:locks", "lock", "j"]), "mem:data");
    let inner = binary();
    let nested = ["--store", "mem:a", "lock", "j", "--", inner.to_str().unwrap(), "--store", "mem:b", "lock", "j"];
    assert_eq!(url_of_child(&kvdb, None, &nested), "mem:b");
}

#[test]
fn a_child_gets_no_password_that_its_environment_did_not_have() {
    // A store in memory ignores the options of a Go program.
    let (kvdb, uri) = (Kvdb::new(), "mem:a?Password=canary&ACLToken=canary");
    assert_eq!(url_of_child(&kvdb, None, &["--store", uri, "lock", "j"]), "mem:a");
    assert_eq!(url_of_child(&kvdb, Some(uri), &["lock", "j"]), uri);
}

#[test]
fn the_arguments_of_a_child_replace_what_it_has_inherited() {
    let (kvdb, inner) = (Kvdb::new(), binary());
    let inner = ["--", inner.to_str().unwrap(), "--domain", "b", "--timeout", "9s", "lock", "j"];
    let outer = ["--store", "mem:?timeout=8s", "--domain", "a", "lock", "j"];
    assert_eq!(url_of_child(&kvdb, None, &[&outer[..], &inner].concat()), "mem:?domain=b");
}

#[test]
fn fenced_needs_a_lock_and_writes_nothing_once_that_is_lost() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "d/a", "1"]);
    let fence = kvdb.ok(&["lock", "j\\x0a:", "--", "sh", "-c", "printf %s \"$KVDB_FENCE\""]);
    for command in [&["put", "d/a", "2"][..], &["del", "d/a"], &["del", "--tree", "d", "--yes"], &["txn"]] {
        let arguments = [command, &["--fenced"]].concat();
        assert!(kvdb.fails(2, &arguments).contains("needs a lock"));
        for (fence, code, message) in [(fence.as_str(), 1, "no longer held"), ("0:0:d", 2, "not a fence")] {
            let late = kvdb.command(&arguments).env("KVDB_FENCE", fence).output().unwrap();
            assert_eq!(late.status.code(), Some(code), "{late:?}");
            assert!(String::from_utf8_lossy(&late.stderr).contains(message), "{late:?}");
        }
    }
    assert_eq!(kvdb.ok(&["ls"]), "d/a\t1\n");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_child_writes_to_the_store_of_its_lock_behind_the_fence() {
    let (kvdb, server, inner) = (Kvdb::new(), Etcd::start(EtcdSetup::default()).unwrap(), binary());
    let store = format!("etcd://127.0.0.1:{}", server.member(0).unwrap().port());
    let script = r#"$0 put a 1 --fenced && $0 put b 2 && $0 del b --fenced && printf '\nput c 3' | $0 txn --fenced"#;
    kvdb.ok(&[
        "--store",
        &store,
        "--domain",
        "app",
        "lock",
        "j\\x0a:",
        "--",
        "sh",
        "-c",
        script,
        inner.to_str().unwrap(),
    ]);
    assert_eq!(kvdb.ok(&["--store", &store, "ls"]), "app/a\t1\napp/c\t3\n");
    assert!(!kvdb.path("kvdb.redb").exists());
}

#[test]
fn a_command_under_a_lock_is_marked_by_kvdb_job() {
    let mark = Kvdb::new().ok(&["--store", "redb:a.redb", "lock", "job", "--", "printenv", "KVDB_JOB"]);
    assert_ne!(mark.trim(), "");
}
