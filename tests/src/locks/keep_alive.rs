//! Tests the leases that keep locks alive: expiry, loss detection and sharing between locks (contract 8.2, 8.5, 8.11).

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::{CallOptions, Kvdb, Options};
use kvdb_testsuite::help::{DELAY, eventually, expect_error, expect_kind, soon};
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

use crate::harness::tables::{checks_timing, surviving_ttl};
use tokio::time::Instant;

use super::queued;

pub(super) async fn frees_itself(ctx: Ctx) -> Proof {
    let (dying, tap) = Tap::open(&ctx, Options::new()).await?;
    let other = ctx.open().await?;
    let ttl = ctx.short_ttl();
    let began = Instant::now();
    let lock = dying.lock("job").ttl(ttl).id("dying").await?;
    if checks_timing(&ctx) {
        // As long as the holder is alive, it keeps the lock.
        expect_error(
            other.lock("job").wait(ttl * 3 / 2).await,
            "LockTimeout",
            |kind| matches!(kind, ErrorKind::LockTimeout { holder: Some(id) } if id == "dying"),
        )?;
        ensure!(lock.is_held() && began.elapsed() >= ttl * 3 / 2, "lost while it was kept alive");
    }
    tap.faults.die();
    let died = Instant::now();
    let next = soon("the lock of a dead holder is free", other.lock("job").into_future()).await??;
    ensure!(
        next.fencing_token() > lock.fencing_token(),
        "token {} after {}",
        next.fencing_token(),
        lock.fencing_token()
    );
    let bound = ttl + ctx.limits().ttl_slack + crate::locks::delay(&ctx, ttl).await? + DELAY;
    ensure!(died.elapsed() <= bound, "free after {:?}, promised {bound:?}", died.elapsed());
    Ok(())
}

pub(super) async fn runtime_gone(ctx: Ctx) -> Proof {
    let ttl = ctx.short_ttl();
    let theirs = ctx.clone();
    // The holder's runtime is shut down. None of its tasks runs any more, and the guard is not dropped.
    let token = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let lock = runtime.block_on(async { theirs.open().await?.lock("job").ttl(ttl).await })?;
        runtime.shutdown_background();
        let token = lock.fencing_token();
        // On a plain thread and after its runtime, a drop must not panic either.
        drop(lock);
        Ok::<_, kvdb_testsuite::Failure>(token)
    })
    .await??;
    let other = ctx.open().await?;
    let next = soon("the lock of a dead runtime is free", other.lock("job").into_future()).await??;
    ensure!(next.fencing_token() > token, "token {} after {token}", next.fencing_token());
    Ok(())
}

pub(super) async fn default_ttl(ctx: Ctx) -> Proof {
    let limits = ctx.limits();
    for (options, asked, expected) in [
        (Options::new(), None, 16),
        (Options::new().lock_ttl(Duration::from_secs(20)), None, 20),
        (Options::new().lock_ttl(Duration::from_secs(20)), Some(Duration::from_secs(25)), 25),
    ] {
        let expected = Duration::from_secs(expected);
        if expected < limits.ttl_min || limits.ttl_max.is_some_and(|max| expected > max) {
            continue;
        }
        let (kv, tap) = Tap::open(&ctx, options).await?;
        let lock = match asked {
            Some(ttl) => kv.lock("job").ttl(ttl).await?,
            None => kv.lock("job").await?,
        };
        let granted: Vec<_> = tap.record.grants().into_iter().map(|(_, ttl)| ttl).collect();
        ensure!(granted.len() == 1 && granted[0] >= expected, "granted {granted:?}, expected {expected:?}");
        ensure!(granted[0] < expected + limits.ttl_granularity.max(Duration::from_nanos(1)), "granted {granted:?}");
        lock.release().await?;
    }
    Ok(())
}

pub(super) async fn lost_by_the_store(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    // The TTL is so long that only the store can report the loss during this test.
    let ttl = ctx.ttl(Duration::from_secs(600));
    let lock = kv.lock("job").ttl(ttl).await?;
    let beside = kv.lock("beside").ttl(ttl).await?;
    let lease = lock.lease.clone().expect("a lock has a lease");
    other.lease_revoke(&lease, CallOptions::default()).await?;
    for lock in [&lock, &beside] {
        let error = soon("the loss is reported", lock.lost()).await?;
        ensure_eq!(*error.kind(), ErrorKind::LockLost);
        ensure!(!lock.is_held(), "lost and yet held");
        // Another call returns the same.
        soon("the loss is reported again", lock.lost()).await?;
    }
    lock.release().await?;
    // The handle takes locks again, with a new lease.
    let again = soon("the lock can be taken again", kv.lock("job").ttl(ttl).into_future()).await??;
    ensure!(again.fencing_token() > lock.fencing_token(), "token {}", again.fencing_token());
    // Only its key is deleted. The lease still exists.
    let store = ctx.backend().await?;
    let batch =
        kvdb_core::Batch { guards: Vec::new(), ops: vec![kvdb_core::Op::DeleteRange { range: ctx.lock_keys("job") }] };
    if ctx.has(Capabilities::DELETE_RANGE) {
        store.commit(&batch).await?;
        ensure_eq!(queued(&ctx, "job").await?, 0);
        let error = soon("the loss of the key is reported", again.lost()).await?;
        ensure_eq!(*error.kind(), ErrorKind::LockLost);
    }
    Ok(())
}

