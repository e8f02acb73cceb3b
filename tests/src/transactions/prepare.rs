//! Tests that `Tx::prepare` applies the same checks and limits as the commit (contract 4.6).

use std::sync::Arc;

use kvdb_core::prelude::*;
use kvdb_core::{Limits, Options};
use kvdb_testsuite::decorate::Limited;
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

/// Stores with a higher limit are tested with this one.
const MOST_OPS: usize = 128;

/// Prepares and commits. Returns whether both have succeeded.
async fn agrees(tx: Tx<'_, Handle>, what: &str) -> Proof<bool> {
    let prepared = tx.prepare().await.map_err(|error| error.kind().clone());
    let committed = tx.commit().await.map(drop).map_err(|error| error.kind().clone());
    ensure_eq!(prepared, committed, "{what}");
    Ok(committed.is_ok())
}

async fn limited(ctx: &Ctx, tighten: impl FnOnce(&mut Limits)) -> Proof<Handle> {
    Ok(ctx.handle(Arc::new(Limited::new(ctx.backend().await?, tighten)), ctx.domain(), Options::new())?)
}

pub(super) async fn at_the_limit_of_operations(ctx: Ctx) -> Proof {
    let limit = ctx.limits().batch_ops.min(MOST_OPS);
    let kv = limited(&ctx, |limits| limits.batch_ops = limit).await?;
    let first = kv.engine().fence(&kv.put("first", "").await?)?;
    let second = kv.engine().fence(&kv.put("second", "").await?)?;
    for fences in [vec![], vec![&first], vec![&first, &second]] {
        for has_list in [false, ctx.has(Capabilities::NATIVE_TXN)] {
            let mut outcomes = Vec::new();
            for writes in limit - 2..=limit + 1 {
                let tx = kv.tx();
                fences.iter().try_for_each(|fence| tx.fenced_by(*fence))?;
                if has_list {
                    tx.list("empty").await?;
                }
                (0..writes).try_for_each(|number| tx.delete(&format!("key{number}")))?;
                let what = format!("{writes} writes, {} fences, a list: {has_list}", fences.len());
                outcomes.push(agrees(tx, &what).await?);
            }
            ensure!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
        }
    }
    Ok(())
}

pub(super) async fn at_the_limit_of_bytes(ctx: Ctx) -> Proof {
    const BYTES: usize = 2_000;
    let kv = limited(&ctx, |limits| limits.batch_bytes = BYTES).await?;
    let mut outcomes = Vec::new();
    for size in (BYTES / 2..BYTES).step_by(100) {
        let tx = kv.tx();
        tx.get(&"a".repeat(200)).await?;
        tx.get(&"b".repeat(200)).await?;
        tx.put("key", vec![0; size])?;
        outcomes.push(agrees(tx, &format!("a value of {size} bytes")).await?);
    }
    ensure!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
    Ok(())
}

pub(super) async fn with_a_revoked_lease(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let lease = kv.lease(ctx.ttl(super::LONG)).await?;
    let tx = kv.tx();
    tx.put("session", "1")?.lease(&lease);
    tx.prepare().await?;
    kv.revoke(&lease).await?;
    if ctx.has(Capabilities::LEASE_INFO) {
        expect_kind(tx.prepare().await, &ErrorKind::LeaseNotFound)?;
    } else {
        tx.prepare().await?;
    }
    expect_kind(tx.commit().await, &ErrorKind::LeaseNotFound)?;
    Ok(())
}
