//! Tests that a watch misses no write made after the call that started it has returned.

use kvdb_core::prelude::*;
use kvdb_core::{Batch, Changes, Kvdb, Op, WatchSpec};
use tokio::sync::mpsc;

use futures_util::StreamExt;

use crate::help::{expect_next_key, soon};
use crate::{Ctx, Proof, ensure, ensure_eq};

/// The number of rounds. Each one has a watch of its own.
const ROUNDS: usize = 200;

pub(super) async fn by_another_task(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    // The writer's task already runs, so that its write follows as soon as possible after the call returns.
    let (go, mut gone) = mpsc::unbounded_channel::<String>();
    let writer = tokio::spawn(async move {
        while let Some(key) = gone.recv().await {
            other.put(&key, "1").await?;
        }
        Ok::<_, Error>(())
    });
    for round in 0..ROUNDS {
        let key = format!("d{}/{round}", round % 3);
        let mut watch = match round % 2 {
            0 => kv.watch_key(&key).await?,
            _ => kv.watch_tree(&format!("d{}", round % 3)).await?,
        };
        go.send(key.clone())?;
        expect_next_key(&mut watch, &key).await?;
    }
    drop(go);
    writer.await??;
    Ok(())
}

/// Like `by_another_task`, but on the bare backend. The write happens after `watch` returns and before the stream is
/// first polled.
pub(super) async fn of_the_store(ctx: Ctx) -> Proof {
    let store = ctx.backend().await?;
    for round in 0..20 {
        let key = ctx.absolute(&format!("a{round}"));
        let spec = WatchSpec::new(kvdb_core::KeyRange::single(key.clone()), None, false);
        let mut feed = store.watch(&spec).await?;
        let put = Op::Put { key: key.clone(), value: "1".into(), lease: None, previous: false };
        let outcome = store.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await?;
        let kvdb_core::Outcome::Committed { revision: written, .. } = outcome else {
            crate::fail!("a batch without guards is a conflict")
        };
        ensure!(
            written > feed.revision,
            "a write after registration at {written}, the feed began at {}",
            feed.revision
        );
        let delivered = soon("the feed reports the write", async {
            loop {
                match feed.changes.next().await {
                    Some(Ok(Changes::Progress(_))) => {}
                    delivered => return delivered,
                }
            }
        })
        .await?;
        let Some(Ok(Changes::Batch { revision, changes })) = delivered else {
            crate::fail!("the feed reports {delivered:?}")
        };
        ensure_eq!((revision, changes.len()), (written, 1));
    }
    Ok(())
}

pub(super) async fn second_reader(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    // The first watch keeps the shared feed open and is not read.
    let _first = kv.watch_tree("d").await?;
    // Fewer rounds: without history, each new watch reads all keys of the earlier ones.
    for round in 0..ROUNDS / 4 {
        let (before, after) = (format!("d/before/{round}"), format!("d/after/{round}"));
        kv.put(&before, "1").await?;
        let mut second = kv.watch_tree("d").await?;
        let replied = kv.put(&after, "1").await?;
        let delivered = expect_next_key(&mut second, &after).await?;
        ensure_eq!(delivered.modified_index, replied.modified_index);
        ensure!(second.revision() < replied.modified_index, "began at {}", second.revision());
    }
    ensure!(!kv.capabilities().is_empty(), "no capabilities");
    Ok(())
}
