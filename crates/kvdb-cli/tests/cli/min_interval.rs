//! Tests `kvdb lock --min-interval`.

use std::time::{Duration, SystemTime};

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, Proxy, Redis, RedisSetup};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::command::{Kvdb, Ran, Running, binary, until};

const FILE: &str = "redb:kvdb.redb";
const KEY: &str = "last-run/job";
const MINUTE: Duration = Duration::from_secs(60);
/// A job that runs until `let_go` is called.
const PAUSED: &str = "echo up; until [ -e go ]; do sleep 0.05; done";

/// Starts `script` under the lock `job`, with an interval of an hour.
fn start(kvdb: &Kvdb, store: &str, options: &[&str], script: &str) -> Running {
    let lock = ["--store", store, "lock", "job", "--min-interval", "1h"];
    kvdb.start(&[&lock, options, &["--", "sh", "-c", script]].concat())
}

fn start_paused(kvdb: &Kvdb, store: &str, options: &[&str], script: &str) -> Running {
    let mut running = start(kvdb, store, options, script);
    assert_eq!(running.line(), "up");
    running
}

fn let_go(kvdb: &Kvdb) {
    std::fs::write(kvdb.path("go"), "").unwrap();
}

fn run(kvdb: &Kvdb, store: &str, options: &[&str]) -> Ran {
    start(kvdb, store, options, "echo ran").end()
}

fn has_run(ran: &Ran) -> bool {
    ran.code == 0 && ran.out == "ran\n"
}

fn is_skipped(ran: &Ran) -> bool {
    ran.code == 0 && ran.out.is_empty() && ran.err.contains("skipped")
}

fn record(kvdb: &Kvdb, store: &str) -> Option<Value> {
    serde_json::from_str(&kvdb.run(&["--store", store, "get", KEY]).out).ok()
}

fn start_waiter(kvdb: &Kvdb) -> Running {
    let waiter = start(kvdb, FILE, &["--id", "waiting-host"], "echo ran");
    until("it waits", || kvdb.ok(&["--store", FILE, "--json", "locks"]).contains("waiting-host").then_some(()));
    waiter
}

#[test]
fn of_two_hosts_that_start_half_a_second_apart_one_runs_a_short_job() {
    let kvdb = Kvdb::new();
    let first = start(&kvdb, FILE, &[], "echo ran");
    std::thread::sleep(Duration::from_millis(500));
    let both = [run(&kvdb, FILE, &[]), first.end()];
    assert!(both.iter().any(has_run) && both.iter().any(is_skipped), "{both:?}");
}

#[test]
fn a_waiter_skips_after_a_success_and_the_record_has_the_start() {
    let kvdb = Kvdb::new();
    let before = SystemTime::now() - Duration::from_millis(1);
    let first = start_paused(&kvdb, FILE, &["--id", "web1"], PAUSED);
    let running = SystemTime::now();
    let waiter = start_waiter(&kvdb);
    assert_eq!(run(&kvdb, FILE, &["--wait", "0s"]).code, 5);
    let_go(&kvdb);
    assert_eq!(first.end().code, 0);
    let ran = waiter.end();
    assert!(is_skipped(&ran) && ran.err.contains("web1") && ran.err.contains(KEY), "{ran:?}");
    let record = record(&kvdb, FILE).unwrap();
    let started = humantime::parse_rfc3339(record["started"].as_str().unwrap()).unwrap();
    assert!((before..=running).contains(&started) && record["holder"] == "web1", "{record}");
}

#[test]
fn a_waiter_takes_over_from_a_run_that_fails_or_is_killed() {
    for (end, code) in [("exit 7", 7), ("kill -9 $$", 137)] {
        let kvdb = Kvdb::new();
        let first = start_paused(&kvdb, FILE, &[], &format!("{PAUSED}; {end}"));
        let waiter = start_waiter(&kvdb);
        let_go(&kvdb);
        assert_eq!(first.end().code, code);
        let ran = waiter.end();
        assert!(has_run(&ran), "{ran:?}");
    }
}

#[test]
fn a_run_that_lost_its_lock_or_was_stopped_in_wait_all_is_not_recorded() {
    let kvdb = Kvdb::new();
    let breaks = format!("'{}' locks break job --yes", binary().display());
    let ran = start(&kvdb, FILE, &[], &breaks).end();
    assert!(ran.code == 1 && ran.err.contains("lock lost"), "{ran:?}");
    let orphan = "(while kill -0 $$ 2>/dev/null; do sleep 0.05; done; echo up; exec sleep 600) &";
    let stopped = start_paused(&kvdb, FILE, &["--wait-all"], orphan);
    stopped.signal(Signal::TERM);
    assert_ne!(stopped.end().code, 0);
    assert_eq!(record(&kvdb, FILE), None);
}

