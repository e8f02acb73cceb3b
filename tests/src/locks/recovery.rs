//! Tests the recovery delay (contract 8.18). The tests that involve lost writes are in `kvdb-sim`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_copy::Mirror;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Batch, Outcome};
use kvdb_recipes::{Queue, history};
use kvdb_testsuite::decorate::Without;
use kvdb_testsuite::help::{expect_error, fill, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

tests! {
    EveryStore {
        "8.18 the valid_until of a new holder is at most one TTL and one recovery delay ahead", needs(LEASES) => is_capped;
    }
    Simulator {
        "a tree is written and deleted although the store refuses batches for their size" => large_values;
        "a mirror deletes keys although the store refuses batches for their size", needs(LEASES) => large_values_in_a_mirror;
        "a history begins behind a gap on a store without past reads", needs(COMPACT) => history_after_a_gap;
    }
}

/// Opens a handle, with this recovery delay on Redis. Returns the store's delay, if it has one.
async fn open(ctx: &Ctx, delay: Duration) -> Proof<(Handle, Option<Duration>)> {
    let option = (ctx.store().name() == "redis").then_some(("recovery_delay", delay.as_secs()));
    let store = ctx.connect(&option.into_iter().collect()).await?;
    let reported = store.facts().recovery.map(|recovery| recovery.delay).filter(|delay| !delay.is_zero());
    ensure!(option.is_none() || reported == Some(delay), "the recovery delay is {reported:?}");
    Ok((ctx.handle(store, ctx.domain(), Options::new())?, reported))
}

fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

async fn is_capped(ctx: Ctx) -> Proof {
    let ttl = ctx.ttl(Duration::from_secs(600));
    let (kv, delay) = open(&ctx, Duration::from_secs(8)).await?;
    let queue = Queue::new(&kv, "q").ttl(ttl);
    queue.put("job").await?;
    let lock = kv.lock("job").ttl(ttl).await?;
    let job = soon("the job", queue.next()).await??;
    for valid_until in [lock.valid_until(), job.valid_until()] {
        let left = valid_until.map(|end| end.saturating_duration_since(now()));
        ensure!(left.is_some_and(|left| left <= delay.unwrap_or(ttl)), "valid for {left:?}");
    }
    lock.release().await?;
    Ok(job.finish().await?)
}

/// A store that writes at most this many keys in a batch, as if their old values were large.
#[derive(Debug)]
struct FewWrites {
    inner: Arc<dyn Backend>,
    most: usize,
}

impl Decorator for FewWrites {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities().difference(Capabilities::DELETE_RANGE | Capabilities::NATIVE_TXN)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        if batch.ops.len() > self.most {
            return Err(Error::new(ErrorKind::TooLarge { limit: self.most }, "the batch replaces too much"));
        }
        self.inner.commit(batch).await
    }
}

async fn large_values(ctx: Ctx) -> Proof {
    let kv = ctx.open_over(Options::new(), |inner| FewWrites { inner, most: 3 }).await?;
    ensure_eq!(kv.put_many((0..25).map(|number| (format!("tree/{number}"), "v"))).await?, 25);
    let refusing = ctx.open_over(Options::new(), |inner| FewWrites { inner, most: 0 }).await?;
    expect_error(refusing.delete_tree("tree").await, "TooLarge", |kind| matches!(kind, ErrorKind::TooLarge { .. }))?;
    ensure_eq!(kv.delete_tree("tree").await?, 25);
    ensure_eq!(kv.count("tree").await?, 0);
    Ok(())
}

async fn large_values_in_a_mirror(ctx: Ctx) -> Proof {
    fill(&ctx, "tree", 25, b"v").await?;
    let from = kvdb::connect("mem:").await?;
    from.put("tree/only", "v").await?;
    let to = ctx.open_over(Options::new(), |inner| FewWrites { inner, most: 3 }).await?;
    let progress = Mirror::new(&from, &to).prefix("tree").delete().once().run().await?;
    ensure_eq!(progress.deleted, 25);
    ensure_eq!(to.list("tree").names().await?, ["tree/only"]);
    Ok(())
}

async fn history_after_a_gap(ctx: Ctx) -> Proof {
    let kv = ctx.open_over(Options::new(), |inner| Without::new(inner, Capabilities::REVISION_READS)).await?;
    kv.put("quiet", "1").await?;
    let oldest = kv.put("busy", "1").await?.modified_index;
    kv.put("busy", "2").await?;
    kv.compact(oldest).await?;
    for (key, value) in [("quiet", "1"), ("busy", "2")] {
        let found = history(&kv, key).await?;
        ensure_eq!(found.compacted, Some(oldest));
        ensure!(matches!(&found.events[..], [Event::Put(pair)] if pair.value == value), "{found:?}");
    }
    Ok(())
}
