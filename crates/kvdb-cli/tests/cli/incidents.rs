//! Tests the output that an operator relies on during an incident: `kvdb locks`, `kvdb status`, hints, and the escaping
//! of invisible characters.

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, ZooKeeper, ZooKeeperSetup};
use serde_json::json;

use crate::command::{Kvdb, Running, until};

fn hold(kvdb: &Kvdb, arguments: &[&str]) -> Running {
    let mut holder = kvdb.start(&[arguments, &["--", "sh", "-c", "echo held; exec sleep 600"]].concat());
    assert_eq!(holder.line(), "held");
    holder
}

#[test]
fn locks_says_where_it_looked_and_names_the_domains_that_have_locks() {
    let kvdb = Kvdb::with_store();
    let _holder = hold(&kvdb, &["--domain", "shop/eu", "lock", "job"]);
    let ran = kvdb.run(&["locks"]);
    assert!(ran.code == 0 && ran.out.is_empty() && !ran.err.contains("no lock is held"), "{ran:?}");
    assert!(ran.err.contains("`shop/eu`") && ran.err.contains("--domain"), "{ran:?}");
    let ran = kvdb.run(&["--domain", "shop", "locks", "--json"]);
    assert!(ran.out.is_empty() && ran.error()["note"].as_str().unwrap().contains("`shop/eu`"), "{ran:?}");
    assert!(kvdb.fails(3, &["locks", "break", "job", "--yes"]).contains("each domain has its own locks"));
    assert!(kvdb.run(&["--domain", "other", "locks"]).err.contains("in the domain `other`"));
    assert_eq!(kvdb.ok(&["--domain", "other", "locks", "--json"]), "");
    assert!(kvdb.ok(&["--domain", "shop/eu", "locks"]).contains("job"));

    let _own = hold(&kvdb, &["lock", "own"]);
    let ran = kvdb.run(&["locks"]);
    assert!(ran.out.contains("own") && ran.err.contains("`shop/eu`"), "{ran:?}");
}

#[test]
fn locks_shows_an_idle_worker_as_one() {
    let kvdb = Kvdb::new();
    let worker = kvdb.start(&["queue", "work", "q", "--", "true"]);
    let table = until("the worker shows", || Some(kvdb.run(&["locks"]).out).filter(|table| table.contains("q/turn")));
    assert!(table.contains("worker") && table.contains("idle") && !table.contains("holds"), "{table}");
    assert!(table.contains(&format!(" process {}", worker.pid().as_raw_nonzero())), "{table}");
}

