use std::sync::Arc;
use std::time::Duration;

use futures_core::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::backend::Extras;
use crate::backend::decorator::Decorator;
use crate::outage::Outages;
use crate::{
    Backend, Batch, Feed, Fetched, Key, KeyRange, LeaseId, LeaseInfo, NativeReply, NativeTxn, Outcome, Page, Read,
    Result, Revision, Scan, WatchSpec,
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

    /// The engine observes these requests where it makes them.
    fn extras(&self) -> Extras<'_> {
        self.inner.extras()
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
}
