//! Tests the `batch` option against a real server: concurrent calls share requests, and each call gets its own result.

use kvdb_consul::FACTORY;
use kvdb_core::Options;
use kvdb_servers::{Consul, ConsulSetup, Proxy};
use kvdb_test_helpers::batching::{self, open};

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn concurrent_calls_share_requests() {
    let consul = Consul::start(ConsulSetup::default()).unwrap();
    let proxy = Proxy::start(consul.member(0).unwrap().port()).unwrap();
    let kv = open(&FACTORY, vec![format!("http://127.0.0.1:{}", proxy.port())], Options::new()).await;
    let requests = || proxy.requests("PUT", "/v1/txn") + proxy.requests("GET", "/v1/kv");

    let (puts, gets) = batching::requests_of_puts_and_gets(&kv, requests).await;
    assert_eq!(puts, 10, "one alone, then groups of 31");
    assert_eq!(gets, 6, "one alone, groups of 64, and one again for the absent key");
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn each_call_keeps_its_result() {
    let consul = Consul::start(ConsulSetup::default().acl()).unwrap();
    let token = consul.token_for_prefix("app/mine/").unwrap();
    let kv = open(&FACTORY, consul.endpoints(), Options::new().set("acl_token", token)).await;

    batching::each_call_keeps_its_result(&kv, |pair| pair.created_index == pair.modified_index).await;
}
