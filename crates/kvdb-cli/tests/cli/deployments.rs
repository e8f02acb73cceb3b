//! Slow scenarios of commands under a lock.

use std::time::Duration;

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup};

use crate::command::Kvdb;

#[test]
#[ignore = "run by ./test deployments"]
fn a_keep_alive_that_succeeds_shortly_before_term_saves_the_command() {
    let etcd = Etcd::start(EtcdSetup::default().client_proxy()).unwrap();
    let (kvdb, member) = (Kvdb::new(), etcd.member(0).unwrap());
    // TERM is due after five eighths of the TTL, at 30 s. The store replies again in the last eighth before that.
    let mut job =
        kvdb.start(&["--store", &etcd.uri(), "lock", "job", "--ttl", "48s", "--", "sh", "-c", "echo runs; sleep 32"]);
    assert_eq!(job.line(), "runs");
    member.client_proxy().unwrap().stall();
    std::thread::sleep(Duration::from_millis(24_500));
    member.client_proxy().unwrap().heal().unwrap();
    let ran = job.end();
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[test]
#[ignore = "run by ./test deployments"]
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
