//! Provides an in-memory store that deliberately violates one guarantee, for the tests of `kvdb demo`.

use std::time::Duration;

use futures_core::stream::BoxStream;
use futures_util::StreamExt;
use kvdb::backend::decorator::Decorator;
use kvdb::backend::{
    AtOnce, Backend, Batch, Capabilities, Changes, Error, Feed, Guard, KeyRange, LeaseId, NativeReply, NativeTxn,
    Outcome, Page, Result, Scan, WatchSpec,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It breaks no promise.
    None,
    /// A watch loses its third change.
    DropsAnEvent,
    /// A waiter does not see earlier ones, so two get the lock.
    GrantsTwice,
    /// Keys with a lease do not expire.
    IgnoresTtl,
    /// Keep-alives fail.
    NeverRenews,
    /// A write succeeds although the key has changed.
    LosesACas,
    /// A durable store loses its keys when it is closed.
    Forgets,
}

#[derive(Debug)]
pub(crate) struct Broken<B> {
    pub(crate) inner: B,
    pub(crate) fault: Fault,
    pub(crate) durable: bool,
}

/// Whether this range has the queue of a lock.
fn is_lock_queue(range: &KeyRange) -> bool {
    let std::ops::Bound::Included(start) = &range.start else { return false };
    start.to_string().contains("_kvdb/lock/")
}

impl<B: Backend> Decorator for Broken<B> {
    fn inner(&self) -> &dyn Backend {
        &self.inner
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = self.inner.capabilities();
        capabilities.set(Capabilities::DURABLE, self.durable);
        // Then every write is a `commit`, which has the fault.
        capabilities.remove(Capabilities::NATIVE_TXN);
        capabilities
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let pages = self.inner.list(range, scan);
        if self.fault != Fault::GrantsTwice || !is_lock_queue(range) {
            return pages;
        }
        // The waiter that lists the queue is the last one, and sees only itself.
        let last_alone = |page: Result<Page>| {
            let mut page = page?;
            let last = page.entries.iter().map(|entry| entry.created).max();
            page.entries.retain(|entry| Some(entry.created) == last);
            Ok(page)
        };
        pages.map(last_alone).boxed()
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let mut batch = batch.clone();
        if self.fault == Fault::LosesACas {
            batch
                .guards
                .retain(|guard| !matches!(guard, Guard::Unchanged(key, _) if key.to_string().ends_with("/race")));
        }
        self.inner.commit(&batch).await
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let mut feed = self.inner.watch(spec).await?;
        if self.fault == Fault::DropsAnEvent {
            let mut seen = 0;
            feed.changes = feed
                .changes
                .filter(move |changes| {
                    let event = matches!(changes, Ok(Changes::Batch { .. }));
                    seen += usize::from(event);
                    std::future::ready(!event || seen != 3)
                })
                .boxed();
        }
        Ok(feed)
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        if self.fault == Fault::IgnoresTtl {
            let (lease, _) = self.inner.grant(ttl.saturating_add(Duration::from_secs(3600))).await?;
            return Ok((lease, ttl));
        }
        self.inner.grant(ttl).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        if self.fault == Fault::NeverRenews {
            return Err(Error::new(kvdb::ErrorKind::Internal, "a proxy drops keep-alives"));
        }
        self.inner.keep_alive(lease).await
    }

    async fn native_txn(&self, _txn: &NativeTxn) -> Result<NativeReply> {
        Err(Error::unsupported(Capabilities::NATIVE_TXN))
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        // Then every call uses the methods above, which have the fault.
        None
    }
}
