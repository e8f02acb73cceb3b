//! Tests locks and queues on a store that has lost its latest writes (contract 8.17). The tests simulate the loss by
//! undoing those writes through the backend.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Batch, Entry, Feed, KeyRange, LockLayout, Op, Options, Scan, WatchSpec};
use kvdb_recipes::Queue;
use kvdb_testsuite::decorate::Without;
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::sync::watch;

use super::queued;

/// Opens a handle and returns its backend, too. Some stores only let the client that has granted a lease use it.
async fn open(ctx: &Ctx) -> Proof<(Handle, Arc<dyn Backend>)> {
    let store = ctx.backend().await?;
    Ok((ctx.handle(Arc::clone(&store), ctx.domain(), Options::new())?, store))
}

async fn entries(store: &dyn Backend, range: &KeyRange) -> Proof<Vec<Entry>> {
    let (mut pages, mut entries) = (store.list(range, &Scan::default()), Vec::new());
    while let Some(page) = pages.next().await {
        entries.extend(page?.entries);
    }
    Ok(entries)
}

/// Returns the keys of a lock in kvdb's layout, whatever the layout of the handles is.
async fn lock_entries(ctx: &Ctx, store: &dyn Backend, name: &str) -> Proof<Vec<Entry>> {
    entries(store, &KeyRange::prefix(ctx.absolute(&format!("_kvdb/lock/{name}/")).as_bytes())).await
}

/// Writes entries again, with their leases.
async fn put_back(store: &dyn Backend, entries: Vec<Entry>) -> Proof {
    ensure!(!entries.is_empty(), "no key is put back, so that this proves nothing");
    let put = |Entry { key, value, lease, .. }| Op::Put { key, value, lease, previous: false };
    store.commit(&Batch { guards: Vec::new(), ops: entries.into_iter().map(put).collect() }).await?;
    Ok(())
}

/// Takes and releases a lock, and returns the keys that it had.
async fn released(ctx: &Ctx, (kv, store): (&Handle, &dyn Backend), name: &str, ttl: Duration) -> Proof<Vec<Entry>> {
    let lock = kv.lock(name).layout(LockLayout::Kvdb).ttl(ttl).await?;
    let keys = lock_entries(ctx, store, name).await?;
    lock.release().await?;
    Ok(keys)
}

pub(super) async fn release(ctx: Ctx) -> Proof {
    release_among(ctx, 0).await
}

pub(super) async fn release_among_many(ctx: Ctx) -> Proof {
    release_among(ctx, 20).await
}

async fn release_among(ctx: Ctx, others: usize) -> Proof {
    let ((kv, store), ttl) = (open(&ctx).await?, ctx.short_ttl());
    let beside = kv.lock("beside").layout(LockLayout::Kvdb).ttl(ttl).await?;
    let keys = released(&ctx, (&kv, &*store), "job", ttl).await?;
    for n in 0..others {
        released(&ctx, (&kv, &*store), &format!("other/{n}"), ttl).await?;
    }
    if let Some(lease) = &beside.lease {
        kv.put("data", "1").lease(lease).await?;
    }
    put_back(&*store, keys).await?;
    eventually("the keys are deleted", async || Ok(lock_entries(&ctx, &*store, "job").await?.is_empty())).await?;
    ctx.open().await?.try_lock("job").layout(LockLayout::Kvdb).await?.release().await?;
    ensure!(kv.get("data").await?.is_some(), "a user's key on the same lease was deleted");
    kv.put("fenced", "1").fenced_by(&beside).await?;
    Ok(())
}

/// Without `lease_info`, a handle lists the directories of its released locks, and remembers only the first few of them.
pub(super) async fn release_after_many(ctx: Ctx) -> Proof {
    let store = Arc::new(Without::new(ctx.backend().await?, Capabilities::LEASE_INFO));
    let (kv, ttl) = (ctx.handle(store.clone(), ctx.domain(), Options::new())?, ctx.short_ttl());
    let beside = kv.lock("beside").layout(LockLayout::Kvdb).ttl(ttl).await?;
    for n in 0..20 {
        released(&ctx, (&kv, &*store), &format!("other/{n}"), ttl).await?;
    }
    put_back(&*store, released(&ctx, (&kv, &*store), "job", ttl).await?).await?;
    eventually("the keys are deleted", async || Ok(lock_entries(&ctx, &*store, "job").await?.is_empty())).await?;
    ensure!(beside.is_held(), "the keys were deleted by the end of their lease");
    Ok(())
}

pub(super) async fn reused_id(ctx: Ctx) -> Proof {
    // Behind a decorator, even a store with `lock_queues` reuses ids.
    let store = Arc::new(Without::new(ctx.backend().await?, Capabilities::empty()));
    let kv = ctx.handle(store.clone(), ctx.domain(), Options::new())?;
    let ttl = ctx.ttl(Duration::from_secs(600));
    let keys = released(&ctx, (&kv, &*store), "job", ttl).await?;
    put_back(&*store, keys).await?;
    let lock = kv.try_lock("job").layout(LockLayout::Kvdb).ttl(ttl).await?;
    kv.put("fenced", "1").fenced_by(&lock).await?;
    lock.release().await?;
    ensure_eq!(lock_entries(&ctx, &*store, "job").await?.len(), 0, "keys that are left");
    Ok(())
}

