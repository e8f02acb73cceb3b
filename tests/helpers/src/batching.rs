//! Tests of the option `batch` on a real server.

use std::time::Duration;

use futures_util::future::join_all;
use kvdb_core::registry::BackendFactory;
use kvdb_core::{ErrorKind, Handle, KvPair, Kvdb, KvdbExt, Options, Result};
use tokio::task::unconstrained;

/// Opens a handle that batches its calls, in the domain `app`.
pub async fn open(factory: &'static BackendFactory, endpoints: Vec<String>, options: Options) -> Handle {
    let options = options.set("batch", "true").timeout(Duration::from_secs(60));
    Handle::connect(factory, endpoints, "app", &options).await.unwrap()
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

/// Puts 256 keys at once, and then gets 255 of them and an absent key at once. Checks the results, and returns by how
/// much the puts and the gets have raised the counter `requests`.
pub async fn requests_of_puts_and_gets(kv: &Handle, requests: impl Fn() -> u64) -> (u64, u64) {
    let mut keys = keys(256);
    let at_first = requests();
    let written: Vec<KvPair> = put_all(kv, &keys).await.into_iter().map(Result::unwrap).collect();
    let after_puts = requests();

    keys[100] = "absent".to_owned();
    let found = get_all(kv, &keys).await;
    for ((key, written), found) in keys.iter().zip(written).zip(found) {
        let expected = (key != "absent").then(|| (key.clone().into(), written.modified_index));
        assert_eq!(found.unwrap().map(|pair| (pair.value, pair.modified_index)), expected);
    }
    (after_puts - at_first, requests() - after_puts)
}

/// Checks that a refused call does not fail the other calls of its batch. `kv` may only use the keys below `mine/`.
pub async fn each_call_keeps_its_result(kv: &Handle, is_first_write: fn(&KvPair) -> bool) {
    let mut keys = keys(5);
    keys[2] = "theirs/k".to_owned();
    let expected = [None, None, Some(ErrorKind::PermissionDenied), None, None];
    let kind = |error: kvdb_core::Error| error.kind().clone();
    let written: Vec<_> = put_all(kv, &keys).await.into_iter().map(|result| result.err().map(kind)).collect();
    assert_eq!(written, expected);
    let found: Vec<_> = get_all(kv, &keys).await.into_iter().map(|result| result.map(Option::unwrap)).collect();
    assert!(found.iter().flatten().all(is_first_write), "each put was applied once");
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
