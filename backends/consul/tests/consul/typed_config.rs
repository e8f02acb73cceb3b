//! Tests that the fields of `ConsulConfig` take effect and are checked, as the options of a URI are.

use kvdb_core::{Capabilities, Options, Secret};
use kvdb_test_helpers::{batching, open_handle};

use super::gateway::{Front, Gateway};
use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn the_fields_for_a_gateway_and_for_sizes_take_effect() {
    let gateway = Gateway::start();
    // `me:hunter2` in base64.
    gateway.set_front(Front { prefix: "/consul", authorization: Some("Basic bWU6aHVudGVyMg=="), ..Front::default() });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "hunter2\n").unwrap();
    let mut config = ConsulConfig::default();
    config.path_prefix = "consul".to_owned();
    config.username = Some("me".to_owned());
    config.password_file = Some(file.path().to_owned());
    config.max_value_bytes = 8192;
    let store = config.open(&gateway.endpoints()).await.unwrap();
    written(&*store, vec![], put(&prefix().into(), "1")).await;
    assert_eq!(store.limits().value_bytes, 8192);
    assert!(!format!("{store:?}").contains("hunter2"));
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn batch_makes_calls_share_requests() {
    let (proxy, address) = proxy();
    let store = with!(ConsulConfig::default(), batch = true).open(&[address]).await.unwrap();
    let kv = open_handle("consul", store, &prefix(), &Options::new()).unwrap();
    let (puts, _) = batching::requests_of_puts_and_gets(&kv, || proxy.requests("PUT", "/v1/txn")).await;
    assert_eq!(puts, 10);
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn invalid_fields_are_refused_by_name() {
    let plain = ConsulConfig::default;
    let secret = || Some(Secret::new("hunter2"));
    for (config, says) in [
        (with!(plain(), namespace = "*".to_owned()), "`namespace`"),
        (with!(plain(), max_txn_ops = 0), "`max_txn_ops`"),
        (with!(plain(), path_prefix = "a/../b".to_owned()), "`path_prefix`"),
        (with!(plain(), acl_token = secret(), acl_token_file = Some("token".into())), "`acl_token_file`, not both"),
        (with!(plain(), password = secret(), password_file = Some("password".into())), "`password_file`, not both"),
        (with!(plain(), batch = true), "`ConsulConfig::open`"),
    ] {
        let error = ConsulBackend::open(&server().endpoints(), &config).await.unwrap_err();
        assert!(error == ErrorKind::InvalidConfig && error.message().contains(says), "{error}");
        assert!(!format!("{config:?} {error:?}").contains("hunter2"));
    }
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn a_user_with_the_names_of_the_go_library_is_not_taken_for_that_of_a_gateway() {
    let options = Options::new().set("Username", "me").set("Password", "hunter2").set("ClientCertAuth", true);
    let error = kvdb_consul::FACTORY.open(&server().endpoints(), &options).await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::Unsupported(Capabilities::USERS));
    assert!(error.message().contains("logs in with `acl_token`"), "{error}");
}
