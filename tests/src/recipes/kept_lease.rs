//! Tests leases that are kept alive in the background, and how their loss is reported (contract 13.17).

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_testsuite::help::{eventually, soon};
use kvdb_testsuite::tap::{Call, Tap};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

use crate::harness::tables::{checks_timing, surviving_ttl};

pub(super) async fn stays(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let ttl = surviving_ttl(&ctx);
    let lease = kv.lease(ttl).keep_alive().await?;
    for key in ["a", "b"] {
        kv.put(key, "1").lease(&lease).await?;
    }
    if checks_timing(&ctx) {
        tokio::time::sleep(lease.ttl + ctx.limits().ttl_slack).await;
    }
    ensure!(!lease.is_lost() && other.get("a").await?.is_some(), "the lease has ended");
    lease.close().await?;
    ensure_eq!((other.get("a").await?, other.get("b").await?), (None, None));
    let dropped = kv.lease(ttl).keep_alive().await?;
    kv.put("a", "1").lease(&dropped).await?;
    drop(dropped);
    eventually("the key goes with its lease", async || Ok(other.get("a").await?.is_none())).await
}

pub(super) async fn lost(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let ttl = ctx.short_ttl();
    let revoked = kv.lease(ctx.ttl(Duration::from_secs(15))).keep_alive().await?;
    kv.revoke(&revoked).await?;
    soon("the loss of a lease that somebody revoked", revoked.lost()).await?;
    revoked.close().await?;
    let cut_off = kv.lease(ttl).keep_alive().await?;
    tap.faults.die();
    soon("the loss of a lease that is out of reach", cut_off.lost()).await?;
    ensure!(cut_off.is_lost(), "reported and yet not lost");
    tap.faults.revive();
    let closed = kv.lease(ttl).keep_alive().await?;
    kv.close().await?;
    soon("the loss by a close", closed.lost()).await?;
    Ok(())
}

pub(super) async fn granted_after_an_outage(ctx: Ctx) -> Proof {
    let ttl = ctx.short_ttl();
    let (kv, tap) = Tap::open(&ctx, Options::new().timeout(ttl * 10)).await?;
    tap.faults.refuse_from_now(&[Call::Grant]);
    let outage = async {
        tokio::time::sleep(ttl * 2).await;
        tap.faults.heal(&[Call::Grant]);
    };
    let (lease, ()) = tokio::join!(kv.lease(ttl).keep_alive(), outage);
    ensure!(!lease?.is_lost(), "the wait for the grant counts against the lease");
    Ok(())
}
