//! Tests the CLI on a Consul key that another program holds, and against a server that is not Consul.

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use serde_json::{Value, json};

use crate::harness::command::command;
use crate::keys::foreign::{Other, kvdb};

/// A leader's key: writing its value must not detach it from the leader's session.
pub(super) fn held() -> Proof {
    let consul = Consul::start(ConsulSetup::default())?;
    let ask = |method: &'static str, path: &str, body: &str| -> Proof<Value> {
        let (status, reply) = consul.http(method, path, body.as_bytes())?;
        ensure_eq!(status, 200, "{path}: {}", String::from_utf8_lossy(&reply));
        Ok(serde_json::from_slice(&reply)?)
    };
    let session = ask("PUT", "/v1/session/create", r#"{"Name":"leader","TTL":"30s"}"#)?["ID"].clone();
    let acquire = format!("/v1/kv/leader?acquire={}", session.as_str().unwrap_or_default());
    ensure_eq!(ask("PUT", &acquire, "1")?, json!(true));
    let uri = Other::uri(&consul);
    for put in [&["put", "leader", "2"][..], &["put", "leader", "3", "--if-value", "2"]] {
        kvdb(&[&["--store", &uri], put].concat())?;
        ensure_eq!(ask("GET", "/v1/kv/leader", "")?[0]["Session"], session, "after {put:?}");
    }
    ensure_eq!(kvdb(&["--store", &uri, "get", "leader"])?, "3");
    Ok(())
}

pub(super) fn not_consul() -> Proof {
    let etcd = Etcd::start(EtcdSetup::default())?;
    let uri = Other::uri(&etcd).replace("etcd://", "consul://") + "?timeout=2s";
    for arguments in [&["ls"][..], &["ls", "--keys"], &["get", "k"], &["snapshot"]] {
        let output = command(&[&["--store", &uri], arguments].concat())?.output()?;
        let delivered = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && delivered.contains("not Consul"), "{arguments:?}: {output:?}");
    }
    Ok(())
}
