//! Tests the lock manager and its managed locks (contract 13.10).

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use kvdb_core::prelude::*;
use kvdb_core::{CallOptions, Kvdb, Op, Options};
use kvdb_recipes::{LockLoss, LockManager};
use kvdb_testsuite::decorate::{self, Fault, Faulty};
use kvdb_testsuite::help::{drop_after, eventually, expect_error, expect_kind, soon};
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

use crate::locks::queued;

/// Returns a manager of locks below `root`. The TTL does not expire during a test.
fn manager(ctx: &Ctx, kv: &Handle, value: &str) -> Proof<LockManager> {
    Ok(LockManager::new(kv, "root", value, ctx.ttl(Duration::from_secs(600)))?)
}

pub(super) async fn takes_turns(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let (lock, theirs) = (manager(&ctx, &kv, "mine")?.create("job"), manager(&ctx, &other, "theirs")?.create("job"));
    ensure!(!lock.is_locked() && lock.fence().is_none(), "held before it was taken");
    let loss = soon("the lock", lock.acquire()).await??;
    ensure!(lock.is_locked() && !loss.is_lost(), "a fresh lock is not held");
    // Others see the manager's value.
    let holder = other.lock_holder("root/job").await?.map(|holder| holder.value);
    ensure_eq!(holder, Some(Bytes::from_static(b"mine")));
    expect_kind(soon("a second time", lock.acquire()).await?, &ErrorKind::LockHeld)?;
    let waits = tokio::spawn(async move { theirs.acquire().await.map(|loss| (theirs, loss)) });
    eventually("the other one waits", async || Ok(queued(&ctx, "root/job").await? == 2)).await?;
    let fence = lock.fence().ok_or_else(|| kvdb_testsuite::Failure::new("a held lock without a fence"))?;
    kv.put("data", "mine").fenced_by(fence.clone()).await?;
    soon("unlock", lock.unlock()).await??;
    ensure!(!lock.is_locked() && loss.is_lost(), "unlocked, but the loss is not reported");
    soon("the loss", loss.lost()).await?;
    let (theirs, their_loss) = soon("the other one", waits).await???;
    // A second unlock is no error and affects nobody.
    soon("unlock", lock.unlock()).await??;
    ensure!(theirs.is_locked() && !their_loss.is_lost(), "unlocked by another one");
    expect_kind(kv.put("data", "stale").fenced_by(fence).await, &ErrorKind::LockLost)?;
    // Another name is another lock.
    let beside = manager(&ctx, &kv, "mine")?.create("beside");
    soon("another lock", beside.acquire()).await??;
    theirs.unlock().await?;
    // The lock can be taken again, and a drop releases it.
    let again = soon("the lock again", lock.acquire()).await??;
    drop(lock);
    soon("the loss by a drop", again.lost()).await?;
    eventually("the dropped one leaves", async || Ok(queued(&ctx, "root/job").await? == 0)).await
}

pub(super) async fn one_owner(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let manager = manager(&ctx, &kv, "")?;
    let (one, two) = (manager.create("job"), manager.clone().create("job"));
    soon("the lock", one.acquire()).await??;
    let refused = expect_kind(soon("a second lock object", two.acquire()).await?, &ErrorKind::LockHeld)?;
    ensure_eq!(refused.key(), Some("root/job"));
    ensure!(one.is_locked() && !two.is_locked(), "the refusal changed who holds the lock");
    soon("another name", manager.create("beside").acquire()).await??;
    // Once it is unlocked, lost or dropped, another object may have it.
    one.unlock().await?;
    soon("the lock after an unlock", two.acquire()).await??;
    expect_kind(soon("the first one again", one.acquire()).await?, &ErrorKind::LockHeld)?;
    drop(two);
    soon("the lock after a drop", one.acquire()).await??;
    one.unlock().await?;

    // The same while one of them waits for another holder, until it gives up.
    let theirs = other.lock("root/job").await?;
    let waits = tokio::spawn(async move { one.acquire().await.map(drop) });
    eventually("the first one waits", async || Ok(queued(&ctx, "root/job").await? == 2)).await?;
    let three = manager.create("job");
    expect_kind(soon("a second waiter", three.acquire()).await?, &ErrorKind::LockHeld)?;
    waits.abort();
    ensure!(waits.await.is_err(), "the waiter has ended by itself");
    theirs.release().await?;
    soon("the lock after a wait that was given up", three.acquire()).await??;
    Ok(())
}

