//! Tests the options for gateways, for Consul Enterprise's namespaces and partitions, and for agents with custom size
//! limits.

use std::sync::Arc;

use super::gateway::{Front, Gateway};
use super::*;
use kvdb_core::{AdminRequest, Capabilities, Options, Retry};

async fn connect(endpoints: Vec<String>, options: &[(&str, &str)]) -> kvdb_core::Result<Arc<dyn Backend>> {
    kvdb_consul::FACTORY.open(&endpoints, &options.iter().copied().collect::<Options>()).await
}

/// Sends each kind of request for keys and sessions.
async fn use_everything(store: &dyn Backend) {
    let prefix = prefix();
    // No URL can contain the second key.
    let keys = [Key::from(format!("{prefix}a")), Key::from(format!("{prefix}b//c"))];
    let range = KeyRange::prefix(prefix.as_bytes());
    let mut feed = watch(store, range.clone(), None).await;
    let (lease, _) = store.grant(SOON).await.unwrap();
    written(store, vec![], put_held(&keys[0], "1", &lease)).await;
    assert_eq!(next_batch(&mut feed).await.1, [format!("+{}=1", keys[0])]);
    let entry = written(store, vec![], put(&keys[1], "2")).await;
    assert_eq!(get(store, &keys[1]).await, Some(entry));
    assert_eq!(store.get_together(&keys).await.unwrap().unwrap().len(), 2);
    assert_eq!(commit(store, keys.iter().cloned().map(Guard::Absent).collect(), vec![]).await, Outcome::Conflict);
    assert!(!store.extras().lock_delay.unwrap().is_delayed(&keys[0]).await.unwrap());
    store.keep_alive(&lease).await.unwrap();
    store.revoke(&lease).await.unwrap();
    assert_eq!(kind(store.keep_alive(&lease)).await, ErrorKind::LeaseNotFound);
    assert_eq!(names(store, &range).await, [keys[1].to_string()]);
    store.admin(&AdminRequest::ListMembers { within: None }).await.unwrap();
}

