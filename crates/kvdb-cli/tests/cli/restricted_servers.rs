//! Tests the CLI on servers that restrict it, for example through limited permissions or an active alarm.

use std::io::{BufRead, BufReader, Write};

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup};

use crate::command::Kvdb;

#[test]
#[ignore = "needs: servers; run: gate"]
fn status_checks_the_quorum_if_the_members_may_not_be_listed() {
    let server = Consul::start(ConsulSetup::default().acl()).unwrap();
    let (port, token) = (server.member(0).unwrap().port(), server.token_for_prefix("app/").unwrap());
    let store = format!("consul://127.0.0.1:{port}/app?acl_token={token}");
    let status: serde_json::Value = Kvdb::new().run(&["--store", &store, "status", "--json", "--within", "30s"]).json();
    assert_eq!(status, serde_json::json!({"healthy": null, "leader": null, "members": [], "quorum": true}));
}

/// etcd refuses the password when the store is opened, and PostgreSQL at the first call.
#[test]
#[ignore = "needs: servers; run: gate"]
fn a_refused_password_with_a_blank_at_one_end_of_its_file_is_explained() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let postgres = Postgres::start(PostgresSetup::default().auth()).unwrap();
    for uri in [etcd.uri(), postgres.uri()] {
        let (kvdb, store) = (Kvdb::new(), format!("{}password_file=word", uri.split_once("password_file=").unwrap().0));
        let refusal = |password: &str| {
            std::fs::write(kvdb.path("word"), password).unwrap();
            let error = kvdb.run(&["--store", &store, "get", "a"]).err;
            assert!(error.contains("not authenticated") && !error.contains("example"), "{error}");
            error
        };
        assert_eq!(refusal("example \r\n").matches("`password_file` ends with a space").count(), 1, "{store}");
        assert!(refusal("\texample").contains("`password_file` begins with white space"), "{store}");
        assert!(!refusal("example\r\n").contains("space"), "{store}");
    }
}

/// A mock replies as Consul does from 1.11 on.
#[test]
#[ignore = "needs: servers; run: gate"]
fn no_command_succeeds_on_a_part_of_the_keys() {
    let mock = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let store = format!("consul://{}/app", mock.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in mock.incoming().flatten() {
            let _ = BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let headers = "X-Consul-Index: 5\r\nX-Consul-Results-Filtered-By-ACLs: true\r\nConnection: close";
            let _ = write!(stream, "HTTP/1.1 200 OK\r\n{headers}\r\n\r\n[]");
        }
    });
    for line in
        ["ls", "ls --keys", "snapshot --allow-empty", "diff STORE mem:", "mv --tree a b", "mirror STORE mem: --once"]
    {
        let line = format!("--store STORE {line}").replace("STORE", &store);
        let ran = Kvdb::new().run(&Vec::from_iter(line.split(' ')));
        assert!(ran.code == 1 && ran.err.contains("may not read all"), "{line}: {ran:?}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn status_shows_the_alarm_of_a_full_etcd_that_has_its_quorum() {
    let etcd = Etcd::start(EtcdSetup::default().extra_args(["--quota-backend-bytes=65536"])).unwrap();
    let (kvdb, store) = (Kvdb::new(), etcd.uri());
    assert_ne!(kvdb.run(&["--store", &store, "put", "k", &"x".repeat(100_000)]).code, 0);
    let ran = kvdb.run(&["--store", &store, "status", "--within", "30s"]);
    assert!(ran.code == 1 && ran.out.contains("NOSPACE") && !ran.out.contains("no quorum"), "{ran:?}");
    let status = kvdb.run(&["--store", &store, "status", "--within", "30s", "--json"]).json();
    assert_eq!((&status["quorum"], &status["members"][0]["alarms"][0]), (&true.into(), &"NOSPACE".into()));
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_command_runs_under_a_ttl_above_consuls_longest_lock_delay() {
    let (consul, kvdb) = (Consul::start(ConsulSetup::default()).unwrap(), Kvdb::new());
    kvdb.ok(&["--store", &consul.uri(), "elect", "job", "--ttl", "1h", "--", "sleep", "0.5"]);
    let ran =
        kvdb.run(&["--store", &consul.uri(), "lock", "job", "--ttl", "1h", "--grace", "5m", "--", "sleep", "0.5"]);
    assert!(ran.code == 0 && ran.err.contains("the grace is 22.5s"), "{ran:?}");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn revoke_says_what_it_removed_and_warns_of_each_grant_that_still_overlaps() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let kvdb = Kvdb::new();
    let users = |arguments: &[&str]| {
        let ran = kvdb.run_with(&[&["--store", &etcd.uri(), "users"], arguments].concat(), b"password");
        assert_eq!(ran.code, 0, "{ran:?}");
        ran
    };
    users(&["add", "app"]);
    users(&["grant", "app", "jobs"]);
    let ran = users(&["revoke", "app"]);
    assert!(ran.out.starts_with("revoked nothing"), "{ran:?}");
    assert!(ran.err.lines().count() == 1 && ran.err.contains("`jobs/`"), "{ran:?}");

    for line in [
        "role add team",
        "role grant-permission team write job --prefix",
        "role grant-permission team read jobs/7",
        "role grant-permission team read a z",
        "role grant-permission team read k --from-key",
        "role grant-permission team read jobs",
        "user grant-role app team",
    ] {
        assert!(etcd.etcdctl(line.split(' ')).unwrap().status.success(), "{line}");
    }
    let ran = users(&["revoke", "app", "jobs"]);
    assert_eq!(ran.out, "revoked from app: the grant to read and write all keys below jobs\n");
    assert!(ran.err.lines().count() == 3 && ran.err.matches("`team`").count() == 3, "{ran:?}");
    let json = users(&["revoke", "app", "0", "--json"]);
    assert!(json.err.is_empty() && json.json()["removed_grants"] == serde_json::json!([]), "{json:?}");
}