pub(super) async fn delivered_before(ctx: Ctx) -> Proof {
    // Records at each deletion of the engine whether the loss was reported before.
    let watched: Arc<Mutex<Option<LockLoss>>> = Arc::default();
    let seen: Arc<Mutex<Vec<bool>>> = Arc::default();
    let (loss_of, saw) = (Arc::clone(&watched), Arc::clone(&seen));
    let faults = move |call: &decorate::Call| {
        // With a lock delay, a release deletes a second key.
        let deletes =
            matches!(call, decorate::Call::Commit(batch) if matches!(&batch.ops[..], [Op::Delete { .. }, ..]));
        if let (true, Some(loss)) = (deletes, &*loss_of.lock().unwrap_or_else(PoisonError::into_inner)) {
            // A task that waits for the loss must be woken at this moment, even if its budget is used up.
            let delivered = tokio::task::unconstrained(loss.lost()).now_or_never().is_some();
            saw.lock().unwrap_or_else(PoisonError::into_inner).push(delivered && loss.is_lost());
        }
        Fault::None
    };
    let kv = ctx.open_over(Options::new(), |inner| Faulty::new(inner, faults)).await?;
    for by_drop in [false, true] {
        let lock = manager(&ctx, &kv, "")?.create("job");
        let loss = soon("the lock", lock.acquire()).await??;
        *watched.lock().unwrap_or_else(PoisonError::into_inner) = Some(loss.clone());
        if by_drop {
            drop(lock);
        } else {
            lock.unlock().await?;
        }
        eventually("the key goes", async || Ok(queued(&ctx, "root/job").await? == 0)).await?;
        let seen = std::mem::take(&mut *seen.lock().unwrap_or_else(PoisonError::into_inner));
        ensure!(!seen.is_empty() && seen.iter().all(|delivered| *delivered), "reported by the deletions: {seen:?}");
    }
    Ok(())
}

pub(super) async fn loss(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let other = ctx.open().await?;
    let (one, two) = (manager(&ctx, &kv, "")?.create("one"), manager(&ctx, &kv, "")?.create("two"));
    let losses = [soon("a lock", one.acquire()).await??, soon("a lock", two.acquire()).await??];
    // Both locks use one lease, and the next locks another one.
    ensure_eq!(tap.record.grants().len(), 1, "leases for two locks");
    kv.lease_revoke(&tap.record.grants()[0].0, CallOptions::default()).await?;
    for loss in &losses {
        soon("the loss", loss.lost()).await?;
        ensure!(loss.is_lost(), "`lost` has resolved, but `is_lost` is false");
    }
    ensure!(!one.is_locked() && !two.is_locked(), "lost and yet held");
    let theirs = manager(&ctx, &other, "")?.create("one");
    soon("the lock after the loss", theirs.acquire()).await??;
    soon("unlock after the loss", one.unlock()).await??;
    ensure!(theirs.is_locked(), "unlocked by one that had lost it");
    let again = soon("a lock that was lost", two.acquire()).await??;
    ensure!(two.is_locked() && !again.is_lost() && losses[1].is_lost(), "a loss of before is this one's");
    // The loss is detected by the local deadline, because the store cannot be reached.
    let ttl = ctx.short_ttl();
    let short = LockManager::new(&kv, "root", "", ttl)?.create("short");
    let loss = soon("a lock", short.acquire()).await??;
    tap.faults.die();
    soon("the loss of one that is cut off", loss.lost()).await?;
    ensure!(!short.is_locked(), "lost and yet held");
    tap.faults.revive();
    // A close also reports the loss.
    kv.close().await?;
    ensure!(again.is_lost() && !two.is_locked(), "closed and yet held");
    soon("the loss by a close", again.lost()).await?;
    Ok(())
}

pub(super) async fn gives_up(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let (lock, theirs) = (manager(&ctx, &kv, "")?.create("job"), manager(&ctx, &other, "")?.create("job"));
    for polls in 0..8 {
        soon("the lock", theirs.acquire()).await??;
        let dropped = drop_after(lock.acquire(), polls);
        drop(tokio::time::timeout(Duration::from_millis(30), dropped).await);
        ensure!(theirs.is_locked() && !lock.is_locked(), "a call that was given up took the lock");
        theirs.unlock().await?;
        eventually("nothing is left", async || Ok(queued(&ctx, "root/job").await? == 0)).await?;
    }
    // The manager already refuses invalid arguments.
    let bad = |root: &str, ttl| LockManager::new(&kv, root, "", ttl);
    expect_kind(bad("a/_kvdb", ctx.ttl(Duration::from_secs(60))), &ErrorKind::InvalidArgument)?;
    expect_error(bad("root", Duration::ZERO), "TtlNotSupported", |kind| {
        matches!(kind, ErrorKind::TtlNotSupported { .. })
    })?;
    expect_kind(manager(&ctx, &kv, "")?.create("_kvdb").acquire().await, &ErrorKind::InvalidArgument)?;
    Ok(())
}
