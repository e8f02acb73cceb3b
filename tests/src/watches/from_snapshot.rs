//! Tests a watch that starts from a snapshot whose directories were read at different revisions (contract 7.3).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use kvdb_core::backend::Pin;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, KeyRange, Options, Page, Scan, SnapshotOptions};
use kvdb_testsuite::help::{expect_next_key, next_pair};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

/// Lets another handle write to both directories after the first list, and before the second.
#[derive(Debug)]
struct WritesBetweenLists {
    inner: Arc<dyn Backend>,
    writer: Handle,
    has_listed: AtomicBool,
    has_written: AtomicBool,
}

impl Decorator for WritesBetweenLists {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn pin(&self) -> Option<Pin> {
        None
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, kvdb::Result<Page>> {
        if !self.has_listed.swap(true, Ordering::SeqCst) || self.has_written.swap(true, Ordering::SeqCst) {
            return self.inner.list(range, scan);
        }
        let inner = Arc::clone(&self.inner);
        let writer = self.writer.clone();
        let range = range.clone();
        let scan = scan.clone();
        let pages = async move {
            writer.put("w/a/late", "1").await.unwrap();
            writer.put("w/b/early", "1").await.unwrap();
            inner.list(&range, &scan)
        };
        stream::once(pages).flatten().boxed()
    }
}

pub(super) async fn inconsistent(ctx: Ctx) -> Proof {
    let writer = ctx.open().await?;
    writer.put("w/a/old", "1").await?;
    let backend = WritesBetweenLists {
        inner: ctx.backend().await?,
        writer: writer.clone(),
        has_listed: AtomicBool::new(false),
        has_written: AtomicBool::new(false),
    };
    let kv = ctx.handle(Arc::new(backend), ctx.domain(), Options::new())?;
    let mut options = SnapshotOptions::default();
    options.consistent = false;
    let snapshot = kv.snapshot_opts(&["w/a", "w/b"], options).await?;
    ensure_eq!(snapshot.list("w").names().await?, ["w/a/old", "w/b/early"]);

    let mut first_read = kv.watch_tree("w/a").from(&snapshot).await?;
    let mut watch = kv.watch_tree("w/b").from(&snapshot).await?;
    writer.put("w/b/early", "2").await?;
    let late = expect_next_key(&mut first_read, "w/a/late").await?;
    ensure!(snapshot.revision() < late.modified_index, "the snapshot lacks a write at or below its revision");
    ensure_eq!(next_pair(&mut watch).await?.value, "2", "a write that the snapshot has is not repeated");
    Ok(())
}
