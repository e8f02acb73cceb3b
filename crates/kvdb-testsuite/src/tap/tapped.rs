use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::{Extras, LockDelay, async_trait};
use kvdb_core::{
    Backend, Batch, Capabilities, Feed, Key, LeaseId, NativeReply, NativeTxn, Outcome, Pin, Result, WatchSpec,
};
use kvdb_sim::inject::lock_delay;

use super::{Call, Faults, Record, feed};

/// The store behind a tap's transport. A transport cannot see replies, so this layer records the calls that succeeded
/// and injects faults into their replies.
#[derive(Debug)]
pub(super) struct Tapped {
    pub(super) inner: Arc<dyn Backend>,
    pub(super) without: Capabilities,
    pub(super) clamp: Arc<Mutex<Option<Duration>>>,
    pub(super) faults: Faults,
    pub(super) record: Record,
}

impl Tapped {
    async fn granted(&self, granted: (LeaseId, Duration)) -> Result<(LeaseId, Duration)> {
        self.record.granted(&granted.0, granted.1);
        self.faults.pass(Call::GrantReply).await.map(|()| granted)
    }
}

impl Decorator for Tapped {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities() - self.without
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let outcome = self.inner.commit(batch).await?;
        self.record.committed(batch);
        self.faults.pass(Call::CommitReply).await.map(|()| outcome)
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        let reply = self.inner.native_txn(txn).await?;
        self.faults.pass(Call::CommitReply).await.map(|()| reply)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let broken = self.faults.on_break();
        // Another thread may have called `die` since the transport let this call pass, and `broken` has missed that.
        self.faults.pass(Call::Watch).await?;
        let feed = if self.without.contains(Capabilities::WATCH_RESUME) {
            feed::forgetful(&self.inner, spec).await?
        } else {
            self.inner.watch(spec).await?
        };
        self.record.watched(spec);
        // If the inner store itself has no ordered updates, its batches stay as they are. Two of them cannot be joined,
        // because a key that is new in a batch may have existed before.
        let removed = self.without & self.inner.capabilities();
        let feed = if removed.contains(Capabilities::ORDERED_UPDATES) { feed::joined(feed) } else { feed };
        Ok(feed::breakable(feed::counted(feed, &self.record.held), broken, &self.faults, &self.record))
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        let clamp = *self.clamp.lock().unwrap_or_else(PoisonError::into_inner);
        self.granted(self.inner.grant(clamp.unwrap_or(ttl)).await?).await
    }

    fn extras(&self) -> Extras<'_> {
        let extras = self.inner.extras();
        Extras { lock_delay: extras.lock_delay.map(|_| self as _), lock_queues: None, ..extras }
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.inner.keep_alive(lease).await.inspect(|_| self.record.kept(lease))
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        let revoked = self.inner.revoke(lease).await;
        self.record.revoked(lease);
        revoked
    }

    /// A store without history keeps none for a snapshot either.
    fn pin(&self) -> Option<Pin> {
        if self.without.contains(Capabilities::WATCH_RESUME) { None } else { self.inner.pin() }
    }

    /// Leaves the store open, because other handles may use it.
    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl LockDelay for Tapped {
    fn longest_delay(&self) -> Duration {
        self.inner.extras().lock_delay.map_or_default(LockDelay::longest_delay)
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.granted(lock_delay(&*self.inner)?.grant_with_delay(ttl).await?).await
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        lock_delay(&*self.inner)?.is_delayed(key).await
    }
}
