//! The example service as processes.

use std::io::{Read as _, Write as _};

use kvdb::prelude::*;

use crate::process::{Process, example, until};

fn start(uri: &str) -> Process {
    let process = Process::start(example("service").env("STORE", uri).env("LISTEN", "127.0.0.1:0"));
    process.wait_for("listening on ");
    process
}

fn get(replica: &Process, path: &str) -> String {
    let mut stream = std::net::TcpStream::connect(replica.wait_for("listening on ")).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

/// Waits until all four recipes have written again, and exactly one replica serves a tenant.
fn expect_progress(uri: &str, replicas: &[Process]) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let kv = runtime.block_on(kvdb::connect(uri)).unwrap();
    let now = until("a write", || runtime.block_on(kv.put("marker", "").into_future()).ok()).modified_index;
    for (prefix, count) in [("offsets/", 12), ("sent/", 1), ("scheduled", 1), ("report", 1)] {
        until(prefix, || {
            let pairs = runtime.block_on(kv.list("").into_future()).ok()?;
            pairs.into_iter().filter(|pair| pair.key.starts_with(prefix) && pair.modified_index > now).nth(count - 1)
        });
    }
    let count = |text| replicas.iter().filter(|replica| get(replica, "/tenants/ann").contains(text)).count();
    until("one owner", || (count("hello, ann") == 1 && count(" 421 ") == replicas.len() - 1).then_some(()));
}

fn survives(uri: &str, restart_server: impl Fn()) {
    let mut replicas = Vec::from_iter((0..3).map(|_| start(uri)));
    expect_progress(uri, &replicas);
    for _ in 0..3 {
        replicas.push(start(uri));
        replicas.remove(0).terminate();
    }
    expect_progress(uri, &replicas);
    drop(replicas.remove(0));
    replicas.push(start(uri));
    expect_progress(uri, &replicas);
    restart_server();
    expect_progress(uri, &replicas);
    replicas.into_iter().for_each(Process::terminate);
}

#[test]
#[ignore = "kills processes: ./test soak redis"]
fn on_redis_it_survives_a_deploy_a_kill_and_a_server_restart() {
    let server = kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default()).unwrap();
    survives(&server.uri(), || server.restart().unwrap());
}

#[test]
#[ignore = "kills processes: ./test soak etcd"]
fn on_etcd_it_survives_a_deploy_a_kill_and_a_server_restart() {
    let server = kvdb_servers::Etcd::start(kvdb_servers::EtcdSetup::default()).unwrap();
    survives(&server.uri(), || server.restart().unwrap());
}

#[test]
fn the_manual_shows_the_program() {
    let (_header, program) = include_str!("../../examples/service/main.rs").split_once("mod tests;\n\n").unwrap();
    assert!(include_str!("../../../../docs/service.md").contains(program));
}

#[test]
#[ignore = "needs Redis and promtool: ./test redis"]
fn the_alert_rules_fire_and_the_service_exports_their_metrics() {
    let mut promtool = std::process::Command::new(kvdb_servers::promtool().unwrap());
    let tested = promtool.args(["test", "rules", "examples/service/alerts_test.yml"]).output().unwrap();
    assert!(tested.status.success(), "{tested:?}");

    let server = kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default().without_recovery_delay()).unwrap();
    let replica = start(&server.uri());
    let words = include_str!("../../examples/service/alerts.yml").split(|c: char| !c.is_alphanumeric() && c != '_');
    for metric in words.filter(|word| word.starts_with("kvdb_")) {
        until(metric, || get(&replica, "/metrics").contains(&format!("\n{metric}{{")).then_some(()));
    }
    for line in get(&replica, "/metrics").lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        assert!(include_str!("../../../../docs/monitoring.md").contains(line.split(' ').next().unwrap()), "{line}");
    }
    replica.terminate();
}
