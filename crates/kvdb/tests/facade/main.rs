//! Tests the public API as an app uses it. This file tests opening a store by name and by URI.

#![cfg(feature = "memory")]

#[cfg(all(test, feature = "blocking"))]
mod blocking;
mod configuration;
mod diagnostics;
mod malformed_uris;
#[cfg(feature = "sim")]
mod profiles;
mod uris;

use kvdb::CallOptions;
use kvdb::prelude::*;

#[tokio::test]
async fn a_store_is_opened_by_name_alias_and_uri_and_is_the_same_one() {
    let by_name = kvdb::new("mem", "app", &["facade-same"], Options::new()).await.unwrap();
    let by_alias = kvdb::new("kv-mem", "app", &["facade-same"], Options::new()).await.unwrap();
    let by_uri = kvdb::connect("memory:facade-same?domain=app").await.unwrap();
    let by_option = kvdb::connect_with("mem:facade-same", Options::new().set("domain", "app")).await.unwrap();
    by_name.put("a", "1").await.unwrap();
    for kv in [by_alias, by_uri, by_option] {
        assert_eq!(kv.get("a").await.unwrap().unwrap().text(), Some("1"));
        assert_eq!((kv.info().backend, kv.info().domain.as_str()), ("mem", "app"));
    }
}

#[tokio::test]
async fn a_private_store_is_not_shared() {
    let (one, other) = (kvdb::connect("mem:").await.unwrap(), kvdb::connect("mem:").await.unwrap());
    one.put("a", "1").await.unwrap();
    assert_eq!(other.get("a").await.unwrap(), None);
}

#[tokio::test]
async fn an_error_of_connect_has_a_kind_and_the_operation() {
    for (uri, kind) in [
        ("nosuch:", ErrorKind::UnknownBackend),
        ("mem:?histroy_age=1s", ErrorKind::InvalidConfig),
        ("mem:?timeout=soon", ErrorKind::InvalidConfig),
        ("mem:?password_file=/no/such/file", ErrorKind::InvalidConfig),
        ("mem:?domain=%F4%8E%BB%BF", ErrorKind::InvalidArgument),
        ("mem", ErrorKind::InvalidConfig),
    ] {
        let error = kvdb::connect(uri).await.unwrap_err();
        assert_eq!((error.kind(), error.operation()), (&kind, Some(kvdb::Operation::Connect)), "{uri}: {error}");
    }
}

#[tokio::test]
async fn the_options_of_a_uri_win_over_those_in_code() {
    let defaults = Options::new().set("domain", "b").set("timeout", "2s");
    let kv = kvdb::connect_with("mem:?domain=a", defaults).await.unwrap();
    assert_eq!(kv.info().domain, "a");
}

#[tokio::test]
async fn no_error_shows_a_password() {
    let uri = "mem://me:hunter2@host/app?histroy_age=1s";
    let error = kvdb::connect(uri).await.unwrap_err();
    assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
}

#[tokio::test]
async fn instance_returns_the_handle_that_was_set() {
    assert!(kvdb::instance().is_none());
    let kv = kvdb::connect("mem:").await.unwrap();
    kvdb::set_instance(kv.clone());
    kv.put("a", "1").await.unwrap();
    assert_eq!(kvdb::instance().unwrap().get("a").await.unwrap().unwrap().text(), Some("1"));
    let holder = kvdb::instance().unwrap().lock_holder_opts("job", CallOptions::default()).await.unwrap();
    assert_eq!(holder, None);
}

#[tokio::test]
async fn a_version_names_the_api_and_the_store() {
    for version in [
        kvdb::version("mem", "", Options::new()).await.unwrap(),
        kvdb::version_at("mem:?domain=app", Options::new()).await.unwrap(),
    ] {
        assert_eq!(version.api, "memv1");
        assert!(!version.server.is_empty());
    }
    assert_eq!(*kvdb::version("nosuch", "", Options::new()).await.unwrap_err().kind(), ErrorKind::UnknownBackend);
}

#[cfg(feature = "redb")]
#[tokio::test]
async fn a_file_is_opened_by_relative_and_absolute_uri_and_keeps_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.redb");
    let uri = format!("redb://{}", path.display());
    let kv = kvdb::connect(&uri).await.unwrap();
    kv.put("a", "1").await.unwrap();
    kv.close().await.unwrap();
    let kv = kvdb::new("boltv1", "", &[path.to_str().unwrap()], Options::new()).await.unwrap();
    assert_eq!(kv.get("a").await.unwrap().unwrap().text(), Some("1"));
}

/// Some users write the largest number for "no limit".
#[cfg(feature = "redb")]
#[tokio::test]
async fn the_largest_value_of_an_option_is_no_panic() {
    use kvdb::prelude::*;
    let directory = tempfile::tempdir().unwrap();
    let common =
        ["timeout", "lock_wait", "lock_hold", "history_revisions", "history_bytes", "history_age", "list_life"];
    let own = ["max_value_bytes", "cache_bytes", "cached_rows", "queue_bytes"];
    for (number, option) in common.iter().chain(&own).enumerate() {
        let file = format!("redb:{}/{number}.redb", directory.path().display());
        for uri in [Some(file.as_str()), common.contains(option).then_some("mem:")].into_iter().flatten() {
            let kv = kvdb::connect_with(uri, kvdb::Options::new().set(option, u64::MAX)).await.unwrap();
            let lock = kv.lock("job").await.unwrap();
            kv.put("a", "1").ttl(std::time::Duration::from_secs(60)).fenced_by(&lock).await.unwrap();
            assert_eq!(kv.list("").await.unwrap().len(), 1, "{option}");
            lock.release().await.unwrap();
            kv.close().await.unwrap();
        }
    }
    let forever = kvdb::Options::new().timeout(std::time::Duration::MAX).lock_ttl(std::time::Duration::MAX);
    let kv = kvdb::connect_with("mem:", forever).await.unwrap();
    assert_eq!(kv.get("a").await.unwrap(), None);
    assert!(matches!(kv.lock("job").await.unwrap_err().kind(), ErrorKind::TtlNotSupported { .. }));
}