#[test]
fn a_start_within_one_interval_skips_and_a_wrong_record_warns() {
    let kvdb = Kvdb::new();
    let at = |time| json!({ "started": humantime::format_rfc3339(time).to_string(), "holder": "web1" }).to_string();
    let now = SystemTime::now();
    let after = |value: &str| {
        kvdb.ok(&["--store", FILE, "put", KEY, value]);
        run(&kvdb, FILE, &[])
    };
    for value in [at(now - 45 * MINUTE), at(now + 59 * MINUTE)] {
        let ran = after(&value);
        assert!(is_skipped(&ran), "{value}: {ran:?}");
    }
    let ran = after(&at(now - 61 * MINUTE));
    assert!(has_run(&ran) && ran.err.is_empty(), "{ran:?}");
    for value in [&at(now + 75 * MINUTE), "today", "[]", r#"{"started":"soon"}"#] {
        let ran = after(value);
        assert!(has_run(&ran) && ran.err.matches("warning").count() == 1 && ran.err.contains(KEY), "{value}: {ran:?}");
    }
    assert!(is_skipped(&run(&kvdb, FILE, &[])));
    kvdb.ok(&["--store", FILE, "del", KEY]);
    assert!(has_run(&run(&kvdb, FILE, &[])));
}

#[test]
fn a_skip_does_not_need_the_lock_and_is_json_on_stderr() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", FILE, "put", KEY, "damaged"]);
    assert!(run(&kvdb, FILE, &["--id", "web1", "--json"]).error()["warning"].is_string());
    // A run without the option ignores the record.
    let mut holder = kvdb.start(&["--store", FILE, "lock", "job", "--", "sh", "-c", PAUSED]);
    assert_eq!(holder.line(), "up");
    let ran = run(&kvdb, FILE, &["--wait", "0s", "--json"]);
    assert!(is_skipped(&ran), "{ran:?}");
    let_go(&kvdb);
    assert_eq!(holder.end().code, 0);
    assert_eq!(ran.error(), json!({ "skipped": true, "key": KEY, "last_run": record(&kvdb, FILE) }));
}

/// This record is stored data, so never edit it.
#[test]
fn the_record_that_0_1_2_stored_is_read() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", FILE, "put", KEY, r#"{"holder":"web1","started":"2026-01-02T03:04:05.678Z"}"#]);
    let ran = kvdb.run(&["--store", FILE, "--json", "lock", "job", "--min-interval", "100years", "--", "false"]);
    assert!(is_skipped(&ran), "{ran:?}");
    assert_eq!(ran.error()["last_run"], json!({ "holder": "web1", "started": "2026-01-02T03:04:05.678Z" }));
}

#[test]
fn with_trim_slashes_all_spellings_of_a_name_share_the_record() {
    let kvdb = Kvdb::new();
    let store = "redb:kvdb.redb?trim_slashes=true";
    kvdb.ok(&["--store", store, "lock", "/job/", "--min-interval", "1h", "--", "true"]);
    assert!(is_skipped(&run(&kvdb, store, &[])));
}

#[test]
fn it_is_refused_with_holders() {
    let ran = run(&Kvdb::new(), FILE, &["--holders", "2"]);
    assert!(ran.code == 2 && ran.err.contains("cannot be used with") && ran.out.is_empty(), "{ran:?}");
}

#[test]
fn a_record_that_cannot_be_written_is_an_error_after_the_run() {
    let kvdb = Kvdb::new();
    // The lock's own value fits with this id, and the longer record does not.
    let ran = run(&kvdb, "redb:kvdb.redb?max_value_bytes=1024", &["--id", &"x".repeat(980)]);
    assert!(ran.code == 1 && ran.out == "ran\n" && ran.err.contains("the command succeeded"), "{ran:?}");
    assert!(has_run(&run(&kvdb, FILE, &["--wait", "0s"])));
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_record_that_cannot_be_read_keeps_the_command_from_running() {
    let server = Consul::start(ConsulSetup::default().acl()).unwrap();
    let token = server.token_for_prefix("app/_kvdb/").unwrap();
    let store = format!("consul://127.0.0.1:{}/app?acl_token={token}", server.member(0).unwrap().port());
    let ran = run(&Kvdb::new(), &store, &[]);
    assert!(ran.code == 1 && ran.out.is_empty() && ran.err.contains("the command was not run"), "{ran:?}");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn every_lock_layout_records_a_run() {
    let server = Etcd::start(EtcdSetup::default()).unwrap();
    let kvdb = Kvdb::new();
    for layout in ["kvdb", "etcd", "portworx"] {
        let store = format!("etcd://127.0.0.1:{}/{layout}?lock_layout={layout}", server.member(0).unwrap().port());
        let both = [run(&kvdb, &store, &[]), run(&kvdb, &store, &[])];
        assert!(has_run(&both[0]) && is_skipped(&both[1]), "{layout}: {both:?}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_lost_reply_to_the_write_of_the_record_is_no_error() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let port = server.member(0).unwrap().port();
    let proxy = Proxy::start(port).unwrap();
    let store = |port| format!("redis://127.0.0.1:{port}?recovery_delay=0s");
    let kvdb = Kvdb::new();
    // With this TTL, no keep-alive meets the fault before the write does.
    let running = start_paused(&kvdb, &store(proxy.port()), &["--ttl", "10m", "--timeout", "1m"], PAUSED);
    proxy.drop_replies(MINUTE);
    let_go(&kvdb);
    until("the record is written", || record(&kvdb, &store(port)));
    proxy.reset();
    proxy.heal().unwrap();
    let ran = running.end();
    assert_eq!(ran.code, 0, "{ran:?}");
}
