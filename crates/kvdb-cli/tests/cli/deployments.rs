//! Tests slow scenarios in which a command runs under a lock: a late keep-alive, and a Consul session that ends early.

use std::time::Duration;

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup};

use crate::command::Kvdb;

#[test]
#[ignore = "needs: servers; run: soak-timing"]
fn a_keep_alive_that_succeeds_shortly_before_term_saves_the_command() {
    let etcd = Etcd::start(EtcdSetup::default().client_proxy()).unwrap();
    let (kvdb, member) = (Kvdb::new(), etcd.member(0).unwrap());
    let (store, script) = (etcd.uri(), "echo runs; sleep 32");
    let start = |name, grace| {
        let lock = ["--store", &store, "lock", name, "--ttl", "48s", "--grace", grace];
        let mut job = kvdb.start(&[&lock[..], &["--", "sh", "-c", script]].concat());
        assert_eq!(job.line(), "runs");
        job
    };
    // KILL is due at 42 s, so TERM is due at 24 s and at 28 s. The store replies again at 25 s. A supervisor that got its
    // deadlines only every eighth of the TTL would get the new one at 30 s.
    let (too_late, saved) = (start("too-late", "18s"), start("saved", "14s"));
    member.client_proxy().unwrap().stall();
    std::thread::sleep(Duration::from_secs(25));
    member.client_proxy().unwrap().heal().unwrap();
    let (too_late, saved) = (too_late.end(), saved.end());
    assert_ne!(too_late.code, 0, "the keep-alives were not held back: {too_late:?}");
    assert_eq!(saved.code, 0, "{saved:?}");
}

#[test]
#[ignore = "needs: servers; run: soak-timing"]
fn a_command_whose_consul_session_ends_early_gets_its_grace_before_the_next_one_starts() {
    const FIRST: &str = "trap 'sleep 2; touch cleaned; exit' TERM; echo runs; while :; do sleep 0.1; done";
    let consul = Consul::start(ConsulSetup::default()).unwrap();
    for verb in ["lock", "elect"] {
        let (kvdb, store) = (Kvdb::new(), consul.uri());
        let start = |script| kvdb.start(&["--store", &store, verb, "job", "--ttl", "40s", "--", "sh", "-c", script]);
        let mut first = start(FIRST);
        assert_eq!(first.line(), "runs");
        let (_, sessions) = consul.http("GET", "/v1/session/list", b"").unwrap();
        let sessions: serde_json::Value = serde_json::from_slice(&sessions).unwrap();
        let second = start("test -e cleaned");
        let session = sessions[0]["ID"].as_str().unwrap();
        consul.http("PUT", &format!("/v1/session/destroy/{session}"), b"").unwrap();
        let (first, second) = (first.end(), second.end());
        assert!(first.code != 0 && second.code == 0, "{verb}: {first:?} {second:?}");
    }
}
