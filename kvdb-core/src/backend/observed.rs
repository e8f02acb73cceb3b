use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_core::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::outage::Outages;
use crate::{
    AdminReply, AdminRequest, AtOnce, Backend, Batch, Capabilities, Feed, Fetched, Key, KeyRange, LeaseId, LeaseInfo,
    Limits, NativeReply, NativeTxn, Outcome, Page, Pin, Read, Result, Revision, Scan, WatchSpec,
};

/// A backend whose calls are checked by [`Outages`].
#[derive(Debug)]
struct Observed {
    inner: Arc<dyn Backend>,
    outages: Arc<Outages>,
}

/// Checks how every call of a backend ends, including keep-alives and watches. A store in this process is never out of
/// reach.
pub(crate) fn observed(inner: Arc<dyn Backend>, outages: Arc<Outages>) -> Arc<dyn Backend> {
    if inner.at_once().is_some() { inner } else { Arc::new(Observed { inner, outages }) }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Backend for Observed {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn limits(&self) -> Limits {
        self.inner.limits()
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

    async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        // A store that cannot do this returns without asking a server.
        self.inner.get_together(keys).await
    }

    fn pin(&self) -> Option<Pin> {
        self.inner.pin()
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        self.inner.at_once()
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        // It may take long, and may concern a member that is down.
        self.inner.admin(request).await
    }

    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> Result<(Key, Bytes)> {
        self.inner.portworx_lock(domain, name, id)
    }

    fn lock_delay(&self) -> Option<Duration> {
        self.inner.lock_delay()
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.outages.call(self.inner.grant_with_delay(ttl)).await
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        self.outages.call(self.inner.is_delayed(key)).await
    }

    async fn delete_abandoned_lock(&self, key: &Key) -> Result<bool> {
        self.outages.call(self.inner.delete_abandoned_lock(key)).await
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        self.inner.details()
    }

    async fn close(&self) -> Result<()> {
        self.inner.close().await
    }
}
