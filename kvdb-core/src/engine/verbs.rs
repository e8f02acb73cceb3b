//! Implements `Kvdb` by delegating each method to the responsible part of the engine.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::core::{Core, closed_error};
use super::keys::{GetCall, PutCall};
use super::lease::Leases;
use super::{Engine, LockGuard, Pages, Watch};
use crate::{
    AdminReply, AdminRequest, CallOptions, Capabilities, DeleteOptions, Deleted, Error, ErrorKind, GetOptions, Info,
    KvPair, Kvdb, Lease, LeaseId, LeaseInfo, Limits, ListOptions, LockHolder, LockOptions, Operation, PutOptions,
    Result, Revision, Snapshot, SnapshotOptions, Target, Txn, TxnOp, TxnReply, WatchOptions,
};

/// The return type that `async_trait` generates, for methods that build their future by hand.
type Call<'f, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'f>>;

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Kvdb for Engine {
    fn info(&self) -> Info {
        self.core.info()
    }

    fn capabilities(&self) -> Capabilities {
        self.core.backend.capabilities()
    }

    fn limits(&self) -> Limits {
        self.core.backend.limits()
    }

    fn get_opts<'s, 'k, 'f>(&'s self, key: &'k str, options: GetOptions) -> Call<'f, Option<KvPair>>
    where
        's: 'f,
        'k: 'f,
    {
        if let Err(error) = self.core.check_go_keys(Operation::Get, Target::Key(key)) {
            return Box::pin(std::future::ready(Err(error)));
        }
        Box::pin(GetCall::new(&self.core, key, options))
    }

    async fn list_opts(&self, target: Target<'_>, options: ListOptions) -> Result<Pages> {
        self.core.list_opts(target, options)
    }

    fn put_opts<'s, 'k, 'f>(&'s self, key: &'k str, value: Bytes, options: PutOptions) -> Call<'f, KvPair>
    where
        's: 'f,
        'k: 'f,
    {
        if options.ttl.is_none() {
            return Box::pin(PutCall::new(&self.core, key, value, options));
        }
        Box::pin(self.core.call(options.operation(), key, options.timeout, self.leases.put(key, value, options)))
    }

    async fn delete_opts(&self, target: Target<'_>, options: DeleteOptions) -> Result<Deleted> {
        let operation = options.operation(target);
        self.core.check_go_keys(operation, target)?;
        match target {
            Target::Key(key) => self.core.call(operation, key, options.timeout, self.core.delete(key, options)).await,
            _ => {
                self.core.call(operation, target.name(), options.timeout, self.core.delete_range(target, options)).await
            }
        }
    }

    async fn txn_opts(&self, txn: Txn, options: CallOptions) -> Result<TxnReply> {
        for op in txn.then.iter().chain(&txn.otherwise) {
            if let TxnOp::Get { key } | TxnOp::Delete { key } = op {
                self.core.check_go_keys(Operation::Txn, Target::Key(key))?;
            }
        }
        self.core.call(Operation::Txn, "", options.timeout, self.leases.txn(txn, options)).await
    }

    async fn snapshot_opts(&self, prefixes: &[&str], options: SnapshotOptions) -> Result<Snapshot> {
        self.core.call(Operation::Snapshot, "", options.timeout, self.core.snapshot(prefixes, options)).await
    }

    async fn watch_opts(&self, target: Target<'_>, options: WatchOptions) -> Result<Watch> {
        self.core.call(Operation::Watch, target.name(), options.timeout, self.watches.watch(target, options)).await
    }

    async fn lock_opts(&self, name: &str, options: LockOptions) -> Result<LockGuard> {
        let attempt = |options: LockOptions| {
            self.core.call(Operation::Lock, name, options.timeout, self.locks.lock(name, options))
        };
        match options.requeue {
            Some(requeue) => self.locks.requeuing(name, requeue, options, None, attempt).await,
            None => attempt(options).await,
        }
    }

    async fn unlock_opts(&self, guard: &LockGuard, options: CallOptions) -> Result<()> {
        // A release also succeeds on a closed handle, which has released the lock.
        let released =
            self.core.within_for(Operation::Unlock, options.timeout, self.locks.unlock(guard, options)).await;
        released.map_err(|error| self.core.explain(Operation::Unlock, guard.name(), error))
    }

    async fn lock_holder_opts(&self, name: &str, options: CallOptions) -> Result<Option<LockHolder>> {
        self.core.call(Operation::LockHolder, name, options.timeout, self.locks.lock_holder(name, options)).await
    }

    async fn lease_grant(&self, ttl: Duration, options: CallOptions) -> Result<Lease> {
        self.core.call(Operation::LeaseGrant, "", options.timeout, self.leases.lease_grant(ttl, options)).await
    }

    async fn lease_keep_alive(&self, lease: &LeaseId, options: CallOptions) -> Result<Duration> {
        self.core
            .call(Operation::LeaseKeepAlive, "", options.timeout, self.leases.lease_keep_alive(lease, options))
            .await
    }

    async fn lease_revoke(&self, lease: &LeaseId, options: CallOptions) -> Result<()> {
        self.core.call(Operation::LeaseRevoke, "", options.timeout, self.leases.lease_revoke(lease, options)).await
    }

    async fn lease_info(&self, lease: &LeaseId, options: CallOptions) -> Result<LeaseInfo> {
        self.core.call(Operation::LeaseInfo, "", options.timeout, self.leases.lease_info(lease, options)).await
    }

    async fn compact_opts(&self, before: Revision, options: CallOptions) -> Result<()> {
        self.core.call(Operation::Compact, "", options.timeout, self.core.compact(before, options)).await
    }

    async fn admin_opts(&self, request: AdminRequest, options: CallOptions) -> Result<AdminReply> {
        let ((operation, key), timeout) = (request.subject(), options.timeout);
        let reply = async {
            match &request {
                AdminRequest::ListLocks { name: Some(name), is_set: true } => {
                    self.locks_below(name).await.map(|found| AdminReply::Locks(found.locks))
                }
                AdminRequest::ListLocks { name, .. } => self.locks.states(name.as_deref()).await.map(AdminReply::Locks),
                AdminRequest::ListLockDomains => self.locks.other_domains().await.map(AdminReply::LockDomains),
                AdminRequest::BreakLock { name, token } => {
                    Ok(AdminReply::Locks(Vec::from_iter(self.locks.remove_holder(name, *token).await?)))
                }
                request => self.core.admin(request.clone(), options).await,
            }
        };
        self.core.call(operation, key, timeout, reply).await
    }

    async fn close(&self) -> Result<()> {
        let close = async {
            self.core.ensure_open()?;
            // Close in a separate task, so that closing finishes even if the caller drops this future.
            let (is_blocked, blocked) = oneshot::channel();
            let task = self.core.runtime.spawn(close(Arc::clone(&self.core), Arc::clone(&self.leases), is_blocked));
            let unfinished = |source| Error::new(ErrorKind::Internal, "the close did not finish").with_source(source);
            tokio::select! {
                biased;
                closed = task => closed.map_err(unfinished)?,
                Ok(()) = blocked => Err(Error::new(ErrorKind::Timeout, STILL_WORKING)),
                idle = self.core.until_idle(None) => Err(idle),
            }
        };
        close.await.map_err(|error| self.core.explain(Operation::Close, "", error))
    }
}

