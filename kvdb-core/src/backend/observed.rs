use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_core::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::backend::decorator::Decorator;
use crate::backend::{Enqueued, LockQueues, async_trait};
use crate::outage::Outages;
use crate::{
    Backend, Batch, Capabilities, Entry, Error, Feed, Fetched, Key, KeyRange, LeaseId, LeaseInfo, NativeReply,
    NativeTxn, Outcome, Page, Read, Result, Revision, Scan, WatchSpec,
};

/// A backend decorator that reports the results of calls to [`Outages`].
#[derive(Debug)]
struct Observed {
    inner: Arc<dyn Backend>,
    outages: Arc<Outages>,
}

/// Wraps `inner` so that its calls, including keep-alives and watches, feed outage detection. An in-process store is never
/// unreachable, so it is returned unwrapped.
pub(crate) fn observed(inner: Arc<dyn Backend>, outages: Arc<Outages>) -> Arc<dyn Backend> {
    if inner.at_once().is_some() { inner } else { Arc::new(Observed { inner, outages }) }
}

/// Two methods are deliberately not observed. `get_together` may return without contacting a server, and `admin` may take a
/// long time or address a member that is down.
impl Decorator for Observed {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn lock_queues(&self) -> Option<&dyn LockQueues> {
        self.inner.lock_queues().map(|_| self as &dyn LockQueues)
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.outages.call(self.inner.get(key, read)).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let pages = (self.inner.list(range, scan), Arc::clone(&self.outages));
        let pages = stream::unfold(pages, |(mut pages, outages)| async move {
            let page = outages.call(pages.try_next()).await.transpose()?;
            Some((page, (pages, outages)))
        });
        pages.boxed()
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.outages.call(self.inner.commit(batch)).await
    }

    async fn commit_with_flags(&self, batch: &Batch, flags: &BTreeMap<Key, u64>) -> Result<Outcome> {
        self.outages.call(self.inner.commit_with_flags(batch, flags)).await
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let mut feed = self.outages.call(self.inner.watch(spec)).await?;
        let outages = Arc::clone(&self.outages);
        let note = move |changes: &Result<_>| outages.note(Instant::now(), changes.as_ref().map(|_| ()));
        feed.changes = feed.changes.inspect(note).boxed();
        Ok(feed)
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.outages.call(self.inner.grant(ttl)).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.outages.call(self.inner.keep_alive(lease)).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.outages.call(self.inner.revoke(lease)).await
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        self.outages.call(self.inner.lease_info(lease)).await
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        self.outages.call(self.inner.compact(before)).await
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        self.outages.call(self.inner.native_txn(txn)).await
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.outages.call(self.inner.grant_with_delay(ttl)).await
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        self.outages.call(self.inner.is_delayed(key)).await
    }

    async fn has_lost(&self, revision: Revision) -> Result<bool> {
        self.outages.call(self.inner.has_lost(revision)).await
    }

    async fn delete_abandoned_lock(&self, key: &Key) -> Result<bool> {
        self.outages.call(self.inner.delete_abandoned_lock(key)).await
    }
}

impl Observed {
    fn queues(&self) -> Result<&dyn LockQueues> {
        self.inner.lock_queues().ok_or_else(|| Error::unsupported(Capabilities::LEASES))
    }
}

/// `until_deleted` is not observed, because it waits for another client.
#[async_trait]
impl LockQueues for Observed {
    async fn enqueue(&self, batch: &Batch, directory: &str) -> Result<Enqueued> {
        self.outages.call(self.queues()?.enqueue(batch, directory)).await
    }

    async fn names(&self, lease: &LeaseId, directory: &str) -> Result<Vec<Key>> {
        self.outages.call(self.queues()?.names(lease, directory)).await
    }

    async fn entries(&self, lease: &LeaseId, keys: &[Key]) -> Result<Vec<Entry>> {
        self.outages.call(self.queues()?.entries(lease, keys)).await
    }

    async fn until_deleted(&self, lease: &LeaseId, key: &Key, written: Revision) -> Result<bool> {
        self.queues()?.until_deleted(lease, key, written).await
    }

    async fn dequeue(&self, key: &Key) -> Result<bool> {
        self.outages.call(self.queues()?.dequeue(key)).await
    }
}