/// `me:a:b` and `me:new` in base64.
const LOGINS: [&str; 2] = ["Basic bWU6YTpi", "Basic bWU6bmV3"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn every_request_has_the_prefix_and_the_user_of_a_gateway() {
    let gateway = Gateway::start();
    let front = Front { prefix: "/my%20dc/consul", authorization: Some(LOGINS[0]), ..Front::default() };
    gateway.set_front(front);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "a:b\n").unwrap();
    let options =
        [("path_prefix", "my dc/consul/"), ("username", "me"), ("password_file", file.path().to_str().unwrap())];
    let store = connect(gateway.endpoints(), &options).await.unwrap();
    use_everything(&*store).await;
    assert_eq!(gateway.replies(), 0);

    std::fs::write(file.path(), "new\n").unwrap();
    gateway.set_front(Front { authorization: Some(LOGINS[1]), ..front });
    written(&*store, vec![], put(&prefix().into(), "1")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_gateway_that_asks_for_a_user_is_an_outage_only_if_none_was_needed_before() {
    let gateway = Gateway::start();
    let (earlier, key) = (connect(gateway.endpoints(), &[]).await.unwrap(), Key::from(prefix()));
    gateway.set_front(Front { authorization: Some(LOGINS[0]), ..Front::default() });
    for options in [&[][..], &[("username", "me"), ("password", "hunter2")]] {
        let store = connect(gateway.endpoints(), options).await.unwrap();
        let error = store.commit(&Batch { guards: vec![], ops: vec![put(&key, "1")] }).await.unwrap_err();
        assert_eq!((error.kind(), error.retry()), (&ErrorKind::Unauthenticated, Retry::Never));
        assert!(error.to_string().contains("`password`") && !format!("{error:?} {store:?}").contains("hunter2"));
    }
    assert_eq!(kind(earlier.get(&key, &Read::default())).await, ErrorKind::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn every_request_for_keys_and_sessions_has_the_namespace_and_the_partition() {
    const SCOPE: &str = "partition=eu&ns=team";
    let gateway = Gateway::start();
    gateway.set_front(Front { dropped: SCOPE, blanked: r#","Partition":"eu""#, ..Front::default() });
    gateway.reply(|path| match path {
        "/v1/partition/eu" => Some((403, "Permission denied")),
        "/v1/namespace/team?partition=eu" => Some((200, r#"{"Name": "team"}"#)),
        _ => None,
    });
    let store = connect(gateway.endpoints(), &[("namespace", "team"), ("partition", "eu")]).await.unwrap();
    use_everything(&*store).await;
    assert_eq!(gateway.replies(), 2);
    for (path, body) in gateway.requests() {
        let is_scoped = ["kv", "txn", "session"].contains(&path.split(['/', '?']).nth(2).unwrap());
        assert_eq!(path.contains(SCOPE), is_scoped, "{path}");
        if path.starts_with("/v1/txn") {
            for op in serde_json::from_slice::<Vec<serde_json::Value>>(&body).unwrap() {
                assert!(op["KV"]["Namespace"] == "team" && op["KV"]["Partition"] == "eu", "{op}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn an_agent_without_namespaces_or_partitions_gets_no_write_for_one() {
    let key = Key::from(format!("{}k", prefix()));
    for option in ["namespace", "partition"] {
        let store = connect(server().endpoints(), &[(option, "team")]).await.unwrap();
        let error = store.commit(&Batch { guards: vec![], ops: vec![put(&key, "1")] }).await.unwrap_err();
        assert!(*error.kind() == ErrorKind::InvalidConfig && error.to_string().contains("Enterprise"), "{error}");
        assert_eq!(kind(store.get(&key, &Read::default())).await, ErrorKind::InvalidConfig);
    }
    assert_eq!(get(&open().await, &key).await, None);
    // The agent itself would not have refused it.
    let txn = serde_json::json!([{"KV": {"Verb": "set", "Key": key.to_string(), "Namespace": "team"}}]);
    assert_eq!(server().http("PUT", "/v1/txn?ns=team", txn.to_string().as_bytes()).unwrap().0, 200);
    assert!(get(&open().await, &key).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn the_limits_follow_the_options_and_a_raised_agent_takes_them() {
    let limits = serde_json::json!({"limits": {"kv_max_value_size": 1 << 20}});
    let own = Consul::start(ConsulSetup::default().config(limits)).unwrap();
    let store = connect(own.endpoints(), &[("max_value_bytes", "1048576")]).await.unwrap();
    assert_eq!(store.limits().value_bytes, 744 << 10);
    let (key, value) = (Key::from("k"), "v".repeat(744 << 10));
    let entry = written(&*store, vec![], put(&key, &value)).await;
    assert!(get(&*store, &key).await == Some(entry));
    let too_large = Batch { guards: vec![], ops: vec![put(&key, &"v".repeat(1 << 20))] };
    assert_eq!(kind(store.commit(&too_large)).await, ErrorKind::TooLarge { limit: 744 << 10 });

    // These options promise more than the agent takes.
    let options = [("max_request_bytes", "4000000"), ("max_value_bytes", "2000000"), ("max_txn_ops", "128")];
    let store = connect(own.endpoints(), &options).await.unwrap();
    let limits = store.limits();
    assert_eq!((limits.value_bytes, limits.batch_bytes, limits.batch_ops), (2_000_000, 2_952_896, 63));
    let ops = (0..63).map(|at| delete(&format!("k{at}").into())).collect();
    let error = store.commit(&Batch { guards: vec![], ops }).await.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (&ErrorKind::TooLarge { limit: 64 }, Retry::Never));
    assert!(error.to_string().contains("`max_txn_ops`"), "{error}");
}

#[tokio::test]
async fn wrong_options_are_refused_by_name() {
    let endpoints = || vec!["127.0.0.1:1".to_owned()];
    for (options, text) in [
        (&[("path_prefix", "http://gateway/consul")][..], "`path_prefix` is only"),
        (&[("path_prefix", "a/../b")], "`path_prefix` is only"),
        (&[("namespace", "*")], "`namespace` is one name"),
        (&[("partition", "a&b")], "`partition` is one name"),
        (&[("namepsace", "a")], "did you mean `namespace`"),
        (&[("username", "me")], "needs a password"),
        (&[("username", "me:hunter2"), ("password", "")], "has a colon"),
        (&[("password", "hunter2")], "needs a user"),
        (&[("max_request_bytes", "0")], "`max_request_bytes` is from"),
        (&[("max_value_bytes", "1MB")], "whole number"),
        (&[("max_txn_ops", "129")], "`max_txn_ops` is from"),
    ] {
        let error = connect(endpoints(), options).await.map(drop).unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig, "{error}");
        assert!(error.to_string().contains(text) && !format!("{error:?}").contains("hunter2"), "{error:?}");
    }
    let from_go = connect(endpoints(), &[("Username", "me"), ("Password", "hunter2")]);
    assert_eq!(kind(async { from_go.await.map(drop) }).await, ErrorKind::Unsupported(Capabilities::USERS));
}
