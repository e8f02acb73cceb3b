//! Tests that each single-key operation and each transaction takes one request, even if it returns the previous pair.

use kvdb::prelude::*;
use kvdb::txn::{get, put, value};
use kvdb::{KvFlags, KvPair};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::Trial;

use super::etcd::{Counted, test};

const TIMES: u64 = 200;

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("round trips: a list of 1,000 keys is one call", async |on| {
            let keys: Vec<KvPair> = (0..1_000).map(|number| KvPair::new(format!("l/{number}"), "value")).collect();
            on.kv.import(&keys).await?;
            let before = on.calls()?;
            ensure_eq!(on.kv.list("l").await?.len(), 1_000);
            ensure_eq!(on.calls()?.since(before).all(), 1);
            Ok(())
        }),
        absent("get of an absent key", async |kv, pair| {
            ensure_eq!(kv.get(&pair.key).await?, None);
            Ok(())
        }),
        present("get", async |kv, pair| {
            ensure_eq!(kv.get(&pair.key).await?.map(|found| found.modified_index), Some(pair.modified_index));
            Ok(())
        }),
        absent("put of an absent key", async |kv, pair| {
            ensure_eq!(kv.put(&pair.key, "2").await?.action, KvAction::Create);
            Ok(())
        }),
        present("put", async |kv, pair| {
            let written = kv.put(&pair.key, "2").await?;
            ensure_eq!((written.action, written.created_index), (KvAction::Set, pair.created_index));
            Ok(())
        }),
        present("put that returns the pair before", async |kv, pair| {
            let old = kv.put(&pair.key, "2").previous().await?.previous;
            ensure_eq!(old.map(|old| (old.value, old.modified_index)), Some((pair.value, pair.modified_index)));
            Ok(())
        }),
        absent("create", async |kv, pair| {
            ensure_eq!(kv.create(&pair.key, "2").await?.action, KvAction::Create);
            Ok(())
        }),
        present("update", async |kv, pair| {
            ensure_eq!(kv.update(&pair.key, "2").await?.created_index, pair.created_index);
            Ok(())
        }),
        present("compare and set by revision", async |kv, pair| {
            let written = kv.compare_and_set(&with_value(&pair, "2"), KvFlags::MODIFIED_INDEX, None).await?;
            ensure!(written.modified_index > pair.modified_index);
            Ok(())
        }),
        present("compare and set by value", async |kv, pair| {
            let new = with_value(&pair, "2");
            let written = kv.compare_and_set(&new, KvFlags::empty(), Some(pair.value)).await?;
            ensure!(written.modified_index > pair.modified_index);
            Ok(())
        }),
        present("compare and delete by revision", async |kv, pair| {
            let deleted = kv.compare_and_delete(&pair, KvFlags::MODIFIED_INDEX).await?;
            ensure_eq!((deleted.value, deleted.created_index), (pair.value, pair.created_index));
            Ok(())
        }),
        present("compare and delete by value", async |kv, pair| {
            let deleted = kv.compare_and_delete(&pair, KvFlags::empty()).await?;
            ensure_eq!((deleted.value, deleted.created_index), (pair.value, pair.created_index));
            Ok(())
        }),
        present("delete that returns the old pair", async |kv, pair| {
            let deleted = kv.delete(&pair.key).await?;
            ensure_eq!((deleted.value, deleted.created_index), (pair.value, pair.created_index));
            Ok(())
        }),
        present("transaction", async |kv, pair| {
            let txn = kv.txn().when(value(&pair.key).eq("1")).then(put(&pair.key, "2")).then(get("another"));
            ensure!(txn.otherwise(get(&pair.key)).await?.succeeded);
            Ok(())
        }),
        present("transaction whose other branch runs", async |kv, pair| {
            let txn = kv.txn().when(value(&pair.key).eq("3")).then(put(&pair.key, "2"));
            ensure!(!txn.otherwise(get(&pair.key)).await?.succeeded);
            Ok(())
        }),
    ]
}

fn with_value(pair: &KvPair, value: &'static str) -> KvPair {
    let mut pair = pair.clone();
    pair.value = value.into();
    pair
}

/// Runs `each` a thousand times, each time on an absent key.
fn absent<F: AsyncFn(&Handle, KvPair) -> Proof + Send + 'static>(what: &str, each: F) -> Trial {
    one_call(what, async |_| Ok(keys().map(|key| KvPair::new(key, "")).collect()), each)
}

/// Runs `each` a thousand times, each time on a present key with the value `1`.
fn present<F: AsyncFn(&Handle, KvPair) -> Proof + Send + 'static>(what: &str, each: F) -> Trial {
    let write = async |counted: &Counted| {
        let mut pairs = Vec::new();
        for key in keys() {
            pairs.push(counted.kv.put(&key, "1").await?);
        }
        Ok(pairs)
    };
    one_call(what, write, each)
}

fn one_call<P, F>(what: &str, prepare: P, each: F) -> Trial
where
    P: AsyncFnOnce(&Counted) -> Proof<Vec<KvPair>> + Send + 'static,
    F: AsyncFn(&Handle, KvPair) -> Proof + Send + 'static,
{
    let name = format!("round trips: {TIMES} times {what} are {TIMES} calls");
    test(&name, async move |counted| {
        let pairs = prepare(&counted).await?;
        let before = counted.calls()?;
        for pair in pairs {
            each(&counted.kv, pair).await?;
        }
        let calls = counted.calls()?.since(before);
        ensure_eq!(calls.all(), TIMES, "{calls:?}");
        Ok(())
    })
}

fn keys() -> impl Iterator<Item = String> {
    (0..TIMES).map(|n| format!("key-{n:04}"))
}
