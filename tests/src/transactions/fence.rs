//! Tests fenced transactions, both native and emulated (contract 4.9, 8.6).

use kvdb_core::prelude::*;
use kvdb_core::txn::{delete, get, present, put};
use kvdb_core::{CallOptions, Fence};
use kvdb_testsuite::help::{eventually, expect_kind};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

/// Runs a transaction with a fence. Returns whether the lock counted as held, which both branches must show.
async fn held(kv: &Handle, fence: Fence) -> Proof<bool> {
    let mark = format!("{:08x}", rand::random::<u32>());
    let txn = kv.txn().when(fence).when(present("data/a")).then(put("data/held", mark.clone())).then(get("data/a"));
    let reply = txn.otherwise(put("data/lost", mark.clone())).await?;
    let wrote = |pair: Option<KvPair>| pair.is_some_and(|pair| pair.value == mark.as_bytes());
    ensure_eq!(wrote(kv.get("data/held").await?), reply.succeeded, "the branch of a lock that is held");
    ensure_eq!(wrote(kv.get("data/lost").await?), !reply.succeeded, "the branch of a lock that is lost");
    Ok(reply.succeeded)
}

pub(super) async fn decides(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    kv.put("data/a", "1").await?;
    let first = kv.lock("job").await?;
    // The fence works in every handle.
    ensure!(held(&kv, first.fence()).await? && held(&other, first.fence()).await?, "a held lock counts as lost");
    let beside = other.lock("beside").await?;
    ensure!(held(&kv, beside.fence()).await?, "a held lock counts as lost");
    // Both fences together, and one of them without the other.
    ensure!(kv.txn().when(first.fence()).when(beside.fence()).await?.succeeded);
    beside.release().await?;
    ensure!(!held(&kv, beside.fence()).await?, "a released lock counts as held");
    ensure!(!kv.txn().when(first.fence()).when(beside.fence()).await?.succeeded);
    ensure!(held(&kv, first.fence()).await?);
    first.release().await?;
    ensure!(!held(&kv, first.fence()).await?, "a released lock counts as held");
    let second = other.lock("job").await?;
    ensure!(second.fencing_token() > first.fencing_token());
    ensure!(!held(&kv, first.fence()).await? && !held(&other, first.fence()).await?, "a lock that was passed on");
    ensure!(held(&kv, second.fence()).await? && held(&other, second.fence()).await?);
    second.release().await?;
    // The lock is lost with its lease, and then another holder has it.
    let third = kv.lock("job").await?;
    let lease = third.lease.clone().expect("a lock has a lease");
    kv.lease_revoke(&lease, CallOptions::default()).await?;
    eventually("the lock is free", async || Ok(other.lock_holder("job").await?.is_none())).await?;
    ensure!(!held(&kv, third.fence()).await? && !held(&other, third.fence()).await?, "a lost lock counts as held");
    let fourth = other.lock("job").await?;
    ensure!(!held(&kv, third.fence()).await? && held(&kv, fourth.fence()).await?);
    // The commit of a Tx cannot carry a fence, but a transaction is fenced as a whole.
    let fenced = kv.txn().when(third.fence()).then(put("data/a", "stale")).then(delete("data/held")).await?;
    ensure_eq!((fenced.succeeded, fenced.results.len()), (false, 0));
    ensure_eq!(kv.get("data/a").await?.map(|pair| pair.value), Some("1".into()));
    fourth.release().await?;
    Ok(())
}

pub(super) async fn refuses(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    kv.put("a", "1").await?;
    let lock = kv.lock("job").await?;
    let fenced =
        |fence: Fence| kv.txn().fenced_by(fence).when(present("a")).then(put("a", "then")).otherwise(put("a", "else"));
    ensure!(fenced(lock.fence()).await?.succeeded);
    let absent = kv.txn().fenced_by(&lock).when(present("b")).then(put("a", "then")).otherwise(get("a")).await?;
    ensure_eq!((absent.succeeded, absent.results.len()), (false, 1));
    let counted = kv.run_transaction(async |tx| tx.put("count", "1")).fenced_by(&lock).await;
    ensure!(counted.is_ok(), "{counted:?}");
    lock.release().await?;
    // Neither branch runs, whether or not there is a new holder.
    for _ in 0..2 {
        expect_kind(fenced(lock.fence()).await, &ErrorKind::LockLost)?;
        let late = kv.run_transaction(async |tx| tx.put("count", "2")).fenced_by(lock.fence()).await;
        expect_kind(late, &ErrorKind::LockLost)?;
        let _next = other.lock("job").await?;
    }
    ensure_eq!(kv.get("a").await?.map(|pair| pair.value), Some("then".into()));
    ensure_eq!(kv.get("count").await?.map(|pair| pair.value), Some("1".into()));
    Ok(())
}