pub(super) async fn lost_by_deadline(ctx: Ctx) -> Proof {
    let ttl = ctx.short_ttl();
    let other = ctx.open().await?;
    for stalled in [false, true] {
        let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
        let began = Instant::now();
        let lock = kv.lock("job").ttl(ttl).await?;
        ensure!(lock.is_held() || began.elapsed() >= ttl, "a fresh lock is not held");
        if stalled {
            tap.faults.stall_all();
        } else {
            tap.faults.die();
        }
        // The next waiter gets the lock by the store's clock. The old holder must have noticed the loss before.
        let next = other.lock("job").into_future();
        let mut lost = std::pin::pin!(lock.lost());
        tokio::select! {
            biased;
            error = &mut lost => ensure_eq!(*error.kind(), ErrorKind::LockLost),
            next = next => {
                let next = next?;
                ensure!(!lock.is_held(), "held beside the next holder with token {}", next.fencing_token());
                let error = soon("the loss is reported", lost).await?;
                ensure_eq!(*error.kind(), ErrorKind::LockLost);
                next.release().await?;
            }
        }
        ensure!(!lock.is_held(), "lost and yet held");
        ensure!(began.elapsed() >= ttl, "given up after {:?} of {ttl:?}", began.elapsed());
        ensure!(began.elapsed() <= ttl * 2 + DELAY, "known only after {:?}", began.elapsed());
        let next = soon("the next holder", other.lock("job").into_future()).await??;
        expect_kind(other.put("data", "late").fenced_by(lock.fence()).await, &ErrorKind::LockLost)?;
        next.release().await?;
        tap.faults.revive();
    }
    Ok(())
}

pub(super) async fn valid_until(ctx: Ctx) -> Proof {
    let ttl = ctx.short_ttl();
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let other = ctx.open().await?;
    let lock = kv.lock("job").ttl(ttl).await?;
    let first = lock.valid_until();
    ensure!(first.is_some(), "a fresh lock is not held");
    eventually("a keep-alive moves it", async || Ok(lock.valid_until() > first)).await?;
    tap.faults.die();
    let end = lock.valid_until();
    let next = soon("the next holder", other.lock("job").into_future()).await??;
    ensure!(end.is_none_or(|end| Instant::now().into_std() >= end), "the next holder came before {end:?}");
    ensure_eq!(lock.valid_until(), None);
    next.release().await?;
    ensure_eq!(next.valid_until(), None, "of a lock that was released");
    Ok(())
}

pub(super) async fn one_lease(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let ttl = surviving_ttl(&ctx);
    // Many at the same time, and some later.
    let mut taking = tokio::task::JoinSet::new();
    for n in 0..8 {
        let kv = kv.clone();
        taking.spawn(async move { kv.lock(&format!("job/{n}")).ttl(ttl).await });
    }
    let mut locks = Vec::new();
    while let Some(lock) = taking.join_next().await {
        locks.push(lock??);
    }
    locks.push(kv.lock("later").ttl(ttl).await?);
    ensure_eq!(tap.record.grants().len(), 1, "leases for nine locks of one TTL");
    let lease = &tap.record.grants()[0].0.clone();
    ensure!(locks.iter().all(|lock| lock.lease.as_ref() == Some(lease)), "a lock has another lease");
    let other_ttl = kv.lock("other").ttl(ctx.ttl(ttl * 8)).await?;
    ensure_eq!(tap.record.grants().len(), 2, "leases for two TTLs");
    if !checks_timing(&ctx) {
        return Ok(());
    }
    // One series of keep-alives keeps all nine locks, for longer than their TTL.
    let (before, began) = (tap.record.keep_alives(), Instant::now());
    eventually("keep-alives", async || Ok(began.elapsed() > ttl * 3 / 2)).await?;
    let sent = tap.record.keep_alives() - before;
    ensure!((2..=16).contains(&sent), "{sent} keep-alives for two leases in {:?}", began.elapsed());
    ensure!(locks.iter().all(LockGuard::is_held) && other_ttl.is_held(), "lost while it was kept alive");
    for lock in locks {
        lock.release().await?;
    }
    // A lock that is taken right after that uses the same lease.
    kv.lock("again").ttl(ttl).await?.release().await?;
    ensure_eq!(tap.record.grants().len(), 2, "leases in all");
    eventually("the lease that nobody uses ends", async || Ok(tap.record.revokes().contains(lease))).await
}
