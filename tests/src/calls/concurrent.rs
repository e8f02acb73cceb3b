//! Tests calls that one handle makes at the same time, and that may therefore share a request.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use kvdb_core::prelude::*;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::task::unconstrained;

async fn together<F: IntoFuture>(calls: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    unconstrained(join_all(calls.into_iter().map(IntoFuture::into_future))).await
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k/{number}")).collect()
}

fn kinds<T>(results: &[Result<T>]) -> Vec<Option<ErrorKind>> {
    results.iter().map(|result| result.as_ref().err().map(|error| error.kind().clone())).collect()
}

pub(super) async fn gets(ctx: Ctx) -> Proof {
    let writer = ctx.open().await?;
    let keys = keys(40);
    let mut expected = Vec::new();
    for (number, key) in keys.iter().enumerate() {
        let value = match number % 10 {
            3 | 4 => None,
            5 => Some(String::new()),
            6 => Some(key.repeat(10_000)),
            _ => Some(key.clone()),
        };
        expected.push(match value {
            Some(value) => Some((Bytes::from(value.clone()), writer.put(key, value).await?.modified_index)),
            None => None,
        });
    }
    let kv = ctx.open().await?;
    // The second round meets what the handle has learnt about absent keys and sizes.
    for _ in 0..2 {
        let found = together(keys.iter().flat_map(|key| [kv.get(key), kv.get(key)])).await;
        for (number, found) in found.into_iter().enumerate() {
            let found = found?.map(|pair| (pair.value, pair.modified_index));
            ensure!(found == expected[number / 2], "{} has another pair", keys[number / 2]);
        }
    }
    Ok(())
}

pub(super) async fn puts(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let keys = keys(12);
    let created = together(keys.iter().map(|key| kv.create(key, "1"))).await.into_iter().collect::<Result<Vec<_>>>()?;
    ensure_eq!(created.iter().map(|pair| pair.modified_index).collect::<HashSet<_>>().len(), keys.len());

    let revision = |number: usize| created[number].modified_index;
    let results = together([
        kv.put(&keys[0], "2"),
        kv.put(&keys[1], "2").if_revision(revision(1)),
        kv.put(&keys[2], "2").if_revision(revision(3)),
        kv.create(&keys[3], "2"),
        kv.update(&keys[4], "2"),
        kv.update("absent", "2"),
        kv.create("new", "2"),
        kv.put(&keys[5], "2").if_revision(revision(5)),
    ])
    .await;
    use ErrorKind::{AlreadyExists, Modified, NotFound};
    ensure_eq!(kinds(&results), [None, None, Some(Modified), Some(AlreadyExists), None, Some(NotFound), None, None]);
    for written in results.into_iter().flatten() {
        let stored =
            kv.get(&written.key).await?.map(|pair| (pair.value, pair.created_index, pair.modified_index, pair.version));
        ensure_eq!(stored, Some(("2".into(), written.created_index, written.modified_index, written.version)));
    }
    for unchanged in &keys[2..4] {
        ensure_eq!(kv.get(unchanged).await?.map(|pair| pair.value), Some("1".into()));
    }
    ensure_eq!(kv.count("").await?, keys.len() as u64 + 1);

    // The first call can go alone, so the rivals meet in one group.
    let rivals = (0..4).map(|_| kv.put(&keys[6], "2").if_revision(revision(6)));
    let results = together([kv.put(&keys[7], "2")].into_iter().chain(rivals)).await;
    ensure_eq!(results.iter().flatten().count(), 2);
    Ok(())
}

pub(super) async fn failures(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let ttl = ctx.limits().ttl_min.max(Duration::from_secs(30));
    let ended = kv.lease(ttl).await?;
    kv.revoke(&ended.id).await?;
    let lease = kv.lease(ttl).await?;
    let results = together([
        kv.put("a", ""),
        kv.put("b", "").lease(&lease),
        kv.put("c", "").lease(&ended),
        kv.put("d", "").lease(&lease),
        kv.put("e", ""),
    ])
    .await;
    ensure_eq!(kinds(&results), [None, None, Some(ErrorKind::LeaseNotFound), None, None]);
    // A plain put takes a key off its lease.
    ensure_eq!(kinds(&together(["a", "b", "e"].map(|key| kv.put(key, ""))).await), [None, None, None]);
    kv.revoke(&lease.id).await?;
    ensure_eq!(kv.keys("").await?, ["a", "b", "e"]);
    Ok(())
}
