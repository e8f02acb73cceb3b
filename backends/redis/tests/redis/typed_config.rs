//! Tests that the fields of `RedisConfig` take effect and are checked, as the options of a URI are.

use kvdb_core::Secret;
use kvdb_redis::RedisConfig;
use kvdb_test_helpers::{batching, open_handle, with};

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
async fn batch_makes_puts_share_revisions() {
    let server = Server::start(&[]);
    let endpoints = [server.endpoint.clone()];
    let config = with!(config(), batch = true);
    let kv = open_handle("redis", config.open(&endpoints).await.unwrap(), "app", &Options::new()).unwrap();
    kv.put("a", "1").await.unwrap();
    let revisions = || server.ask(&format!("XLEN {}", part("log")));
    let (puts, _) = batching::requests_of_puts_and_gets(&kv, revisions).await;
    assert_eq!(puts, 3, "one alone, then 128 and 127");

    assert_says(&RedisBackend::open(&endpoints, &config).await.unwrap_err(), "`RedisConfig::open`");
}
