//! Tests grouped gets and the `batch` option against a real server: concurrent calls share requests, and each call gets its own result.

use futures_util::future::join_all;
use kvdb_consul::{ConsulConfig, FACTORY};
use kvdb_core::{Backend, Batch, Error, ErrorKind, Key, KvdbExt, Options, Read};
use kvdb_servers::{Consul, ConsulSetup, Proxy};
use kvdb_test_helpers::batching::{self, open};

use super::gateway::Gateway;
use super::{prefix, put};

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn concurrent_calls_share_requests() {
    let consul = Consul::start(ConsulSetup::default()).unwrap();
    let proxy = Proxy::start(consul.member(0).unwrap().port()).unwrap();
    let kv = open(&FACTORY, vec![format!("http://127.0.0.1:{}", proxy.port())], Options::new()).await;
    let requests = || proxy.requests("PUT", "/v1/txn") + proxy.requests("GET", "/v1/kv");

    let (puts, gets) = batching::requests_of_puts_and_gets(&kv, requests).await;
    assert_eq!(puts, 10, "one alone, then groups of 31");
    assert_eq!(gets, 7, "one alone, groups of 64, and the absent key apart from the rest of its group");
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn concurrent_gets_work_behind_a_gateway_that_refuses_transactions() {
    let gateway = Gateway::start();
    let store = gateway.open(&ConsulConfig::default()).await;
    let keys: Vec<Key> = (0..8).map(|number| format!("{}{number}", prefix()).into()).collect();
    store.commit(&Batch { guards: vec![], ops: keys.iter().map(|key| put(key, "1")).collect() }).await.unwrap();
    gateway.reply(|path| path.contains("/txn").then_some((405, "only GET")));
    let read = Read::default();
    for _ in 0..3 {
        let found = join_all(keys.iter().map(|key| store.get(key, &read))).await;
        assert!(found.into_iter().all(|fetched| fetched.unwrap().entry.unwrap().value == "1"));
    }
    assert_eq!(gateway.replies(), 1, "only the first group is tried");
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn a_denied_get_in_a_group_does_not_learn_that_its_key_is_absent() {
    let consul = Consul::start(ConsulSetup::default().acl()).unwrap();
    let token = consul.token_for_prefix("app/mine/").unwrap();
    let kv = open(&FACTORY, consul.endpoints(), Options::new().set("acl_token", token)).await;
    kv.put("mine/a", "1").await.unwrap();
    let found =
        join_all(["mine/a", "mine/a", "theirs/absent", "mine/absent"].map(|key| kv.get(key).into_future())).await;
    let found: Vec<_> = found.iter().map(|found| found.as_ref().map(Option::is_some).map_err(Error::kind)).collect();
    assert_eq!(found, [Ok(true), Ok(true), Err(&ErrorKind::PermissionDenied), Ok(false)]);
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn each_call_keeps_its_result() {
    let consul = Consul::start(ConsulSetup::default().acl()).unwrap();
    let token = consul.token_for_prefix("app/mine/").unwrap();
    let kv = open(&FACTORY, consul.endpoints(), Options::new().set("acl_token", token)).await;

    batching::each_call_keeps_its_result(&kv, |pair| pair.created_index == pair.modified_index).await;
}
