//! Tests that the fields of `RedisConfig` take effect and are checked, as the options of a URI are.

use kvdb_core::Secret;
use kvdb_redis::RedisConfig;
use kvdb_test_helpers::{open_handle, with};

use super::server::PASSWORD;
use super::*;

fn config() -> RedisConfig {
    plain().backend_config().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_password_file_is_read_at_first_and_after_a_refusal() {
    let server = Server::start(&[]);
    server.add_user("");
    let endpoints = [server.endpoint.clone()];
    let file = server.directory.join("password");
    std::fs::write(&file, PASSWORD).unwrap();
    let config = with!(config(), username = Some("app".to_owned()), password_file = Some(file.clone()));
    let kv = open_handle("redis", config.open(&endpoints).await.unwrap(), "app", &Options::new()).unwrap();
    kv.put("a", "1").await.unwrap();
    std::fs::write(&file, "rotated").unwrap();
    server.run("ACL SETUSER app resetpass >rotated");
    assert!(server.ask::<u64>("CLIENT KILL USER app") > 0);
    assert_eq!(value(&kv, "a").await.unwrap(), "1");

    let error = with!(config, password = Some(Secret::new(PASSWORD))).open(&endpoints).await.unwrap_err();
    assert_says(&error, "not both");
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn batch_orders_the_calls_on_a_key() {
    let server = Server::start(&[]);
    let endpoints = [server.endpoint.clone()];
    let config = with!(config(), batch = true);
    let kv = open_handle("redis", config.open(&endpoints).await.unwrap(), "app", &Options::new()).unwrap();
    kv.put("a", "1").await.unwrap();
    let (_, _, found) =
        tokio::join!(biased; kv.put("lone", "").into_future(), kv.put("a", "2").into_future(), value(&kv, "a"));
    assert_eq!(found.unwrap(), "2", "without the option, a lone get overtakes a queued put");

    assert_says(&RedisBackend::open(&endpoints, &config).await.unwrap_err(), "`RedisConfig::open`");
}
