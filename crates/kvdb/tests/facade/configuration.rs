//! Tests opening a store from an app's configuration, and the names and calls that new users try first.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kvdb::StoreConfig;
use kvdb::prelude::*;
use serde_json::{Value, json};

fn config(value: Value) -> StoreConfig {
    serde_json::from_value(value).unwrap()
}

#[tokio::test]
async fn every_form_of_a_configuration_opens_the_same_store() {
    let endpoints: Vec<String> = vec!["typed".to_owned()];
    let map = HashMap::from([("lock_ttl".to_owned(), "30".to_owned())]);
    let kv = kvdb::new("mem", "app", &["typed"], map.clone().into()).await.unwrap();
    kv.put("a", "1").await.unwrap();
    let options = json!({"lock_ttl": 30, "batch": true, "timeout": "3s", "lock_hold": null});
    for config in [
        StoreConfig::new("mem", "app", &endpoints, BTreeMap::from_iter(map.clone())),
        StoreConfig::new("mem", "app", endpoints, map),
        "mem:typed?domain=app&lock_ttl=30".parse().unwrap(),
        config(json!("mem:typed?domain=app&lock_ttl=30")),
        config(json!({"name": "mem", "domain": "app", "endpoints": ["typed"], "options": options})),
        config(json!({"name": "mem", "domain": "app", "endpoints": " typed,", "options": options})),
        config(json!({"uri": "mem:typed", "domain": "app", "options": options})),
    ] {
        let kv = config.open().await.unwrap();
        assert_eq!((kv.count("").await.unwrap(), kv.lock_ttl().as_secs()), (1, 30), "{config:?}");
    }
}

#[tokio::test]
async fn a_wrong_configuration_is_refused_with_the_field() {
    for (wrong, advice) in [
        (json!({}), "set `uri`"),
        (json!({"uri": "mem:", "name": "mem"}), "not both"),
        (json!({"uri": "mem:?domain=a", "domain": "b"}), "different domains"),
        (json!({"name": "mem", "options": {"batch": "maybe"}}), "`batch`"),
    ] {
        let error = config(wrong).open().await.unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidConfig && error.to_string().contains(advice), "{error}");
    }
    for (wrong, advice) in [(json!({"domian": "a"}), "`domian`"), (json!({"options": {"a": []}}), "a text, a number")] {
        let error = serde_json::from_value::<StoreConfig>(wrong).unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[test]
fn a_printed_configuration_shows_no_secret() {
    for secret in [
        json!("mem://me:hunter2@host/app"),
        json!({"uri": "mem:?password=hunter2"}),
        json!({"uri": "nosuch://me:hunter2@host"}),
        json!({"endpoints": ["http://me:hunter2@host", "host?password=hunter2"]}),
        json!({"options": {"Password": "hunter2", "acl_token": "hunter2"}}),
    ] {
        let shown = format!("{:?}", config(secret));
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}

#[tokio::test]
async fn the_first_spellings_work() {
    let kv: Arc<dyn Kvdb> = Arc::new(kvdb::connect("mem:").await.unwrap());
    let pair: kvdb::KVPair = kv.put("a", "1").await.unwrap();
    kv.compare_and_delete(&pair, KvFlags::MODIFIED_INDEX).await.unwrap();
    assert!(kv.delete("a").await.unwrap_err().kind() == ErrorKind::NotFound);
    assert!(Handle::of(&kv.snapshot(&[]).await.unwrap()).is_none());
    let handle = Handle::of(&*kv).unwrap();
    assert_eq!(handle.info(), kv.info());
    #[cfg(feature = "log")]
    {
        handle.add_wrapper("logging", &Options::new()).unwrap();
        assert_eq!(kv.info().wrappers, ["log"]);
        handle.remove_wrapper("logging").unwrap();
        assert!(kv.info().wrappers.is_empty());
    }
}

#[cfg(feature = "blocking")]
#[test]
fn a_dropped_blocking_store_has_released_its_locks_and_keeps_its_leases() {
    let (config, minute) = (config(json!("mem:dropped")), std::time::Duration::from_secs(60));
    let other = kvdb::blocking::open(&config).unwrap();
    for _ in 0..20 {
        let kv = kvdb::blocking::open(&config).unwrap();
        kv.wait(|kv| async move { kv.put("leased", "").lease(&*kv.lease(minute).await?).await }).unwrap();
        let forgotten = kv.wait(|kv| async move { kv.try_lock("a").await }).unwrap();
        let last_owner = kv.lock("b", std::time::Duration::ZERO).unwrap();
        drop((kv, last_owner, forgotten));
        assert_eq!(other.wait(|kv| async move { kvdb::recipes::LockInspector::new(&kv).list().await }).unwrap(), []);
        assert!(other.get("leased").unwrap().is_some());
    }
}

#[tokio::test]
async fn the_name_of_etcd_v2_is_refused_with_the_reason() {
    let error = kvdb::portworx::new("etcd-kv", "", &["127.0.0.1:1"], Options::new(), None).await.unwrap_err();
    assert!(error.to_string().contains("April 2024") && error.to_string().contains("`etcdv3-kv`"), "{error}");
}

#[test]
fn the_name_of_each_package_is_a_known_store() {
    use kvdb::portworx::stores::{bolt, consul, mem, v3, zookeeper};
    let features = [bolt::Name, consul::Name, mem::Name, v3::Name, zookeeper::Name].map(kvdb::feature_of);
    assert_eq!(features, ["redb", "consul", "memory", "etcd", "zookeeper"].map(Some));
}

#[cfg(feature = "redb")]
#[tokio::test]
async fn a_bolt_file_is_named_and_left_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let (path, mut content) = (directory.path().join("px.db"), vec![0; 16_384]);
    // The start of a meta page: its flag, the magic number, version 2 and the size of a page.
    content[8] = 4;
    content[16..28].copy_from_slice(&[0xed, 0xda, 0x0c, 0xed, 2, 0, 0, 0, 0, 0x10, 0, 0]);
    std::fs::write(&path, &content).unwrap();
    for shared in [false, true] {
        let options = Options::new().set("shared", shared);
        let error = kvdb::new("bolt-kv", "", &[path.to_str().unwrap()], options).await.unwrap_err().to_string();
        assert!(error.contains("Bolt file") && error.contains("`kvdb import`"), "{error}");
    }
    assert_eq!(std::fs::read(&path).unwrap(), content);
}

#[tokio::test]
async fn a_uri_as_the_endpoint_of_an_embedded_store_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.redb");
    for (store, scheme) in [("redb", "redb"), ("bolt-kv", "file"), ("mem", "mem")] {
        let endpoint = format!("{scheme}:{}", path.display());
        let error = kvdb::new(store, "", &[&endpoint], Options::new()).await.unwrap_err();
        assert!(error == ErrorKind::InvalidConfig && error.message().contains("is a URI"), "{error}");
    }
    let odd_name = directory.path().join("redb:app.redb");
    kvdb::new("redb", "", &[odd_name.to_str().unwrap()], Options::new()).await.unwrap();
}