const STILL_WORKING: &str = "work under a lock or a job is blocked or not being polled, so the handle keeps its leases and its \
    store until that work stops; drop each future of `run` or `run_until` before you call `close`";

/// Revokes the handle's leases, then closes the backend even if that failed. Any remaining leases expire.
///
/// Work that runs under a lock or a claim is cancelled at its next poll, and must be gone before anything is released.
/// If that takes a whole timeout, `is_blocked` lets the caller return.
async fn close(core: Arc<Core>, leases: Arc<Leases>, is_blocked: oneshot::Sender<()>) -> Result<()> {
    if !core.close() {
        return Err(closed_error());
    }
    let ending = leases.take_all();
    if tokio::time::timeout(core.timeout, core.until_no_work()).await.is_err() {
        tracing::warn!(
            event = "close_blocked",
            "work under a lock or a job is blocked or not being polled; the handle's leases end when it stops, or expire"
        );
        let _ = is_blocked.send(());
        core.until_no_work().await;
    }
    let revoked = leases.revoke_all(ending).await;
    core.deadline(None).one(core.backend.close()).await?;
    revoked
}

/// Reads are served from the snapshot. Writes, watches, locks, leases and administrative calls fail with `ReadOnly`.
#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Kvdb for Snapshot {
    fn info(&self) -> Info {
        let directories = self.directories().map(<[String]>::to_vec);
        Info { directories, ..self.core().info() }
    }

    fn capabilities(&self) -> Capabilities {
        self.core().backend.capabilities()
    }

    fn limits(&self) -> Limits {
        self.core().backend.limits()
    }

    async fn get_opts(&self, key: &str, options: GetOptions) -> Result<Option<KvPair>> {
        GetCall::new(self.core(), key, options).await
    }

    async fn list_opts(&self, target: Target<'_>, options: ListOptions) -> Result<Pages> {
        self.core().list_opts(target, options)
    }

    async fn put_opts(&self, key: &str, _value: Bytes, options: PutOptions) -> Result<KvPair> {
        self.refuse(options.operation(), key)
    }

    async fn delete_opts(&self, target: Target<'_>, _options: DeleteOptions) -> Result<Deleted> {
        self.refuse(Operation::Delete, target.name())
    }

    async fn txn_opts(&self, txn: Txn, options: CallOptions) -> Result<TxnReply> {
        let writes = txn.then.iter().chain(&txn.otherwise).any(TxnOp::writes);
        if writes {
            return self.refuse(Operation::Txn, "");
        }
        let core = self.core();
        core.call(Operation::Txn, "", options.timeout, core.txn(txn, options)).await
    }

    async fn snapshot_opts(&self, prefixes: &[&str], options: SnapshotOptions) -> Result<Snapshot> {
        let core = self.core();
        let snapshot = core.call(Operation::Snapshot, "", options.timeout, core.snapshot(prefixes, options)).await?;
        Ok(snapshot.taken_of(self))
    }

    async fn watch_opts(&self, target: Target<'_>, _options: WatchOptions) -> Result<Watch> {
        self.refuse(Operation::Watch, target.name())
    }

    async fn lock_opts(&self, name: &str, _options: LockOptions) -> Result<LockGuard> {
        self.refuse(Operation::Lock, name)
    }

    async fn unlock_opts(&self, guard: &LockGuard, _options: CallOptions) -> Result<()> {
        self.refuse(Operation::Unlock, guard.name())
    }

    async fn lock_holder_opts(&self, name: &str, _options: CallOptions) -> Result<Option<LockHolder>> {
        self.refuse(Operation::LockHolder, name)
    }

    async fn lease_grant(&self, _ttl: Duration, _options: CallOptions) -> Result<Lease> {
        self.refuse(Operation::LeaseGrant, "")
    }

    async fn lease_keep_alive(&self, _lease: &LeaseId, _options: CallOptions) -> Result<Duration> {
        self.refuse(Operation::LeaseKeepAlive, "")
    }

    async fn lease_revoke(&self, _lease: &LeaseId, _options: CallOptions) -> Result<()> {
        self.refuse(Operation::LeaseRevoke, "")
    }

    async fn lease_info(&self, lease: &LeaseId, options: CallOptions) -> Result<LeaseInfo> {
        if options.asks_for_expiry {
            let store = self.store();
            return store.call(Operation::LeaseInfo, "", options.timeout, store.lease_expiry(lease, options)).await;
        }
        self.refuse(Operation::LeaseInfo, "")
    }

    async fn compact_opts(&self, _before: Revision, _options: CallOptions) -> Result<()> {
        self.refuse(Operation::Compact, "")
    }

    async fn admin_opts(&self, _request: AdminRequest, _options: CallOptions) -> Result<AdminReply> {
        self.refuse(Operation::Admin, "")
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}
