//! Tests the leases of a key that is repeatedly written with a TTL (contract 6.11).

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::txn::put;
use kvdb_core::{CallOptions, Handle, LeaseId, Options};
use kvdb_testsuite::help::eventually;
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

tests! {
    EveryStore {
        "6.11 a key that is rewritten with a TTL keeps nine leases", needs(TTL|LEASES|LEASE_INFO) => bounded;
        "6.11 a replaced lease stays if it has a key, is renewed or was granted to a caller", needs(TTL|LEASES|SHARED_LEASES), tags(TimingInSoak) => in_use;
    }
}

const TTL: Duration = Duration::from_secs(600);
const KEPT: usize = 9;

async fn rewrite(kv: &Handle) -> Proof<LeaseId> {
    Ok(kv.put("key", "1").ttl(TTL).await?.lease.expect("a TTL has a lease"))
}

async fn bounded(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    for _ in 0..15 {
        ensure!(kv.txn().then(put("key", "0").ttl(TTL)).await?.succeeded);
        rewrite(&kv).await?;
    }
    let live = || tap.record.grants().len() - tap.record.revokes().len();
    eventually("the replaced leases are revoked", async || Ok(live() <= KEPT)).await?;
    ensure!(kv.get("key").await?.is_some());
    Ok(())
}

async fn in_use(ctx: Ctx) -> Proof {
    let ((kv, tap), other) = (Tap::open(&ctx, Options::new()).await?, ctx.open().await?);
    let granted = kv.lease_grant(TTL, CallOptions::default()).await?;
    kv.put("key", "0").lease(&granted).await?;
    ensure!(kv.txn().then(put("key", "0").ttl(TTL)).then(put("twin", "0").ttl(TTL)).await?.succeeded);
    other.put("guest", "0").lease(&rewrite(&kv).await?).await?;
    let renewed = rewrite(&kv).await?;
    // A renewal shows in the remaining time, which etcd reports in whole seconds.
    tokio::time::sleep(Duration::from_secs(3)).await;
    other.lease_keep_alive(&renewed, CallOptions::default()).await?;
    let unused = rewrite(&kv).await?;
    for _ in 0..KEPT {
        rewrite(&kv).await?;
    }
    // The handle infers a renewal from the remaining time, which a stall distorts.
    let is_exact = crate::harness::tables::checks_timing(&ctx) || !ctx.has(Capabilities::LEASE_INFO);
    if is_exact && ctx.has(Capabilities::LEASE_INFO) {
        eventually("the unused lease is revoked", async || Ok(tap.record.revokes().contains(&unused))).await?;
    }
    for key in ["key", "twin", "guest"] {
        ensure!(kv.get(key).await?.is_some(), "{key} is gone");
    }
    if is_exact {
        ensure_eq!(tap.record.revokes(), Vec::from_iter(ctx.has(Capabilities::LEASE_INFO).then_some(unused)));
    }
    Ok(())
}
