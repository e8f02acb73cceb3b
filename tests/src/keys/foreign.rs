//! Tests that keys written by other programs' own tools can be read, written, watched and deleted under their listed
//! names, through both the API and the CLI.

use kvdb::key_text;
use kvdb::prelude::*;
use kvdb_servers::{Consul, Etcd};
use kvdb_testsuite::help::next_change;
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use crate::harness::command::command;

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
pub(crate) type Both = (&'static str, &'static str);

const THEIRS: Both = ("1", "MQ==");
const OURS: Both = ("2", "Mg==");

/// A server and the tool that its other users use.
pub(crate) trait Other: Send + Sync + 'static {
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

/// The name of the test [`run`].
pub(crate) const USED: &str = "1.2 keys of other programs can be used by their listed names";

/// Makes a test of a store from a function.
pub(crate) fn test(store: &str, name: &str, run: fn() -> Proof) -> Trial {
    Trial::test(format!("{name} [{store}]"), move || run().map_err(|failure| Failed::from(failure.to_string())))
}

pub(crate) fn run(other: impl Other) -> Proof {
    let uri = other.uri();
    for key in KEYS {
        other.put(key, THEIRS)?;
    }
    by_command(&other, &uri)?;
    crate::runtime().block_on(by_api(&other, &uri))
}

/// Runs the command, and returns its stdout.
pub(crate) fn kvdb(arguments: &[&str]) -> Proof<String> {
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
    let registry = crate::connect(&format!("{uri}//registry")).await?;
    ensure_eq!(registry.list("").names().await?, ["pods/default/web", "services/"]);
    registry.put("pods/default/db", OURS.0).await?;
    other.expect("/registry/pods/default/db", Some(OURS))?;
    registry.delete("pods/default/db").await?;

    let kv = crate::connect(uri).await?;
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
