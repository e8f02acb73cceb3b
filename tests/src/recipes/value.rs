//! Tests watching a single value, including invalid values and outages (contract 13.18).

use kvdb_core::ValueWatch;
use kvdb_core::prelude::*;
use kvdb_testsuite::help::{expect_kind, soon};
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

async fn next(values: &mut ValueWatch<u16>) -> Proof<Option<u16>> {
    Ok(soon("a value", values.next()).await??)
}

pub(super) async fn changes(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let mut values = kv.watch_value::<u16>("port");
    ensure_eq!(next(&mut values).await?, None);
    other.put("port", "80").await?;
    ensure_eq!(next(&mut values).await?, Some(80));
    other.put("port", "\"secret\"").await?;
    let bad = expect_kind(soon("a value", values.next()).await?, &ErrorKind::Serialization)?;
    ensure!(bad.to_string().contains("expected u16") && !format!("{bad:?}").contains("secret"), "{bad:?}");
    other.put("port", "81").await?;
    ensure_eq!(next(&mut values).await?, Some(81));
    other.delete("port").await?;
    ensure_eq!(next(&mut values).await?, None);
    kv.close().await?;
    expect_kind(soon("the close", values.next()).await?, &ErrorKind::Closed)?;
    Ok(())
}

pub(super) async fn reconnects(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let other = ctx.open().await?;
    other.put("port", "80").await?;
    let mut values = kv.watch_value::<u16>("port");
    ensure_eq!(next(&mut values).await?, Some(80));
    tap.faults.die();
    tap.faults.revive();
    // An unchanged value is not delivered again.
    other.put("port", "81").await?;
    ensure_eq!(next(&mut values).await?, Some(81));
    tap.faults.die();
    other.put("port", "82").await?;
    tap.faults.revive();
    ensure_eq!(next(&mut values).await?, Some(82));
    Ok(())
}

pub(super) async fn live(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let mut port = kv.live_value::<u16>("port").await?;
    ensure_eq!(*port.borrow_and_update(), 0);
    other.put("port", "80").await?;
    soon("a value", port.changed()).await??;
    ensure_eq!(*port.borrow_and_update(), 80);
    // The bad one is skipped.
    other.put("port", "no number").await?;
    other.put("port", "81").await?;
    soon("a value", port.changed()).await??;
    ensure_eq!(*port.borrow_and_update(), 81);
    other.delete("port").await?;
    soon("a value", port.changed()).await??;
    ensure_eq!(*port.borrow_and_update(), 0);
    kv.close().await?;
    ensure!(soon("the end", port.changed()).await?.is_err(), "a value after the end");
    other.put("port", "no number").await?;
    expect_kind(other.live_value::<u16>("port").await, &ErrorKind::Serialization)?;
    let mut port = other.live_value_with_default("port", 443).await?;
    ensure_eq!(*port.borrow_and_update(), 443);
    other.put("port", "80").await?;
    soon("a value", port.changed()).await??;
    ensure_eq!(*port.borrow_and_update(), 80);
    Ok(())
}
