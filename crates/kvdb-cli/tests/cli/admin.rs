//! Tests `kvdb cluster`, `users` and `status` without a server: unsupported stores and invalid arguments.

use crate::command::Kvdb;

#[test]
fn the_error_on_a_store_without_users_or_members_names_one_that_has_them() {
    let kvdb = Kvdb::new();
    for (arguments, hint) in [
        (&["cluster", "members"][..], "needs a cluster"),
        (&["cluster", "add", "m4", "10.0.0.4:2380"], "needs a cluster"),
        (&["cluster", "learner", "m4", "10.0.0.4"], "needs a cluster"),
        (&["cluster", "promote", "8e9e05c52164694d"], "needs a cluster"),
        (&["cluster", "update", "m4", "[::1]:2380"], "needs a cluster"),
        (&["cluster", "remove", "m4", "10.0.0.4"], "needs a cluster"),
        (&["cluster", "remove", "--id", "8e9e05c52164694d"], "needs a cluster"),
        (&["cluster", "defragment", "http://10.0.0.4:2379"], "needs a cluster"),
        (&["cluster", "endpoints"], "needs a cluster"),
        (&["users", "remove", "me"], "users of etcd"),
        (&["users", "grant", "me", "jobs", "--read"], "users of etcd"),
        (&["users", "grant", "me"], "users of etcd"),
        (&["users", "revoke", "me", "jobs"], "users of etcd"),
        (&["users", "list"], "users of etcd"),
    ] {
        let ran = kvdb.run(&[&["--store", "mem:", "--json"], arguments].concat());
        assert_eq!((ran.code, ran.out.as_str()), (1, ""), "{arguments:?}: {ran:?}");
        assert_eq!(ran.error()["kind"], "Unsupported", "{arguments:?}");
        assert!(ran.error()["message"].as_str().unwrap().contains(hint), "{arguments:?}: {ran:?}");
    }
    for command in ["cluster members", "users list"] {
        let without_store = kvdb.fails(1, &command.split(' ').collect::<Vec<_>>());
        assert!(without_store.contains("etcd"), "{command}: {without_store}");
    }
    assert!(!kvdb.path("kvdb.redb").exists(), "a file was created");
}

#[test]
fn a_new_password_is_read_from_a_file_a_variable_or_stdin_and_never_printed() {
    let kvdb = Kvdb::new();
    std::fs::write(kvdb.path("word"), "canary\n").unwrap();
    let add = ["--store", "mem:", "users", "add", "me"];
    let from_file = kvdb.run(&[&add[..], &["--password-file", "word"]].concat());
    let from_stdin = kvdb.run_with(&add, b"canary");
    let mut command = kvdb.command(&add);
    let output = command.env("KVDB_NEW_PASSWORD", "canary").output().unwrap();
    let from_environment = String::from_utf8(output.stderr).unwrap();
    for err in [from_file.err, from_stdin.err, from_environment] {
        assert!(err.contains("users of etcd") && !err.contains("canary"), "{err}");
    }
    assert!(kvdb.fails(2, &add).contains("password is empty"));
    assert!(kvdb.fails(1, &[&add[..], &["--password-file", "nowhere"]].concat()).contains("nowhere"));
    assert!(kvdb.ok(&["users", "add", "--help"]).contains("--password-file"));
}

#[test]
fn invalid_members_are_refused_with_the_next_step() {
    let kvdb = Kvdb::new();
    for (arguments, hint) in [
        (&["cluster", "promote", "m4"][..], "kvdb cluster members"),
        (&["cluster", "remove", "--id", "m4"], "kvdb cluster members"),
        (&["cluster", "add", "m4", "10.0.0.4:0"], "host:port"),
        (&["cluster", "remove", "m4"], "HOST"),
        (&["cluster", "remove", "m4", "10.0.0.4", "--id", "1"], "--id"),
        (&["cluster", "defragment", "http://h:1", "--timeout", "soon"], "10s"),
        (&["users", "grant", "me", "jobs", "--read", "--write"], "--write"),
        (&["status", "--within", "soon"], "10s"),
    ] {
        let err = kvdb.fails(2, arguments);
        assert!(err.contains(hint), "kvdb {arguments:?} does not name {hint:?}: {err}");
    }
}
