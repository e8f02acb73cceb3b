//! Keys that other programs wrote with their own tools. Each can be read, written, watched and deleted, in the API and
//! by the command, under its listed name.

use kvdb::key_text;
use kvdb::prelude::*;
use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, ZooKeeper, ZooKeeperSetup};
use kvdb_testsuite::help::next_change;
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use crate::command::command;

/// Names that other programs use: Kubernetes begins with a slash, and Consul's web page creates directories with a
/// slash at the end.
const KEYS: &[&str] = &[
    "/registry/pods/default/web",
    "/registry/services/",
    "/svc/web",
    "svc/web",
    "svc//web",
    "svc/",
    "a b?c#d%2Fe&f=g",
    "line\nbreak",
    "../up",
    "./here/.",
    r"back\slash \x41",
    "ü/日本",
];

/// A value, and the same in base64, as Consul has it in JSON.
type Both = (&'static str, &'static str);

const THEIRS: Both = ("1", "MQ==");
const OURS: Both = ("2", "Mg==");

/// A server and the tool that its other users use.
trait Other: Send + Sync + 'static {
    /// The URI without a domain, and without a slash at its end.
    fn uri(&self) -> String;
    fn put(&self, key: &str, value: Both) -> Proof;
    /// The value is `None` for an absent key.
    fn expect(&self, key: &str, value: Option<Both>) -> Proof;
}

impl Other for Etcd {
    fn uri(&self) -> String {
        self.cluster.uri().trim_end_matches('/').to_owned()
    }

    fn put(&self, key: &str, value: Both) -> Proof {
        let done = self.etcdctl(["put", "--", key, value.0])?;
        ensure!(done.status.success(), "etcdctl put {key:?}: {done:?}");
        Ok(())
    }

    fn expect(&self, key: &str, value: Option<Both>) -> Proof {
        let done = self.etcdctl(["get", "--print-value-only", "--", key])?;
        ensure!(done.status.success(), "etcdctl get {key:?}: {done:?}");
        let wanted = value.map_or(String::new(), |value| format!("{}\n", value.0));
        ensure_eq!(String::from_utf8_lossy(&done.stdout), wanted, "etcdctl get {key:?}");
        Ok(())
    }
}

impl Other for Consul {
    fn uri(&self) -> String {
        self.cluster.uri().trim_end_matches('/').to_owned()
    }

    fn put(&self, key: &str, value: Both) -> Proof {
        // Keys that can be in a path are read by a plain call, as most programs do.
        let plain = !key.starts_with('/') && key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'/');
        let (path, body) = if plain && !key.contains("//") {
            (format!("/v1/kv/{key}"), value.0.to_owned())
        } else {
            ("/v1/txn".to_owned(), json!([{ "KV": { "Verb": "set", "Key": key, "Value": value.1 } }]).to_string())
        };
        let (status, reply) = self.http("PUT", &path, body.as_bytes())?;
        ensure_eq!(status, 200, "{key:?}: {}", String::from_utf8_lossy(&reply));
        Ok(())
    }

    fn expect(&self, key: &str, value: Option<Both>) -> Proof {
        let body = json!([{ "KV": { "Verb": "get", "Key": key } }]).to_string();
        let (_, reply) = self.http("PUT", "/v1/txn", body.as_bytes())?;
        let reply: Value = serde_json::from_slice(&reply)?;
        ensure_eq!(reply["Results"][0]["KV"]["Value"].as_str(), value.map(|value| value.1), "{key:?}: {reply}");
        Ok(())
    }
}

/// Returns the tests of the stores that are tested.
#[must_use]
pub fn tests(stores: &[&'static str]) -> Vec<Trial> {
    const USED: &str = "1.2 keys of other programs can be used by their listed names";
    let of = |store: &'static str, name: &str, run: fn() -> Proof| {
        let run = move || run().map_err(|failure| Failed::from(failure.to_string()));
        Trial::test(format!("{name} [{store}]"), run).with_ignored_flag(!stores.contains(&store))
    };
    let (etcd, consul) = (kvdb_etcd::FACTORY.name, kvdb_consul::FACTORY.name);
    vec![
        of(etcd, USED, || run(Etcd::start(EtcdSetup::default())?)),
        of(consul, USED, || run(Consul::start(ConsulSetup::default())?)),
        of(kvdb_zookeeper::FACTORY.name, "command: data of other programs is found by layout=plain", znodes),
        of(consul, "command: a put leaves the session of another program on its key", held),
        of(consul, "command: a server that is not Consul is not an empty store", not_consul),
    ]
}

