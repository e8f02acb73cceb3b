//! Tests what `LockInspector` lists besides plain holders and waiters (contract 8.14).

use std::time::Duration;

use futures_util::StreamExt as _;
use kvdb_core::LockLayout;
use kvdb_core::backend::Scan;
use kvdb_core::prelude::*;
use kvdb_recipes::{Election, LockInspector, LockManager, Queue, Semaphore};
use kvdb_testsuite::help::{eventually, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

pub(super) async fn kinds(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let lock = LockManager::new(&kv, "managed", "node-7", ctx.ttl(Duration::from_secs(30)))?.create("42");
    lock.acquire().await?;
    let _plain = (kv.lock("plain").value("why").await?, kv.lock("plain/turn").await?);
    let mut named = Election::new(&kv, "named").campaign("one:80").await?;
    let mut unnamed = Election::new(&kv, "unnamed").campaign("").await?;
    named.elected().await?;
    unnamed.elected().await?;
    // In the layout `etcd` the keys of locks are visible, and a value is stored without the kind.
    let valued = if kv.count("plain").await? > 0 { "election" } else { "lock" };
    let (managed, plain) = (format!("managed/42 {valued}"), format!("plain {valued}"));
    let (queue, inspector) = (Queue::new(&kv, "q"), LockInspector::new(&kv));
    tokio::select! {
        job = queue.next() => panic!("the worker does not wait: {:?}", job.err()),
        checked = async {
            eventually("the worker waits", async || Ok(inspector.list().await?.len() == 6)).await?;
            let all = inspector.list().await?;
            ensure_eq!(
                all.iter().map(|lock| format!("{} {}", lock.name, lock.kind())).collect::<Vec<_>>(),
                [&*managed, "named election", &*plain, "plain/turn lock", "q/turn worker", "unnamed election"]
            );
            Proof::Ok(())
        } => checked,
    }
}

pub(super) async fn other_domains(ctx: Ctx) -> Proof {
    let inside = |name: &str| format!("{}/{name}", ctx.domain());
    let (kv, app, deep) = (ctx.open().await?, ctx.open_in(&inside("app")).await?, ctx.open_in(&inside("a/b")).await?);
    let inspector = LockInspector::new(&kv);
    app.put("key", "value").await?;
    let _own = kv.lock("own").layout(LockLayout::Kvdb).await?;
    ensure!(inspector.other_domains().await?.is_empty());
    let first = deep.lock("x/y").layout(LockLayout::Kvdb).await?;
    let _second = app.lock("one").layout(LockLayout::Kvdb).await?;
    ensure_eq!(inspector.other_domains().await?, [inside("a/b"), inside("app")]);
    first.release().await?;
    ensure_eq!(inspector.other_domains().await?, [inside("app")]);
    ensure_eq!(inspector.list().await?.len(), 1);
    ensure!(inspector.scope().contains(ctx.domain()), "{}", inspector.scope());
    Ok(())
}

/// Ends the lease of a lock's only holder, as Consul does when a node is deregistered.
async fn end_lease(ctx: &Ctx, name: &str) -> Proof {
    let store = ctx.backend().await?;
    let page = store.list(&ctx.lock_keys(name), &Scan::default()).next().await.transpose()?;
    for lease in page.into_iter().flat_map(|page| page.entries).filter_map(|entry| entry.lease) {
        store.revoke(&lease).await?;
    }
    Ok(())
}

pub(super) async fn lock_delay(ctx: Ctx) -> Proof {
    let ttl = ctx.short_ttl();
    let delay = super::delay(&ctx, ttl).await?;
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let inspector = LockInspector::new(&other);
    let _lock = kv.lock("job").id("gone").ttl(ttl).await?;
    let _permit = Semaphore::new(&kv, "pool", 2)?.acquire().id("gone").ttl(ttl).await?;
    end_lease(&ctx, "job").await?;
    let all = inspector.list().await?;
    if delay.is_zero() {
        ensure!(all.iter().all(|lock| lock.delayed.is_empty()), "a store without a lock delay lists one: {all:?}");
        return Ok(());
    }
    ensure_eq!(all.len(), 2);
    ensure!(all[0].holders.is_empty() && all[0].waiters.is_empty());
    ensure_eq!((&*all[0].delayed[0].id, all[0].kind(), all[1].kind()), ("gone", "lock", "semaphore"));

    // The former holder still has one of the two permits.
    let pool = Semaphore::new(&other, "pool", 2)?;
    let first = soon("a free permit", pool.acquire().into_future()).await??;
    let second = tokio::spawn(async move { pool.acquire().await.map(drop) });
    eventually("the second one waits", async || Ok(inspector.list().await?[1].waiters.len() == 1)).await?;
    second.abort();
    first.release().await?;
    tokio::time::sleep(delay).await;
    eventually("the lock is free", async || Ok(inspector.list().await?.is_empty())).await?;
    Ok(())
}
