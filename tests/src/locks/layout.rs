//! Tests that stores reject the etcd and portworx/kvdb lock layouts if they don't support them (contract 8.12, 8.13).

use kvdb_core::prelude::*;
use kvdb_core::{LockLayout, Options};
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Ctx, Proof, ensure};

pub(super) async fn etcd_unsupported(ctx: Ctx) -> Proof {
    unsupported(&ctx, LockLayout::Etcd, Capabilities::ETCD_LOCKS).await
}

pub(super) async fn portworx_unsupported(ctx: Ctx) -> Proof {
    unsupported(&ctx, LockLayout::Portworx, Capabilities::PORTWORX_LOCKS).await
}

/// Checks that a layout is refused with the reason, for a handle and for a single lock.
async fn unsupported(ctx: &Ctx, layout: LockLayout, lacking: Capabilities) -> Proof {
    let kind = ErrorKind::Unsupported(lacking);
    let error = expect_kind(ctx.open_with(Options::new().lock_layout(layout)).await, &kind)?;
    ensure!(error.to_string().contains(&format!("`{layout}`")), "the text does not name the option: {error}");
    let kv = ctx.open().await?;
    expect_kind(kv.lock("job").layout(layout).await, &kind)?;
    kv.lock("job").layout(LockLayout::Kvdb).await?.release().await?;
    Ok(())
}
