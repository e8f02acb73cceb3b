//! Implements [`Kvdb`] for the handle: every call goes to the outermost wrapper.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Handle;
use crate::engine::Wrapped;
use crate::{
    AdminReply, AdminRequest, CallOptions, Capabilities, DeleteOptions, Deleted, GetOptions, Info, KvPair, Kvdb, Lease,
    LeaseId, LeaseInfo, Limits, ListOptions, LockGuard, LockHolder, LockOptions, Pages, PutOptions, Result, Revision,
    Snapshot, SnapshotOptions, Target, Txn, TxnReply, Watch, WatchOptions,
};

/// The type that an async method of the trait returns after `async_trait` has expanded it.
type CallFuture<'f, T> = BoxFuture<'f, Result<T>>;

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Kvdb for Handle {
    fn info(&self) -> Info {
        let top = self.top();
        Info { wrappers: top.names(), ..top.kvdb.info() }
    }

    fn capabilities(&self) -> Capabilities {
        self.top().kvdb.capabilities()
    }

    fn limits(&self) -> Limits {
        self.top().kvdb.limits()
    }

    // `get` and `put` are the most frequent calls. If there is no wrapper, they return the engine's future directly, which
    // avoids boxing it twice.
    fn get_opts<'s, 'k, 'f>(&'s self, key: &'k str, options: GetOptions) -> CallFuture<'f, Option<KvPair>>
    where
        's: 'f,
        'k: 'f,
    {
        if let Some(engine) = self.bare() {
            return engine.get_opts(key, options);
        }
        let top = self.top();
        Box::pin(async move { top.kvdb.get_opts(key, options).await })
    }

    async fn list_opts(&self, target: Target<'_>, options: ListOptions) -> Result<Pages> {
        self.top().kvdb.list_opts(target, options).await
    }

    fn put_opts<'s, 'k, 'f>(&'s self, key: &'k str, value: Bytes, options: PutOptions) -> CallFuture<'f, KvPair>
    where
        's: 'f,
        'k: 'f,
    {
        if let Some(engine) = self.bare() {
            return engine.put_opts(key, value, options);
        }
        let top = self.top();
        Box::pin(async move { top.kvdb.put_opts(key, value, options).await })
    }

    async fn delete_opts(&self, target: Target<'_>, options: DeleteOptions) -> Result<Deleted> {
        self.top().kvdb.delete_opts(target, options).await
    }

    async fn txn_opts(&self, txn: Txn, options: CallOptions) -> Result<TxnReply> {
        self.top().kvdb.txn_opts(txn, options).await
    }

    async fn snapshot_opts(&self, prefixes: &[&str], options: SnapshotOptions) -> Result<Snapshot> {
        if options.at.is_none() {
            self.engine().empty_inbox(self, prefixes, options.timeout).await?;
        }
        self.top().kvdb.snapshot_opts(prefixes, options).await
    }

    async fn watch_opts(&self, target: Target<'_>, options: WatchOptions) -> Result<Watch> {
        self.top().kvdb.watch_opts(target, options).await
    }

    /// A call that queues again does so here, so that the wrappers see each attempt.
    async fn lock_opts(&self, name: &str, options: LockOptions) -> Result<LockGuard> {
        let handle: Arc<dyn Wrapped> = Arc::new(self.clone());
        let attempt = |options| async move { self.top().kvdb.lock_opts(name, options).await };
        let guard = match options.requeue {
            Some(requeue) => self.engine().locks.requeuing(name, requeue, options, Some(&handle), attempt).await?,
            None => attempt(options).await?,
        };
        Ok(guard.attach(handle))
    }

    async fn unlock_opts(&self, guard: &LockGuard, options: CallOptions) -> Result<()> {
        self.top().kvdb.unlock_opts(guard, options).await
    }

    async fn lock_holder_opts(&self, name: &str, options: CallOptions) -> Result<Option<LockHolder>> {
        self.top().kvdb.lock_holder_opts(name, options).await
    }

    async fn lease_grant(&self, ttl: Duration, options: CallOptions) -> Result<Lease> {
        self.top().kvdb.lease_grant(ttl, options).await
    }

    async fn lease_keep_alive(&self, lease: &LeaseId, options: CallOptions) -> Result<Duration> {
        self.top().kvdb.lease_keep_alive(lease, options).await
    }

    async fn lease_revoke(&self, lease: &LeaseId, options: CallOptions) -> Result<()> {
        self.top().kvdb.lease_revoke(lease, options).await
    }

    async fn lease_info(&self, lease: &LeaseId, options: CallOptions) -> Result<LeaseInfo> {
        self.top().kvdb.lease_info(lease, options).await
    }

    async fn compact_opts(&self, before: Revision, options: CallOptions) -> Result<()> {
        self.top().kvdb.compact_opts(before, options).await
    }

    async fn admin_opts(&self, request: AdminRequest, options: CallOptions) -> Result<AdminReply> {
        self.top().kvdb.admin_opts(request, options).await
    }

    async fn close(&self) -> Result<()> {
        self.top().kvdb.close().await
    }
}

impl Wrapped for Handle {
    fn fails_fast(&self) -> bool {
        self.top().wrappers.iter().any(|wrapper| wrapper.fails_fast())
    }
}
