//! Tests that fencing tokens increase and that writes with a stale fence are rejected (contract 8.6).

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::{CallOptions, Kvdb, Options};
use kvdb_testsuite::help::{eventually, expect_kind, whenever_read};
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

/// Checks that every kind of write with this lock's fence is refused and changes nothing.
async fn refused(kv: &Handle, stale: &LockGuard) -> Proof {
    let before = whenever_read(kv.list("").await?);
    let lost = ErrorKind::LockLost;
    expect_kind(kv.put("data/a", "stale").fenced_by(stale).await, &lost)?;
    expect_kind(kv.put("data/a", "stale").fenced_by(stale.fence()).await, &lost)?;
    expect_kind(kv.update("data/a", "stale").fenced_by(stale).await, &lost)?;
    expect_kind(kv.create("data/new", "stale").fenced_by(stale).await, &lost)?;
    expect_kind(kv.put("data/a", "stale").if_unchanged(&before[0]).fenced_by(stale).await, &lost)?;
    expect_kind(kv.put("data/a", "stale").if_value("now").fenced_by(stale).await, &lost)?;
    expect_kind(kv.delete("data/a").fenced_by(stale).await, &lost)?;
    expect_kind(kv.delete("data/a").if_value("now").fenced_by(stale).await, &lost)?;
    expect_kind(kv.delete_tree("data").fenced_by(stale).await, &lost)?;
    if kv.capabilities().contains(Capabilities::TTL) {
        let ttl = kv.limits().ttl_min.max(Duration::from_secs(60));
        expect_kind(kv.put("data/a", "stale").ttl(ttl).fenced_by(stale).await, &lost)?;
    }
    ensure_eq!(whenever_read(kv.list("").await?), before, "the data after refused writes");
    Ok(())
}

pub(super) async fn stale(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    kv.put("data/a", "now").await?;
    let mut released: Vec<LockGuard> = Vec::new();
    for n in 0..4 {
        let owner = if n % 2 == 0 { &kv } else { &other };
        let lock = owner.lock("job").await?;
        ensure_eq!(lock.fence().token(), lock.fencing_token());
        for old in &released {
            ensure!(lock.fencing_token() > old.fencing_token(), "token {}", lock.fencing_token());
            // The lock has another holder. Both handles refuse the old fence.
            refused(&kv, old).await?;
            refused(&other, old).await?;
        }
        // The present holder may write, also through another handle.
        let put = owner.put("data/a", "now").fenced_by(&lock).await?;
        ensure_eq!(put.action, KvAction::Set);
        kv.create("data/b", "1").fenced_by(lock.fence()).await?;
        other.put("data/b", "2").if_value("1").fenced_by(lock.fence()).await?;
        kv.delete("data/b").fenced_by(&lock).await?;
        owner.put("data/sub/c", "1").await?;
        ensure_eq!(owner.delete_tree("data/sub").fenced_by(&lock).await?, 1);
        lock.release().await?;
        // The lock is released, and nobody has taken it yet.
        refused(&kv, &lock).await?;
        released.push(lock);
    }
    Ok(())
}

pub(super) async fn lost(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let other = ctx.open().await?;
    kv.put("data/a", "now").await?;
    let lock = kv.lock("job").await?;
    let fence = lock.fence();
    kv.lease_revoke(&tap.record.grants()[0].0, CallOptions::default()).await?;
    eventually("the lock is free", async || Ok(other.lock_holder("job").await?.is_none())).await?;
    refused(&kv, &lock).await?;
    let next = other.lock("job").await?;
    ensure!(next.fencing_token() > fence.token(), "token {}", next.fencing_token());
    refused(&kv, &lock).await?;
    refused(&other, &lock).await?;
    other.put("data/a", "now").fenced_by(&next).await?;
    // A lock with another name does not allow it.
    let beside = kv.lock("beside").await?;
    beside.release().await?;
    expect_kind(kv.put("data/a", "x").fenced_by(&beside).await, &ErrorKind::LockLost)?;
    Ok(())
}

pub(super) async fn with_conditions(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let present = kv.put("data/a", "now").await?;
    let lock = kv.lock("job").await?;
    expect_kind(kv.create("data/a", "x").fenced_by(&lock).await, &ErrorKind::AlreadyExists)?;
    expect_kind(kv.update("data/b", "x").fenced_by(&lock).await, &ErrorKind::NotFound)?;
    expect_kind(kv.put("data/a", "x").if_value("other").fenced_by(&lock).await, &ErrorKind::ValueMismatch)?;
    expect_kind(kv.delete("data/b").fenced_by(&lock).await, &ErrorKind::NotFound)?;
    let newer = kv.put("data/a", "newer").if_unchanged(&present).fenced_by(&lock).await?;
    expect_kind(kv.put("data/a", "x").if_unchanged(&present).fenced_by(&lock).await, &ErrorKind::Modified)?;
    ensure_eq!(kv.get("data/a").await?.map(|pair| pair.modified_index), Some(newer.modified_index));
    ensure!(lock.is_held(), "a refused write has cost the lock");
    Ok(())
}
