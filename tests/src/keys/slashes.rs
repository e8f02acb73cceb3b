//! Tests of the option `trim_slashes`.

use kvdb_copy::Diff;
use kvdb_core::prelude::*;
use kvdb_recipes::Queue;
use kvdb_testsuite::help::{expect_kind, expect_next_key, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

tests! {
    EveryStore {
        "1.8 all spellings of a key or directory name the trimmed one" => keys;
    }
    EachKind {
        "1.8 a transaction sees its own write under another spelling" => transaction;
        "1.8 locks and recipes use the trimmed name", needs(LEASES) => locks_and_recipes;
    }
}

/// Opens a handle that trims, with stray slashes in its domain, and one that does not.
async fn handles(ctx: &Ctx) -> Proof<(Handle, Handle)> {
    let options = Options::new().set("trim_slashes", true);
    Ok((ctx.handle(ctx.backend().await?, &format!("/{}//", ctx.domain()), options)?, ctx.open().await?))
}

async fn keys(ctx: Ctx) -> Proof {
    let (kv, exact) = handles(&ctx).await?;
    let mut watch = kv.watch_tree("/a//").await?;
    for name in ["/a/b", "a/b/", "a//b"] {
        ensure_eq!(kv.put(name, name).await?.key, "a/b");
        ensure_eq!(kv.get(name).await?.map(|pair| pair.key), Some("a/b".to_owned()));
        ensure_eq!(expect_next_key(&mut watch, "a/b").await?.value, name);
    }
    ensure_eq!(exact.list("").names().await?, ["a/b"]);
    ensure_eq!(kv.list("/").names().await?, ["a/b"]);
    ensure_eq!(kv.keys("/a").await?, ["b"]);
    ensure!(kv.snapshot(&["/a"]).await?.get("/a/b").await?.is_some(), "the snapshot lacks the key");
    expect_kind(kv.put("/", "").await, &ErrorKind::InvalidArgument)?;
    ensure_eq!(kv.delete_tree("/a").await?, 1);
    Ok(())
}

async fn transaction(ctx: Ctx) -> Proof {
    let (kv, exact) = handles(&ctx).await?;
    let seen = kv.run_transaction(|tx| async move {
        tx.put("/a/b", "first")?;
        tx.put("a//b", "second")?;
        tx.get("a/b/").await
    });
    ensure_eq!(seen.await?.map(|pair| pair.value), Some("second".into()));
    ensure_eq!(exact.get("a/b").await?.map(|pair| pair.value), Some("second".into()));
    Ok(())
}

async fn locks_and_recipes(ctx: Ctx) -> Proof {
    let (kv, exact) = handles(&ctx).await?;
    let lock = kv.lock("/job").id("trimmed").await?;
    ensure_eq!(exact.lock_holder("job").await?.map(|holder| holder.id), Some("trimmed".to_owned()));
    lock.release().await?;

    Queue::new(&exact, "a/mail").put("hello").await?;
    let empty = kvdb::connect("mem:").await?;
    ensure!(Diff::new(&kv, &empty, "a//mail")?.next().await?.is_some(), "the job is no difference");
    let job = soon("the job", Queue::new(&kv, "/a//mail/").next()).await??;
    ensure_eq!(job.text(), Some("hello"));
    job.finish().await?;
    Ok(())
}
