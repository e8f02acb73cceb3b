//! A decorator of a backend that records the engine's calls. On demand it fails calls, breaks feeds or hides history.
//! With it, tests can check what the engine requests from a store.

mod faults;
mod feed;
mod record;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_core::stream::BoxStream;
use kvdb_core::{
    AdminReply, AdminRequest, Backend, Batch, Bytes, Capabilities, Feed, Fetched, Handle, Key, KeyRange, LeaseId,
    LeaseInfo, Limits, NativeReply, NativeTxn, Options, Outcome, Page, Pin, Read, Result, Revision, Scan, WatchSpec,
};

use crate::Ctx;

pub use faults::{Call, Faults};
pub use record::Record;

/// A store with a tap: every call goes through [`Faults`] and is recorded in [`Record`].
///
/// Closing it leaves the real store open, so that several handles can share one.
#[derive(Debug)]
pub struct Tap {
    store: Arc<dyn Backend>,
    without: Capabilities,
    clamp: Mutex<Option<Duration>>,
    /// The faults of calls and feeds.
    pub faults: Faults,
    /// The recorded calls.
    pub record: Record,
}

impl Tap {
    /// A store without faults, until one is switched on.
    pub fn new(store: Arc<dyn Backend>) -> Arc<Self> {
        Self::without(store, Capabilities::empty())
    }

    /// A store without some of its capabilities. Without WATCH_RESUME it has no history: no watch can start in the
    /// past. Without ORDERED_UPDATES its feeds only have the differences between atomic snapshots.
    pub fn without(store: Arc<dyn Backend>, without: Capabilities) -> Arc<Self> {
        Arc::new(Self { store, without, clamp: Mutex::default(), faults: Faults::default(), record: Record::default() })
    }

    /// Grants this TTL from now on, whatever is requested, as a server with its own limits does.
    pub fn clamp(&self, ttl: Duration) {
        *self.clamp.lock().unwrap_or_else(PoisonError::into_inner) = Some(ttl);
    }

    /// Opens a handle on the test's domain over the store with a tap.
    ///
    /// # Errors
    /// The errors of opening the store.
    pub async fn open(ctx: &Ctx, options: Options) -> Result<(Handle, Arc<Self>)> {
        Self::new(ctx.backend().await?).serve(ctx, options)
    }

    /// Opens a handle on the test's domain over this tap.
    ///
    /// # Errors
    /// The engine's errors.
    pub fn serve(self: Arc<Self>, ctx: &Ctx, options: Options) -> Result<(Handle, Arc<Self>)> {
        Ok((ctx.handle(Arc::clone(&self) as Arc<dyn Backend>, ctx.domain(), options)?, self))
    }
}

#[async_trait]
impl Backend for Tap {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities() - self.without
    }

    fn limits(&self) -> Limits {
        self.store.limits()
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.record.read();
        self.faults.pass(Call::Get).await?;
        self.store.get(key, read).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        self.record.read();
        match self.faults.refuse(Call::List) {
            Some(error) => Box::pin(futures_util::stream::once(std::future::ready(Err(error)))),
            None => self.store.list(range, scan),
        }
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.faults.pass(Call::Commit).await?;
        let outcome = self.store.commit(batch).await?;
        self.record.committed(batch);
        self.faults.pass(Call::CommitReply).await?;
        Ok(outcome)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        self.faults.pass(Call::Watch).await?;
        let broken = self.faults.on_break();
        let feed = if self.without.contains(Capabilities::WATCH_RESUME) {
            feed::forgetful(&self.store, spec).await?
        } else {
            self.store.watch(spec).await?
        };
        self.record.watched(spec);
        // If the inner store itself has no ordered updates, its batches stay as they are. Two of them cannot be joined,
        // because a key that is new in a batch may have existed before.
        let removed = self.without & self.store.capabilities();
        let feed = if removed.contains(Capabilities::ORDERED_UPDATES) { feed::joined(feed) } else { feed };
        Ok(feed::breakable(feed::counted(feed, &self.record.held), broken, &self.faults, &self.record))
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.faults.pass(Call::Grant).await?;
        let clamp = *self.clamp.lock().unwrap_or_else(PoisonError::into_inner);
        let granted = self.store.grant(clamp.unwrap_or(ttl)).await?;
        self.record.granted(&granted.0, granted.1);
        self.faults.pass(Call::GrantReply).await?;
        Ok(granted)
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.faults.pass(Call::KeepAlive).await?;
        let ttl = self.store.keep_alive(lease).await?;
        self.record.kept(lease);
        Ok(ttl)
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.faults.pass(Call::Revoke).await?;
        let revoked = self.store.revoke(lease).await;
        self.record.revoked(lease);
        revoked
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        self.store.lease_info(lease).await
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        self.faults.pass(Call::Compact).await?;
        self.store.compact(before).await
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        self.faults.pass(Call::Commit).await?;
        let reply = self.store.native_txn(txn).await?;
        self.faults.pass(Call::CommitReply).await?;
        Ok(reply)
    }

    /// A store without history keeps none for a snapshot either.
    fn pin(&self) -> Option<Pin> {
        if self.without.contains(Capabilities::WATCH_RESUME) { None } else { self.store.pin() }
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        self.store.admin(request).await
    }

    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> Result<(Key, Bytes)> {
        self.store.portworx_lock(domain, name, id)
    }

    fn lock_delay(&self) -> Option<Duration> {
        self.store.lock_delay()
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.faults.pass(Call::Grant).await?;
        let granted = self.store.grant_with_delay(ttl).await?;
        self.record.granted(&granted.0, granted.1);
        self.faults.pass(Call::GrantReply).await?;
        Ok(granted)
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        self.faults.pass(Call::Get).await?;
        self.store.is_delayed(key).await
    }

    async fn delete_abandoned_lock(&self, key: &Key) -> Result<bool> {
        self.store.delete_abandoned_lock(key).await
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        self.store.details()
    }
}