#[test]
#[ignore = "needs: servers; run: soak-timing"]
fn a_worker_with_until_empty_and_a_timeout_fails_in_an_outage() {
    let kvdb = Kvdb::new();
    let etcd = Etcd::start(EtcdSetup::default()).unwrap();
    let store = etcd.uri();
    kvdb.ok(&["--store", &store, "queue", "put", "q", "job"]);
    // The failed job keeps the queue from being empty.
    let work = ["queue", "work", "q", "--until-empty", "--ttl", "1h", "--json", "--", "false"];
    let mut worker = kvdb.start(&[&["--store", &store, "--timeout", "6s"], &work[..]].concat());
    assert!(worker.line().contains("exit status: 1"));
    etcd.member(0).unwrap().kill().unwrap();
    let late = kvdb.run(&[&["--store", &store, "--timeout", "1s"], &work[..]].concat());
    for ran in [late, worker.end()] {
        assert!(matches!(ran.code, 1 | 5), "{ran:?}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn locks_shows_the_lock_delay_of_consul() {
    let (kvdb, server) = (Kvdb::new(), Consul::start(ConsulSetup::default()).unwrap());
    let store = format!("consul://127.0.0.1:{}/app", server.member(0).unwrap().port());
    let holder = hold(&kvdb, &["--store", &store, "lock", "job", "--id", "gone", "--ttl", "60s"]);
    let sessions: serde_json::Value =
        serde_json::from_slice(&server.http("GET", "/v1/session/list", &[]).unwrap().1).unwrap();
    // A holder that notices the loss passes the lock on.
    holder.signal(rustix::process::Signal::KILL);
    server.http("PUT", &format!("/v1/session/destroy/{}", sessions[0]["ID"].as_str().unwrap()), &[]).unwrap();
    assert!(kvdb.ok(&["--store", &store, "locks"]).contains("lock delay"));
    let lock = kvdb.run(&["--store", &store, "locks", "--json"]).json();
    assert_eq!((&lock["holders"], &lock["delayed"][0]["id"]), (&json!([]), &json!("gone")));
    assert!(kvdb.fails(3, &["--store", &store, "locks", "break", "job", "--yes"]).contains("lock delay"));
    assert!(kvdb.run(&["--store", store.trim_end_matches("app"), "locks"]).err.contains("`app`"));
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn locks_names_the_layouts_that_it_did_not_read() {
    let (kvdb, etcd) = (Kvdb::new(), Etcd::start(EtcdSetup::default()).unwrap());
    let ran = kvdb.run(&["--store", &etcd.uri(), "locks"]);
    assert!(ran.err.contains("lock_layout=etcd") && ran.err.contains("lock_layout=portworx"), "{ran:?}");
}

#[test]
fn status_checks_a_file_and_memory() {
    let kvdb = Kvdb::new();
    assert!(kvdb.fails(2, &["--store", "redb:app.redb", "status"]).contains("app.redb"));
    assert!(!kvdb.path("app.redb").exists(), "a file was created");
    kvdb.ok(&["--store", "redb:app.redb", "put", "a", "1"]);
    for store in ["redb:app.redb", "mem:"] {
        assert!(kvdb.ok(&["--store", store, "status"]).starts_with("healthy"));
        let status = kvdb.run(&["--store", store, "status", "--json"]).json();
        assert_eq!(status, json!({"healthy": true, "leader": null, "members": [], "quorum": null}));
    }
    std::fs::write(kvdb.path("app.redb"), "no database").unwrap();
    assert_ne!(kvdb.run(&["--store", "redb:app.redb", "status"]).code, 0);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn status_checks_postgresql() {
    let (kvdb, server) = (Kvdb::new(), Postgres::start(PostgresSetup::default()).unwrap());
    let store = server.uri();
    kvdb.ok(&["--store", &store, "put", "a", "1"]);
    assert!(kvdb.ok(&["--store", &store, "status", "--within", "30s"]).starts_with("healthy"));
    server.member(0).unwrap().kill().unwrap();
    let ran = kvdb.run(&["--store", &store, "--timeout", "1s", "status"]);
    assert!(ran.code != 0 && ran.out.is_empty(), "{ran:?}");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_plain_layout_is_advised_only_where_it_helps() {
    let (kvdb, server) = (Kvdb::new(), ZooKeeper::start(ZooKeeperSetup::default()).unwrap());
    let native = format!("zk://127.0.0.1:{}/app", server.member(0).unwrap().port());
    let advice = |options: &str, arguments: &[&str]| {
        let ran = kvdb.run(&[&["--store", &format!("{native}{options}")], arguments].concat());
        ran.err.contains("layout=plain").then_some(ran.err)
    };
    for (options, key) in [("", "a"), ("?layout=plain", "theirs"), ("?layout=native", "c")] {
        assert_eq!(advice(options, &["put", key, "1"]), None, "{options}");
    }
    // kvdb's own value nodes are no data of another program.
    for arguments in [&["get", "a="][..], &["del", "a="], &["ls", "--prefix", "a="], &["put", "a=", "1"]] {
        assert_eq!(advice("", arguments), None, "{arguments:?}");
    }
    assert!(advice("?timeout=20s", &["get", "theirs"]).unwrap().contains("`&layout=plain`"));
    for arguments in [&["get", "theirs"][..], &["del", "theirs"], &["ls", "--prefix", "th"], &["put", "theirs", "2"]] {
        assert!(advice("", arguments).unwrap().contains("`?layout=plain`"), "{arguments:?}");
    }
}

#[test]
fn a_terminal_shows_invisible_characters_as_escapes_and_a_pipe_gets_them_unchanged() {
    let (kvdb, name, shown) = (Kvdb::new(), "a\u{202e}b\u{200b}", r"a\xe2\x80\xaeb\xe2\x80\x8b");
    let key = format!("{name}/{name}");
    kvdb.ok(&["put", &key, name]);
    kvdb.ok(&["queue", "put", name, "job"]);
    let _holder = hold(&kvdb, &["lock", name, "--id", name]);
    for arguments in [
        &["ls"][..],
        &["ls", "--long"],
        &["tree"],
        &["tree", name],
        &["locks"],
        &["queue", "stats", name],
        &["put", &key, name],
        &["get", name],
        &["lock", name, "--wait", "0s", "--", "true"],
    ] {
        let (_, screen) = kvdb.show_at_terminal(arguments);
        assert!(screen.contains(shown) && !screen.contains(['\u{202e}', '\u{200b}']), "{arguments:?}: {screen}");
    }
    let (_, table) = kvdb.show_at_terminal(&["locks"]);
    let widths: Vec<_> = table.lines().map(|line| line.chars().count()).collect();
    assert!(widths.iter().all(|width| *width == widths[0]), "{table}");
    let (_, question) = kvdb.run_at_terminal(&["locks", "break", shown], "n\n");
    assert!(question.contains(shown) && !question.contains('\u{202e}'), "{question}");

    assert_eq!(kvdb.ok(&["get", &format!("{shown}/{shown}")]), name);
    assert!(kvdb.ok(&["ls"]).contains(&format!("{key}\t{name}\n")));
    assert_eq!(kvdb.run(&["get", &key, "--json"]).json()["key"], key);
}