pub(super) async fn enqueue(ctx: Ctx) -> Proof {
    let ((kv, tap), store) = (Tap::open(&ctx, Options::new()).await?, ctx.backend().await?);
    let holder = ctx.open().await?.lock("job").await?;
    let before = entries(&*store, &ctx.lock_keys("job")).await?;
    let waiter = tokio::spawn(async move { kv.lock("job").wait(Duration::MAX).await });
    eventually("the waiter watches", async || Ok(tap.record.open_feeds() == 1)).await?;
    let mut added = entries(&*store, &ctx.lock_keys("job")).await?;
    added.retain(|entry| before.iter().all(|old| old.key != entry.key));
    let ops = added.into_iter().map(|entry| Op::Delete { key: entry.key, previous: false }).collect();
    store.commit(&Batch { guards: Vec::new(), ops }).await?;
    tap.faults.break_feeds();
    expect_kind(soon("the waiter gets the error", waiter).await??, &ErrorKind::LockLost)?;
    ensure!(holder.is_held(), "the holder has lost the lock");
    Ok(())
}

pub(super) async fn unseen_release(ctx: Ctx) -> Proof {
    let (is_down, down) = watch::channel(false);
    let store = Arc::new(Rewound { inner: ctx.backend().await?, down });
    let (kv, tap) = Tap::new(store).serve(&ctx, Options::new())?;
    let holder = ctx.open().await?.lock("job").layout(LockLayout::Kvdb).await?;
    let waiter = tokio::spawn(async move { kv.lock("job").layout(LockLayout::Kvdb).wait(Duration::MAX).await });
    eventually("the waiter watches", async || Ok(tap.record.open_feeds() == 1)).await?;
    is_down.send_replace(true);
    eventually("the watch is broken", async || Ok(tap.record.open_feeds() == 0)).await?;
    holder.release().await?;
    is_down.send_replace(false);
    soon("the waiter is served", waiter).await???.release().await?;
    ensure_eq!(queued(&ctx, "job").await?, 0, "waiters that are left");
    Ok(())
}

pub(super) async fn finished_job(ctx: Ctx) -> Proof {
    let (kv, store) = open(&ctx).await?;
    let queue = Queue::new(&kv, "q").ttl(ctx.short_ttl());
    let id = queue.put("first").await?;
    let job = queue.next().await?;
    let keys = entries(&*store, &KeyRange::prefix(ctx.absolute("q/").as_bytes())).await?;
    job.finish().await?;
    // The next job has the lease of the first.
    queue.put("second").await?;
    let second = queue.next().await?;
    put_back(&*store, keys).await?;
    let again = soon("the job comes again", Queue::new(&ctx.open().await?, "q").next()).await??;
    ensure_eq!((&again.id, again.attempt), (&id, 2));
    again.finish().await?;
    Ok(second.finish().await?)
}

pub(super) async fn watch_lock(ctx: Ctx) -> Proof {
    let (kv, store) = open(&ctx).await?;
    let queue = Queue::new(&kv, "waiting");
    let next = |queue: Queue| tokio::spawn(async move { queue.next().await });
    let waiters = async || Ok::<_, kvdb_testsuite::Failure>(lock_entries(&ctx, &*store, "waiting/turn").await?.len());
    // A worker of another queue keeps the lease of the watch locks in use.
    let idle = next(Queue::new(&kv, "idle"));
    let worker = next(queue.clone());
    eventually("the worker waits", async || Ok(waiters().await? == 1)).await?;
    let keys = lock_entries(&ctx, &*store, "waiting/turn").await?;
    queue.put("first").await?;
    soon("the first job", worker).await???.finish().await?;
    eventually("the worker has left", async || Ok(waiters().await? == 0)).await?;
    put_back(&*store, keys).await?;
    let worker = next(Queue::new(&ctx.open().await?, "waiting"));
    queue.put("second").await?;
    soon("the second job", worker).await???.finish().await?;
    idle.abort();
    Ok(())
}

/// A restored store that has passed the revision of its watches again: they miss what happened while it was down.
#[derive(Debug)]
struct Rewound {
    inner: Arc<dyn Backend>,
    down: watch::Receiver<bool>,
}

impl Decorator for Rewound {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities().difference(Capabilities::NATIVE_TXN | Capabilities::LEASE_INFO)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let mut down = self.down.clone();
        let _ = down.wait_for(|down| !down).await;
        let Feed { revision, changes } = self.inner.watch(&WatchSpec::new(spec.range.clone(), None, false)).await?;
        let broken = async move { down.wait_for(|down| *down).await.is_ok() };
        Ok(Feed { revision, changes: changes.take_until(broken).boxed() })
    }
}