/// A leader's key: writing its value must not detach it from the leader's session.
fn held() -> Proof {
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

/// In the layout `native` the znodes of other programs are not keys, and the command names the option that shows them.
fn znodes() -> Proof {
    const NAMED: &str = "?layout=plain";
    let zookeeper = ZooKeeper::start(ZooKeeperSetup::default())?;
    zookeeper.cli(&["create /app", "create /app/leader them"])?;
    let uri = format!("{}/app", zookeeper.uri().trim_end_matches('/'));
    let run = |uri: &str, arguments: &[&str]| -> Proof<(bool, String, String)> {
        let output = command(&[&["--store", uri], arguments].concat())?.output()?;
        Ok((output.status.success(), String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
    };
    for (arguments, succeeds) in [(&["get", "leader"][..], false), (&["ls"], true), (&["del", "leader"], false)] {
        let (success, out, delivered) = run(&uri, arguments)?;
        ensure!(
            success == succeeds && out.is_empty() && delivered.contains(NAMED),
            "{arguments:?}: {out:?} {delivered:?}"
        );
    }
    let plain = format!("{uri}{NAMED}");
    ensure_eq!(kvdb(&["--store", &plain, "ls"])?, "leader\tthem\n");
    // A key of kvdb beside those of another program.
    let (_, out, delivered) = run(&uri, &["put", "leader", "us"])?;
    ensure!(out.starts_with("created leader") && delivered.contains(NAMED), "{out:?} {delivered:?}");
    ensure_eq!(kvdb(&["--store", &plain, "get", "leader"])?, "them");
    kvdb(&["--store", &plain, "put", "leader", "us", "--if-value", "them"])?;
    ensure!(zookeeper.cli(&["get /app/leader"])?.contains("us"), "zkCli sees another value");
    Ok(())
}

fn not_consul() -> Proof {
    let etcd = Etcd::start(EtcdSetup::default())?;
    let uri = Other::uri(&etcd).replace("etcd://", "consul://") + "?timeout=2s";
    for arguments in [&["ls"][..], &["ls", "--keys"], &["get", "k"], &["snapshot"]] {
        let output = command(&[&["--store", &uri], arguments].concat())?.output()?;
        let delivered = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && delivered.contains("not Consul"), "{arguments:?}: {output:?}");
    }
    Ok(())
}

fn run(other: impl Other) -> Proof {
    let uri = other.uri();
    for key in KEYS {
        other.put(key, THEIRS)?;
    }
    by_command(&other, &uri)?;
    crate::runtime().block_on(by_api(&other, &uri))
}

/// Runs the command, and returns its stdout.
fn kvdb(arguments: &[&str]) -> Proof<String> {
    let output = command(arguments)?.output()?;
    ensure!(output.status.success(), "kvdb {arguments:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn by_command(other: &impl Other, uri: &str) -> Proof {
    let names = kvdb(&["--store", uri, "ls", "--keys"])?;
    let mut keys = KEYS.to_vec();
    keys.sort_unstable();
    ensure_eq!(names.lines().map(key_text::unescape).collect::<Vec<_>>(), keys);
    for (name, key) in names.lines().zip(&keys) {
        ensure_eq!(kvdb(&["--store", uri, "get", name])?, THEIRS.0, "get {name}");
        kvdb(&["--store", uri, "put", name, OURS.0, "--update"])?;
        other.expect(key, Some(OURS))?;
    }
    // Deletes one key and nothing else.
    kvdb(&["--store", uri, "del", "/svc/web"])?;
    other.expect("/svc/web", None)?;
    for key in ["svc/web", "svc//web"] {
        other.expect(key, Some(OURS))?;
    }
    other.put("/svc/web", OURS)?;
    // The domain begins with a slash if the keys do.
    let pods = kvdb(&["--store", &format!("{uri}//registry"), "ls", "pods"])?;
    ensure_eq!(pods, format!("pods/default/web\t{}\n", OURS.0));
    Ok(())
}

async fn by_api(other: &impl Other, uri: &str) -> Proof {
    let registry = kvdb::connect(&format!("{uri}//registry")).await?;
    ensure_eq!(registry.list("").names().await?, ["pods/default/web", "services/"]);
    registry.put("pods/default/db", OURS.0).await?;
    other.expect("/registry/pods/default/db", Some(OURS))?;
    registry.delete("pods/default/db").await?;

    let kv = kvdb::connect(uri).await?;
    let mut watch = kv.watch_tree("").await?;
    for name in kv.list("").names().await? {
        ensure!(kv.get(&name).await?.is_some(), "{name:?} is listed and absent");
        other.put(&name, THEIRS)?;
        ensure_eq!(next_change(&mut watch).await?.pair().map(|pair| pair.key.clone()), Some(name.clone()));
        ensure_eq!(kv.delete(&name).await?.value, THEIRS.0, "{name:?}");
        ensure_eq!(next_change(&mut watch).await?.pair().map(|pair| pair.key.clone()), Some(name.clone()));
        other.expect(&name, None)?;
    }
    ensure_eq!(kv.count("").await?, 0);
    registry.close().await?;
    Ok(kv.close().await?)
}
