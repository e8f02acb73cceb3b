//! Tests the names of the JSON fields and of the error kinds that scripts read.

use std::net::TcpListener;

use kvdb_servers::{Etcd, EtcdSetup, ROOT};
use serde_json::{Value, json};

use crate::command::{Kvdb, Ran, binary};

/// Checks that one document on stdout has all these fields. A field is a JSON pointer without its first slash.
#[track_caller]
fn assert_prints(ran: &Ran, fields: &str) {
    let mut documents = ran.out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let has_fields = |document: Value| fields.split(' ').all(|field| document.pointer(&format!("/{field}")).is_some());
    assert!(ran.code == 0 && documents.any(has_fields), "{fields}: {ran:?}");
}

fn run(kvdb: &Kvdb, store: &str, command: &str) -> Ran {
    kvdb.run(&Vec::from_iter(["--store", store, "--json"].into_iter().chain(command.split(' '))))
}

const FILE: &str = "redb:a.redb";

#[test]
fn a_pair_has_exactly_these_fields() {
    let kvdb = Kvdb::new();
    for command in ["put k one", "put k two", "put other 1"] {
        assert_prints(&run(&kvdb, FILE, command), "key");
    }
    let expected = json!({
        "key": "k", "value": "two", "action": "get", "version": 2,
        "created_revision": 2, "modified_revision": 3, "store_revision": 4,
    });
    assert_eq!(run(&kvdb, FILE, "get k").json(), expected);
}

#[test]
fn copies_report_their_extent() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", FILE, "put", "d/k", "one"]);
    assert_prints(&run(&kvdb, FILE, "snapshot dump"), "keys bytes revision path");
    assert_prints(&run(&kvdb, FILE, "export tree.json --dir"), "keys bytes revision path");
    assert_eq!(std::fs::read(kvdb.path("tree.json/d/k")).unwrap(), b"one");

    kvdb.ok(&["--store", FILE, "put", "d/k", "two"]);
    let preview = run(&kvdb, FILE, "import dump --dry-run");
    assert_prints(&preview, "would_create would_overwrite would_delete would_import bytes skipped");
    assert!(preview.out.contains(r#"{"bytes":3,"key":"d/k","would":"overwrite"}"#), "{preview:?}");
}

#[test]
fn stores_and_locks_are_described() {
    let kvdb = Kvdb::new();
    let backends = run(&kvdb, "mem:", "backends");
    assert_prints(&backends, "name aliases api package capabilities limits/key_bytes limits/value_bytes");
    assert_prints(&backends, "limits/batch_ops limits/batch_bytes limits/ttl_min_ms limits/ttl_max_ms");
    let lease = kvdb.ok(&["--store", FILE, "lease", "grant", "1h"]);
    assert_prints(&run(&kvdb, FILE, &format!("lease revoke {}", lease.trim())), "lease revoked");

    let inner = binary();
    let locks = kvdb.run(&["--store", FILE, "elect", "job", "--", inner.to_str().unwrap(), "--json", "locks"]);
    assert_prints(&locks, "name holders/0/id holders/0/token holders/0/age_ms holders/0/value waiters delayed");
    assert_eq!(locks.json()["kind"], "election");
}

#[test]
fn the_demo_and_the_benchmark_report_their_results() {
    let kvdb = Kvdb::new();
    assert_prints(&run(&kvdb, "mem:", "demo"), "promise outcome proof");
    let bench = run(&kvdb, "mem:", "bench put --clients 1 --value-size 2 --keys 3 --ops 4");
    assert_prints(&bench, "kind clients value_size keys ops seconds ops_per_second interrupted");
    assert_prints(&bench, "p50_us p90_us p99_us p999_us max_us");
}

#[test]
fn refusals_have_their_kinds() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", FILE, "put", "d/e/f", "one"]);
    kvdb.ok(&["--store", "redb:b.redb", "put", "theirs", "1"]);
    std::fs::write(kvdb.path("text"), "").unwrap();
    let lease = kvdb.ok(&["--store", FILE, "lease", "grant", "1h"]);
    kvdb.ok(&["--store", FILE, "lease", "revoke", lease.trim()]);
    for (command, code, kind) in [
        ("export - --format env", 1, "BadNames"),
        ("del --tree d", 1, "NotConfirmed"),
        ("mirror redb:a.redb redb:b.redb --once", 1, "NotEmpty"),
        (&format!("lease info {}", lease.trim()), 3, "LeaseNotFound"),
        ("lock job -- ./text", 126, "CannotRun"),
    ] {
        let ran = run(&kvdb, FILE, command);
        assert_eq!((ran.code, &ran.error()["kind"]), (code, &json!(kind)), "{command}: {ran:?}");
    }

    let fence = kvdb.ok(&["--store", FILE, "lock", "job", "--", "printenv", "KVDB_FENCE"]);
    for (command, variable, value, kind) in
        [("put k v --fenced", "KVDB_FENCE", fence.trim(), "LockLost"), ("edit k", "VISUAL", "false", "EditorFailed")]
    {
        let mut kvdb = kvdb.command(&["--store", FILE, "--json"]);
        let output = kvdb.args(command.split(' ')).env(variable, value).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && error.contains(&format!(r#""kind":"{kind}""#)), "{error}");
    }
}

#[test]
#[ignore = "needs: etcd; run: gate"]
fn members_and_users_of_etcd_are_described() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let endpoint = etcd.endpoints().swap_remove(0);
    let store = endpoint.replace("http://", &format!("etcd://{}:{}@", ROOT.0, ROOT.1));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let kvdb = Kvdb::new();
    std::fs::write(kvdb.path("password"), "word").unwrap();
    for (command, fields) in [
        ("status --within 30s", "healthy quorum leader members/0/id members/0/alarms"),
        ("cluster members", "id name peer_urls client_urls started learner leader healthy"),
        ("cluster members", "db_size revision version latency_ms"),
        ("cluster endpoints", "endpoints/0"),
        (&format!("cluster defragment {endpoint}"), "endpoint defragmented"),
        ("users add me --password-file password", "user added"),
        ("users grant me d --read", "user directory granted"),
        ("users list", "user grants/0/directory grants/0/granted"),
        ("users revoke me d", "user directory revoked removed_grants/0/directory removed_grants/0/granted"),
        ("users remove me", "user removed"),
        (&format!("cluster learner new {}", silent.local_addr().unwrap()), "peer_urls/new"),
        ("cluster remove gone host.invalid", "name removed"),
    ] {
        assert_prints(&run(&kvdb, &format!("{store}?timeout=60s"), command), fields);
    }
}
