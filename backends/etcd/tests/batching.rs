//! The option `batch` on a real server.
#![cfg(test)]

use std::time::Duration;

use futures_util::future::join_all;
use kvdb_core::{ErrorKind, Handle, KvPair, Kvdb, KvdbExt, Options, Result, Secret};
use kvdb_servers::{Etcd, EtcdSetup};
use tokio::task::unconstrained;

async fn open(endpoints: Vec<String>, options: Options) -> Handle {
    let options = options.set("batch", "true").timeout(Duration::from_secs(60));
    Handle::connect(&kvdb_etcd::FACTORY, endpoints, "app", &options).await.unwrap()
}

/// Puts each key with its name as the value, all at the same time.
async fn put_all(kv: &Handle, keys: &[String]) -> Vec<Result<KvPair>> {
    unconstrained(join_all(keys.iter().map(|key| kv.put(key, key.clone()).into_future()))).await
}

async fn get_all(kv: &Handle, keys: &[String]) -> Vec<Result<Option<KvPair>>> {
    unconstrained(join_all(keys.iter().map(|key| kv.get(key).into_future()))).await
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("mine/{number}")).collect()
}

#[tokio::test]
#[ignore = "needs etcd: ./test etcd"]
async fn concurrent_calls_share_requests() {
    let etcd = Etcd::start(EtcdSetup::default()).unwrap();
    let kv = open(etcd.endpoints(), Options::new()).await;
    let member = etcd.member(0).unwrap();
    let service = [("grpc_service", "etcdserverpb.KV")];
    let requests = || member.metric_sum("grpc_server_started_total", &service).unwrap() as u64;

    let mut keys = keys(256);
    let before = requests();
    let written: Vec<KvPair> = put_all(&kv, &keys).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(requests() - before, 3, "one alone, then 128 and 127");

    keys[100] = "absent".to_owned();
    let before = requests();
    let found = get_all(&kv, &keys).await;
    assert_eq!(requests() - before, 3);
    for ((key, written), found) in keys.iter().zip(written).zip(found) {
        let expected = (key != "absent").then(|| (key.clone().into(), written.modified_index));
        assert_eq!(found.unwrap().map(|pair| (pair.value, pair.modified_index)), expected);
    }
}

#[tokio::test]
#[ignore = "needs etcd: ./test etcd"]
async fn each_call_keeps_its_result() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let grant = "role grant-permission ann --prefix=true readwrite app/mine/";
    for line in ["user add ann:pw", "role add ann", grant, "user grant-role ann ann"] {
        assert!(etcd.etcdctl(line.split(' ')).unwrap().status.success(), "{line}");
    }
    let kv = open(etcd.endpoints(), Options::new().username("ann").password(&Secret::new("pw"))).await;

    let mut keys = keys(5);
    keys[2] = "theirs/k".to_owned();
    let expected = [None, None, Some(ErrorKind::PermissionDenied), None, None];
    let kind = |error: kvdb_core::Error| error.kind().clone();
    let written: Vec<_> = put_all(&kv, &keys).await.into_iter().map(|result| result.err().map(kind)).collect();
    assert_eq!(written, expected);
    let found: Vec<_> = get_all(&kv, &keys).await.into_iter().map(|result| result.map(Option::unwrap)).collect();
    assert!(found.iter().flatten().all(|pair| pair.version == Some(1)), "each put was applied once");
    assert_eq!(found.into_iter().map(|result| result.err().map(kind)).collect::<Vec<_>>(), expected);

    let lease = kv.lease(Duration::from_secs(60)).await.unwrap();
    kv.revoke(&lease.id).await.unwrap();
    let huge = vec![0_u8; kv.limits().value_bytes + 1];
    let largest = vec![0_u8; kv.limits().value_bytes];
    let puts = [
        kv.put("mine/a", "v"),
        kv.put("mine/b", "v"),
        kv.put("mine/c", "v").lease(&lease),
        kv.put("mine/d", huge),
        kv.put("mine/e", largest),
    ];
    let written = join_all(puts.map(IntoFuture::into_future)).await;
    let too_large = ErrorKind::TooLarge { limit: kv.limits().value_bytes };
    let written: Vec<_> = written.into_iter().map(|result| result.err().map(kind)).collect();
    assert_eq!(written, [None, None, Some(ErrorKind::LeaseNotFound), Some(too_large), None]);
}
