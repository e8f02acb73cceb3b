//! Tests the calls for operators: listing and breaking locks, finding queues and moving keys (contract 8.14, 8.15,
//! 13.16, 13.21).

use futures_util::StreamExt as _;
use kvdb_copy::Transfer;
use kvdb_core::prelude::*;
use kvdb_core::{LockHolder, LockLayout};
use kvdb_recipes::{LockInspector, Queue, Semaphore};
use kvdb_testsuite::help::{eventually, expect_kind, fill, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

fn ids(holders: &[LockHolder]) -> Vec<&str> {
    holders.iter().map(|holder| holder.id.as_str()).collect()
}

pub(super) async fn locks_are_listed_and_broken(ctx: Ctx) -> Proof {
    let (kv, other, operator) = (ctx.open().await?, ctx.open().await?, ctx.open().await?);
    let inspector = LockInspector::new(&operator);
    let mut changes = inspector.changes();
    soon("the start", changes.next()).await?.transpose()?;
    ensure_eq!(inspector.list().await?, []);
    let first = kv.lock("a/job").id("first").await?;
    soon("a change", changes.next()).await?.transpose()?;
    let second = tokio::spawn(async move { Ok::<_, Error>((other.lock("a/job").id("second").await?, other.clone())) });
    let pool = Semaphore::new(&kv, "pool", 3)?;
    let _permits = (pool.acquire().id("one").await?, pool.acquire().id("two").await?);
    eventually("the waiter is listed", async || Ok(inspector.list().await?[0].waiters.len() == 1)).await?;

    let all = inspector.list().await?;
    let shown: Vec<_> =
        all.iter().map(|lock| (&*lock.name, lock.kind(), ids(&lock.holders), ids(&lock.waiters))).collect();
    ensure_eq!(
        shown,
        [("a/job", "lock", vec!["first"], vec!["second"]), ("pool", "semaphore", vec!["one", "two"], vec![])]
    );
    ensure_eq!(all[0].holders[0].token, first.fencing_token());

    ensure!(!inspector.break_lock("a/job", all[0].waiters[0].token).await?, "a waiter was removed");
    ensure!(inspector.break_lock("a/job", first.fencing_token()).await?);
    expect_kind(kv.put("result", "late").fenced_by(&first).await, &ErrorKind::LockLost)?;
    let (second, other) = soon("the next holder", second).await?.expect("no panic")?;
    ensure!(!inspector.break_lock("a/job", first.fencing_token()).await?, "the old token broke the next holder");
    other.put("result", "1").fenced_by(&second).await?;
    Ok(())
}

pub(super) async fn wrappers_see_the_inspector(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let (lock, inspector) = (kv.lock("job").await?, LockInspector::new(&kv));
    kv.remove_wrapper("no-quorum")?;
    kv.add_wrapper("no-quorum", &Options::new())?;
    expect_kind(inspector.list().await, &ErrorKind::NoQuorum)?;
    let refused = expect_kind(inspector.break_lock("job", lock.fencing_token()).await, &ErrorKind::NoQuorum)?;
    ensure_eq!(refused.key(), Some("job"));
    kv.remove_wrapper("no-quorum")?;
    kv.put("result", "1").fenced_by(&lock).await?;
    Ok(())
}

pub(super) async fn the_key_of_the_go_library_is_broken_too(ctx: Ctx) -> Proof {
    let (kv, operator) = (ctx.open().await?, ctx.open_with(Options::new().lock_layout(LockLayout::Kvdb)).await?);
    let lock = kv.lock("job").layout(LockLayout::Portworx).await?;
    ensure!(LockInspector::new(&operator).break_lock("job", lock.fencing_token()).await?);
    expect_kind(operator.put("result", "late").fenced_by(&lock).await, &ErrorKind::LockLost)?;
    Ok(())
}

pub(super) async fn queues_are_found_and_counted(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mail/out");
    for value in ["1", "2", "3"] {
        queue.put(value).await?;
    }
    kv.put("other/jobs/1", "").await?;
    let _job = soon("a job", queue.next()).await??;
    let stats = queue.stats().await?;
    ensure_eq!((stats.waiting, stats.claimed, stats.dead), (2, 1, 0));
    ensure_eq!(Queue::names(&kv).await?, ["mail/out"]);
    Ok(())
}

pub(super) async fn a_small_move_is_one_step(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    for (key, value) in [("old/a", "1"), ("old/d/b", "2"), ("older", "3"), ("new/a", "4")] {
        kv.put(key, value).await?;
    }
    expect_kind(Transfer::tree(&kv, "old", "new").rename().await, &ErrorKind::AlreadyExists)?;
    expect_kind(Transfer::tree(&kv, "old", "old/d").rename().await, &ErrorKind::InvalidArgument)?;
    expect_kind(Transfer::key(&kv, "none", "some").copy().await, &ErrorKind::NotFound)?;
    ensure_eq!(kv.count("new").await?, 1);
    ensure!(Transfer::tree(&kv, "old", "new").overwrite(true).rename().await?.is_atomic);
    Transfer::key(&kv, "older", "copy").copy().await?;
    let all = kv.list("").await?;
    let shown: Vec<_> = all.iter().map(|pair| (&*pair.key, pair.text().unwrap_or_default())).collect();
    ensure_eq!(shown, [("copy", "3"), ("new/a", "1"), ("new/d/b", "2"), ("older", "3")]);
    ensure_eq!(all[1].modified_index, all[2].modified_index);
    Ok(())
}

pub(super) async fn a_large_move_copies_first(ctx: Ctx) -> Proof {
    let (kv, limits) = (ctx.open().await?, ctx.limits());
    // Too many keys, or too many bytes, whichever is less work.
    let (keys, bytes) = if limits.batch_ops < 500 { (limits.batch_ops, 1) } else { (9, limits.batch_bytes / 8) };
    fill(&ctx, "old", keys, &vec![7; bytes]).await?;
    let moved = Transfer::tree(&kv, "old", "new").rename().await?;
    ensure_eq!((moved.keys, moved.is_atomic), (keys as u64, false));
    ensure_eq!((kv.count("old").await?, kv.count("new").await?), (0, keys as u64));
    Ok(())
}
