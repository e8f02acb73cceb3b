//! Tests the `compat=portworx` option, and opening a store with a Go program's options map (contract 13.19, 13.20).

use std::time::Duration;

use kvdb::portworx::*;
use kvdb_testsuite::help::{expect_kind, soon};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use tokio::sync::mpsc;

use super::Fixture;

fn compat() -> Options {
    Options::new().set("compat", "portworx")
}

fn keys(pairs: KVPairs) -> Vec<String> {
    pairs.into_iter().map(|pair| pair.key).collect()
}

pub(super) async fn lists(fixture: Fixture) -> Proof {
    let kv = fixture.open(compat()).await?;
    for key in ["vol-1", "vol/_a", "vol/_b/c", "vol/d", "vom"] {
        kv.put(key, "1", 0).await?;
    }
    let expected: &[&str] = match fixture.name {
        "zookeeper-kv" => &["vol/_a", "vol/_b/c", "vol/d"],
        "kv-mem" | "bolt-kv" => &["vol-1", "vol/d"],
        _ => &["vol-1", "vol/_b/c", "vol/d"],
    };
    ensure_eq!(keys(kv.enumerate("vol").await?), expected);
    ensure_eq!(keys(kv.enumerate_kvp_with_select("vol", |_, _| true, |pair, _| pair.clone()).await?), expected);
    let (snapshot, _) = kv.snapshot(&["vol", "vol-"], true).await?;
    ensure_eq!(keys(snapshot.enumerate("vol").await?), expected);
    expect_kind(snapshot.get("vom").await, &ErrNotFound)?;

    let dump = kv.serialize().await?;
    ensure_eq!(keys(kv.deserialize(&dump)?), keys(kv.enumerate("").await?));
    let json: serde_json::Value = serde_json::from_slice(&dump)?;
    ensure!(json[0]["Key"] == "vol-1" && json[0]["Value"] == "MQ==" && json[0]["Action"] == 4, "{json}");

    kv.delete_tree("vol").await?;
    ensure_eq!(keys(kv.enumerate("").await?), ["vol-1", "vom"]);
    kv.close().await?;

    let kv = fixture.open(Options::new()).await?;
    for key in ["disk-1", "disk/_a"] {
        kv.put(key, "1", 0).await?;
    }
    ensure_eq!(keys(kv.enumerate("disk").await?), ["disk/_a"], "without the option");
    ensure_eq!(kv.serialize().await?.first().copied(), Some(b'{'), "without the option");
    Ok(kv.close().await?)
}

pub(super) async fn watches(fixture: Fixture) -> Proof {
    let kv = fixture.open(compat()).await?;
    let (key, watched) = match fixture.name {
        "zookeeper-kv" => ("vol/1", "vol/".to_owned()),
        "kv-mem" | "bolt-kv" => ("volume", "vol".to_owned()),
        _ => ("volume", format!("{}/vol", fixture.domain)),
    };
    let prefix = if fixture.name == "zookeeper-kv" { "vol/" } else { "vol" };
    let collector = new_updates_collector(&kv, prefix, 0).await?;
    let (sender, mut changes) = mpsc::unbounded_channel();
    let callback = move |prefix: &str, (): &(), change: Result<KvPair>| {
        change.map(|pair| drop(sender.send((prefix.to_owned(), pair.key))))
    };
    let watch = kv.watch_tree(prefix, 0, (), callback.clone()).await?;
    kv.put("vom", "1", 0).await?;
    kv.put(key, "1", 0).await?;
    let expected = Some((watched, key.to_owned()));
    ensure_eq!(soon("the change", changes.recv()).await?, expected);
    watch.cancel();

    let mut replay =
        [ReplayCb { prefix: prefix.to_owned(), wait_index: 0.into(), opaque: (), watch_cb: Box::new(callback) }];
    let replayed = async {
        while changes.is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
            collector.replay_updates(&mut replay)?;
        }
        Ok::<_, Error>(changes.recv().await)
    };
    ensure_eq!(soon("the replay", replayed).await??, expected);
    Ok(kv.close().await?)
}

pub(super) async fn layouts(fixture: Fixture) -> Proof {
    expect_kind(
        new(fixture.name, "app", &fixture.machines(), Options::new().set("compat", "go"), None).await,
        &ErrorKind::InvalidConfig,
    )?;
    if fixture.name == "zookeeper-kv" {
        let kv = new(fixture.name, &format!("/{}/", fixture.domain), &fixture.machines(), compat(), None).await?;
        kv.put("a", "1", 0).await?;
        ensure_eq!(fixture.open(Options::new().set("layout", "plain")).await?.get("a").await?.value, "1");
        expect_kind(fixture.open(compat().set("layout", "native")).await?.get("a").await, &ErrNotFound)?;
    }
    let go_key = if fixture.name == "etcdv3-kv" { format!("{}/job", fixture.domain) } else { "job".to_owned() };
    let shares = ["etcdv3-kv", "consul-kv"].contains(&fixture.name);
    for (options, has_key) in [(compat().set("lock_layout", "kvdb"), false), (compat(), shares)] {
        let kv = fixture.open(options).await?;
        let lock = kv.lock("job").await?;
        ensure_eq!(kv.get(&go_key).await.is_ok(), has_key, "the lock key of the Go library");
        kv.unlock(&lock).await?;
        kv.close().await?;
    }
    Ok(())
}

pub(super) async fn options_map(fixture: Fixture) -> Proof {
    let unset = [UsernameKey, PasswordKey, ACLTokenKey, CAFileKey, TrustedCAFileKey, CAAuthAddress, InsecureSkipVerify];
    let set = [(RetryCountKey, "3"), (ClientCertAuthKey, "false"), (TransportScheme, "http"), (LogPathOption, "log")];
    let map: Options = unset.into_iter().map(|name| (name, "")).chain(set).collect();
    let kv = fixture.open(map.clone()).await?;
    kv.put("a", "1", 0).await?;
    kv.close().await?;

    let foreign = match fixture.name {
        "kv-mem" | "bolt-kv" => return Ok(()),
        "consul-kv" => PasswordKey,
        _ => ACLTokenKey,
    };
    let machines = fixture.machines();
    let hosts: Vec<_> = machines.iter().filter_map(|machine| machine.rsplit("://").next()).collect();
    let open = |options| new(fixture.name, "app", &hosts, options, None);
    let error =
        expect_kind(open(map.set(foreign, "secret")).await, &ErrorKind::Unsupported(kvdb::Capabilities::USERS))?;
    ensure!(error == ErrAuthNotSupported && error != ErrNoPassword, "{error}");
    let error = expect_kind(open(Options::new().set(CertFileKey, fixture.path("cert.pem"))).await, &ErrNoCertificate)?;
    ensure!(error == DetailedError::NoCertificate && error != DetailedError::NoPassword, "{error}");
    if foreign == ACLTokenKey {
        let error =
            expect_kind(open(Options::new().set(UsernameKey, "me").set(PasswordKey, "")).await, &ErrNoPassword)?;
        ensure!(error == DetailedError::NoPassword && error != ErrAuthNotSupported, "{error}");
    }
    Ok(())
}
