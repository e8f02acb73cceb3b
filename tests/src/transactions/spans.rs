//! Tests transactions that read or delete prefixes and ranges (contract 4.10).

use kvdb_core::TxnResult;
use kvdb_core::prelude::*;
use kvdb_core::txn::{Span, delete_all, list, present, put};
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

fn prefix(text: &str) -> Span {
    Span::TextPrefix(text.to_owned())
}

fn names(result: &TxnResult) -> Vec<&str> {
    match result {
        TxnResult::List(pairs) => pairs.iter().map(|pair| pair.key.as_str()).collect(),
        _ => vec!["not a list"],
    }
}

pub(super) async fn read_and_deleted(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    for key in ["a", "app", "app/1", "apps", "b", "c"] {
        kv.put(key, "1").await?;
    }
    let skipped = kv.txn().when(present("none")).then(delete_all(prefix(""))).otherwise(list(prefix("app/"))).await?;
    ensure_eq!(names(&skipped.results[0]), ["app/1"]);
    let txn = kv.txn().then(list(Span::Range("app".into(), Some("b".into())))).then(delete_all(prefix("app")));
    let reply = txn.then(put("done", "1")).then(list(Span::Range("b".into(), None))).await?;
    ensure_eq!(names(&reply.results[0]), ["app", "app/1", "apps"]);
    ensure_eq!(reply.results[1], TxnResult::DeletedAll(3));
    ensure_eq!(names(&reply.results[3]), ["b", "c", "done"]);

    let overlap = kv.txn().then(delete_all(prefix("b"))).then(put("b/1", "1")).await;
    expect_kind(overlap, &ErrorKind::InvalidArgument)?;
    let backwards = kv.txn().then(delete_all(Span::Range("c".into(), Some("a".into())))).await;
    expect_kind(backwards, &ErrorKind::InvalidArgument)?;
    ensure_eq!(kv.list("").names().await?, ["a", "b", "c", "done"]);
    Ok(())
}

pub(super) async fn spare_locks(ctx: Ctx) -> Proof {
    let (kv, inner) = (ctx.open().await?, ctx.open_in(&format!("{}/inner", ctx.domain())).await?);
    let (own, nested) = (kv.lock("job").await?, inner.lock("job").await?);
    kv.put("a", "1").await?;
    inner.put("a", "1").await?;
    let reply = kv.txn().fenced_by(&own).then(list(prefix(""))).then(delete_all(prefix(""))).await?;
    ensure_eq!(names(&reply.results[0]), ["a", "inner/a"]);
    ensure_eq!(reply.results[1], TxnResult::DeletedAll(2));
    ensure!(kv.txn().when(own.fence()).when(nested.fence()).await?.succeeded, "a lock was deleted");
    Ok(())
}

pub(super) async fn unsupported(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let refused = kv.txn().then(put("done", "1")).then(delete_all(prefix("app/"))).await;
    expect_kind(refused, &ErrorKind::Unsupported(Capabilities::NATIVE_TXN))?;
    ensure_eq!(kv.get("done").await?, None);
    Ok(())
}
