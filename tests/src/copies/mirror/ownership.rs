//! Tests which keys of the target a mirror takes for its own copies, and may therefore delete without `delete()`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvdb_copy::Mirror;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::details;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Batch, Limits, Op, Outcome};
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::time::sleep;

tests! {
    Simulator {
        "a mirror adopts no foreign key if the source only has a lock", needs(LEASES) => lock_in_the_source;
        "a mirror adopts no foreign key if it only deletes or skips keys", needs(LEASES) => deletions;
        "a mirror adopts no foreign key that is written during an idle comparison", needs(LEASES) => idle_comparison;
        "a mirror owns the copies of a split commit whose reply is lost", needs(LEASES) => split_commit;
        "a mirror owns a copy that is too large to share a commit with the position", needs(LEASES) => large_copy;
        "a mirror owns a large copy that it wrote just before a comparison failed", needs(LEASES) => resumed_copy;
        "a mirror adopts no foreign key if its resumed copy fails", needs(LEASES|REVISION_READS|WATCH_RESUME) => rejected_copy;
        "a mirror adopts no foreign key after its target has moved to lower revisions", needs(LEASES) => moved_target;
    }
}

/// Longer than the interval at which an idle mirror saves its position.
const IDLE: Duration = Duration::from_secs(11);

/// Runs the mirror while `work` runs, and until the mirror has had time to apply its changes.
async fn while_following(mirror: Mirror, work: impl Future<Output = Result<()>>) -> Proof {
    let work = async {
        sleep(IDLE).await;
        work.await?;
        sleep(IDLE).await;
        Ok(())
    };
    tokio::select! {
        ended = mirror.run() => ended.map(drop)?,
        worked = work => return worked,
    }
    Err(Error::new(ErrorKind::Internal, "the mirror has ended").into())
}

async fn protects_foreign_key(from: &Handle, to: &Handle) -> Proof {
    let error = expect_kind(Mirror::new(from, to).compare().once().run().await, &ErrorKind::NotEmpty)?;
    ensure!(error.message().contains("delete 1 and overwrite 0"), "{error}");
    ensure!(to.get("foreign").await?.is_some());
    Ok(())
}

/// A source with an id, without which a mirror doesn't trust its earlier position.
#[derive(Debug)]
struct Identified(Arc<dyn Backend>);

impl Decorator for Identified {
    fn inner(&self) -> &dyn Backend {
        &*self.0
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![(details::STORE, "source".to_owned())]
    }
}

async fn lock_in_the_source(ctx: Ctx) -> Proof {
    let from = ctx.open_over(Options::new(), Identified).await?;
    let to = kvdb::connect("mem:").await?;
    from.put_many([("kept", "1"), ("obsolete", "1")]).await?;
    while_following(Mirror::new(&from, &to), async {
        to.put("foreign", "1").await?;
        sleep(IDLE).await;
        from.lock("nightly").await?.release().await
    })
    .await?;
    from.delete("obsolete").await?;
    protects_foreign_key(&from, &to).await?;
    to.delete("foreign").await?;
    Mirror::new(&from, &to).compare().once().run().await?;
    ensure_eq!(to.list("").names().await?, ["kept"]);
    Ok(())
}

async fn deletions(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put_many([("kept", "1"), ("obsolete", "1")]).await?;
    while_following(Mirror::new(&from, &to).skip_leased(), async {
        to.put("foreign", "1").await?;
        from.put("session", "1").ttl(Duration::from_secs(3_600)).await?;
        from.delete("obsolete").await.map(drop)
    })
    .await?;
    ensure_eq!(to.list("").names().await?, ["foreign", "kept"]);
    protects_foreign_key(&from, &to).await
}

/// A target that another program writes to just before the mirror records the end of a comparison.
#[derive(Debug)]
struct Interrupted {
    inner: Arc<dyn Backend>,
    other: Handle,
}

impl Decorator for Interrupted {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities().difference(Capabilities::NATIVE_TXN)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        if format!("{batch:?}").contains(r#"\"copied\":null"#) {
            self.other.put("foreign", "1").await?;
        }
        self.inner.commit(batch).await
    }
}

async fn idle_comparison(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    for store in [&from, &to] {
        store.put_many([("kept", "1"), ("obsolete", "1")]).await?;
    }
    let interrupted = ctx.open_over(Options::new(), |inner| Interrupted { inner, other: to.clone() }).await?;
    Mirror::new(&from, &interrupted).once().run().await?;
    // The comparison has found `obsolete` in both stores, so that key counts as a copy.
    from.delete("obsolete").await?;
    protects_foreign_key(&from, &to).await
}

/// A target with small commits. Once it has applied a write to a key below `new/`, it loses the reply and stays down.
#[derive(Debug)]
struct Cramped {
    inner: Arc<dyn Backend>,
    fails: bool,
    is_down: AtomicBool,
}

impl Cramped {
    const OPS: usize = 3;
    const BYTES: usize = 4_096;

    async fn open(ctx: &Ctx, fails: bool) -> Proof<Handle> {
        Ok(ctx.open_over(Options::new(), |inner| Self { inner, fails, is_down: AtomicBool::new(false) }).await?)
    }
}

impl Decorator for Cramped {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities().difference(Capabilities::NATIVE_TXN)
    }

    fn limits(&self) -> Limits {
        let mut limits = self.inner.limits();
        limits.batch_bytes = Self::BYTES;
        limits
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let down = || Error::new(ErrorKind::Unavailable, "the store is down");
        if self.is_down.load(Ordering::SeqCst) {
            return Err(down());
        }
        if batch.ops.len() > Self::OPS {
            return Err(Error::new(ErrorKind::TooLarge { limit: Self::OPS }, "the batch replaces too much"));
        }
        let outcome = self.inner.commit(batch).await?;
        let is_new = |op: &Op| matches!(op, Op::Put { key, .. } if key.to_string().contains("new/"));
        if self.fails && batch.ops.iter().any(is_new) {
            self.is_down.store(true, Ordering::SeqCst);
            return Err(down().with_retry(Retry::Ambiguous));
        }
        Ok(outcome)
    }
}

/// Returns a source whose mirror in `to` has last saved only its position.
async fn source_of_an_idle_mirror(to: &Handle) -> Proof<Handle> {
    let from = kvdb::connect("mem:").await?;
    from.put("kept", "1").await?;
    Mirror::new(&from, to).once().run().await?;
    from.lock("nightly").await?.release().await?;
    Mirror::new(&from, to).once().run().await?;
    Ok(from)
}

async fn deletes_new_copies(from: &Handle, to: &Handle) -> Proof {
    from.delete_tree("new").await?;
    Mirror::new(from, to).compare().once().run().await?;
    ensure_eq!(to.list("").names().await?, ["kept"]);
    Ok(())
}

async fn split_commit(ctx: Ctx) -> Proof {
    let to = ctx.open().await?;
    let from = source_of_an_idle_mirror(&to).await?;
    from.put_many((0..8).map(|number| (format!("new/{number}"), "1"))).await?;
    let failing = Cramped::open(&ctx, true).await?;
    ensure!(Mirror::new(&from, &failing).once().run().await.is_err());
    ensure_eq!(to.count("new").await?, 2);
    drop(failing);
    sleep(6 * IDLE).await;
    deletes_new_copies(&from, &to).await
}

async fn large_copy(ctx: Ctx) -> Proof {
    let to = Cramped::open(&ctx, false).await?;
    let from = source_of_an_idle_mirror(&to).await?;
    from.put("new/large", vec![0; Cramped::BYTES - 200]).await?;
    Mirror::new(&from, &to).once().run().await?;
    ensure_eq!(to.count("new").await?, 1);
    deletes_new_copies(&from, &to).await
}

async fn resumed_copy(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = Cramped::open(&ctx, false).await?;
    let large = vec![0; Cramped::BYTES - 200];
    from.put("kept", large.clone()).await?;
    Mirror::new(&from, &to).once().run().await?;
    let older_copy = to.get("kept").await?.map(|pair| pair.modified_index);
    from.put("new/large", large).await?;
    let failing = Cramped::open(&ctx, true).await?;
    ensure!(Mirror::new(&from, &failing).compare().once().run().await.is_err());
    ensure_eq!(to.count("new").await?, 1);
    drop(failing);
    sleep(6 * IDLE).await;
    Mirror::new(&from, &to).once().run().await?;
    ensure_eq!(to.get("kept").await?.map(|pair| pair.modified_index), older_copy);
    deletes_new_copies(&from, &to).await
}

/// Only a source with history can resume a copy. With any other, `delete()` starts a comparison, which adopts every key.
async fn rejected_copy(ctx: Ctx) -> Proof {
    let from = ctx.open_over(Options::new(), Identified).await?;
    let to = kvdb::connect("mem:?max_value_bytes=2000").await?;
    from.put("big", vec![0; 3_000]).await?;
    from.put("kept", "1").await?;
    ensure!(Mirror::new(&from, &to).once().run().await.is_err());
    to.put("foreign", "1").await?;
    ensure!(Mirror::new(&from, &to).delete().once().run().await.is_err());
    from.delete("big").await?;
    protects_foreign_key(&from, &to).await
}

/// A target whose positions name revisions that it hasn't reached, as if its keys had been copied from an older server.
#[derive(Debug)]
struct Moved(Arc<dyn Backend>);

impl Decorator for Moved {
    fn inner(&self) -> &dyn Backend {
        &*self.0
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities().difference(Capabilities::NATIVE_TXN)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let mut batch = batch.clone();
        for op in &mut batch.ops {
            if let Op::Put { value, .. } = op {
                *value = String::from_utf8_lossy(value).replace(r#""own":[0,"#, r#""own":[0,1000"#).into();
            }
        }
        self.0.commit(&batch).await
    }
}

async fn moved_target(ctx: Ctx) -> Proof {
    let to = ctx.open().await?;
    let from = source_of_an_idle_mirror(&ctx.open_over(Options::new(), Moved).await?).await?;
    to.put("foreign", "1").await?;
    protects_foreign_key(&from, &to).await?;
    // Saving the position must not keep the old server's revision either.
    from.lock("nightly").await?.release().await?;
    Mirror::new(&from, &to).once().run().await?;
    protects_foreign_key(&from, &to).await
}
