//! Everything that the author of a backend needs: the trait [`Backend`], its data, the registry, and the checks that
//! every backend makes.

mod backoff;
mod check;
mod conventions;
pub mod decorator;
mod gate;
mod known;
mod observed;
mod recovery;
pub mod registry;

use std::fmt;
use std::time::Duration;

pub use crate::types::{
    AdminReply, AdminRequest, Batch, Change, Changes, Comparison, Consistency, Entry, Feed, Fetched, Guard, Key,
    KeyRange, LeaseChange, LeaseId, LeaseInfo, Limits, MemberInfo, NativeCompare, NativeOp, NativeReply, NativeResult,
    NativeSubject, NativeTxn, Op, OpResult, Outcome, Page, PermissionType, Read, Revision, Scan, UserGrant, WatchSpec,
};
pub use crate::{Capabilities, Error, ErrorKind, Options, Result, Retry, Secret};
pub use async_trait::async_trait;
pub use backoff::Backoff;
pub(crate) use backoff::{sleep, sleep_outside};
pub use bytes::Bytes;
pub use check::{check_batch, check_txn};
pub use futures_core::stream::BoxStream;
pub use gate::Gate;
/// Its macro `submit!` registers a backend; see [`registry::Registration`].
pub use inventory;
pub use known::Known;
pub(crate) use observed::observed;
pub use recovery::Recovery;
pub use registry::{BackendFactory, Registration};

/// The calls that a store in this process can finish without waiting. `None` means that nothing was done and the caller
/// must use the async method of the same name.
pub trait AtOnce {
    /// [`Backend::get`].
    fn get(&self, key: &Key, read: &Read) -> Option<Result<Fetched>>;

    /// [`Backend::commit`].
    fn commit(&self, batch: &Batch) -> Option<Result<Outcome>>;
}

/// Keeps a revision readable until it is dropped.
pub struct Pin {
    /// The revision.
    pub revision: Revision,
    /// Releases the revision when it is dropped.
    pub hold: Box<dyn Send + Sync>,
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pin").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// A coordination store: nine required methods over opaque absolute keys, no policy.
///
/// An implementation must guarantee the following. The engine derives everything else of the contract from it.
///
/// * `commit` is atomic: all guards hold and all ops are written in one revision, or nothing is.
/// * Every changing commit has a revision greater than all before, kept over restarts where the store is durable.
/// * `get` and `list` show every write that was acknowledged before they began, unless the caller accepts stale data.
/// * A watch is registered when `watch` returns: no later write is missed.
/// * A future may be dropped at any await: the write is then applied as a whole or not at all.
/// * Errors carry an [`ErrorKind`] and a [`Retry`] class. A write that was sent without a reply is `Ambiguous`. The
///   engine adds operation, key and backend.
/// * Nothing panics.
///
/// To wrap another backend, implement [`decorator::Decorator`] instead: it also forwards the optional methods.
#[async_trait]
pub trait Backend: fmt::Debug + Send + Sync + 'static {
    /// The features of the store. The engine refuses calls that need another one.
    fn capabilities(&self) -> Capabilities;

    /// The sizes and TTLs that the store accepts. The engine refuses calls beyond them.
    fn limits(&self) -> Limits;

    /// Reads one key.
    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched>;

    /// Lists a range in key order, in pages that all show one revision while the stream lives. The last page may be
    /// empty; there is at least one page.
    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>>;

    /// Checks the guards and writes the ops, all or nothing, in one revision.
    async fn commit(&self, batch: &Batch) -> Result<Outcome>;

    /// Registers a watch.
    ///
    /// # Errors
    /// `Compacted` when the history after `spec.after` is gone; `FutureRevision` when `after` is above the current revision.
    async fn watch(&self, spec: &WatchSpec) -> Result<Feed>;

    /// Grants a lease of at least `ttl`. Returns its id and the granted TTL.
    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)>;

    /// Restarts the TTL of the lease. Returns the TTL.
    ///
    /// # Errors
    /// `LeaseNotFound`.
    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration>;

    /// Ends the lease and deletes its keys.
    ///
    /// # Errors
    /// `LeaseNotFound`.
    async fn revoke(&self, lease: &LeaseId) -> Result<()>;

    /// Returns the remaining time of a lease and the keys attached to it (LEASE_INFO).
    async fn lease_info(&self, _lease: &LeaseId) -> Result<LeaseInfo> {
        Err(Error::unsupported(Capabilities::LEASE_INFO))
    }

    /// Drops the history before `before` (COMPACT). The state at `before` stays readable. Compacting twice is no error.
    ///
    /// # Errors
    /// `FutureRevision` when `before` is above the current revision.
    async fn compact(&self, _before: Revision) -> Result<()> {
        Err(Error::unsupported(Capabilities::COMPACT))
    }

    /// Evaluates if/then/else in one step (NATIVE_TXN).
    ///
    /// # Errors
    /// `NotFound` when a put keeps the value or lease of an absent key; nothing is then written.
    async fn native_txn(&self, _txn: &NativeTxn) -> Result<NativeReply> {
        Err(Error::unsupported(Capabilities::NATIVE_TXN))
    }

    /// Reads several different keys at one revision; the results are aligned with `keys`. `None` means that the store
    /// cannot do that, or not for so many keys; the engine then reads each one with [`Backend::get`].
    async fn get_together(&self, _keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        Ok(None)
    }

    /// Keeps the current revision readable until the pin is dropped. `None` where that is not possible or costs
    /// something.
    fn pin(&self) -> Option<Pin> {
        None
    }

    /// Administers users and members (USERS, MEMBERS).
    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        Err(Error::unsupported(request.needs()))
    }

    /// The key and the value by which the Go library portworx/kvdb holds the lock `name` in `domain` for `id`
    /// (PORTWORX_LOCKS).
    fn portworx_lock(&self, _domain: &str, _name: &str, _id: &str) -> Result<(Key, Bytes)> {
        Err(Error::unsupported(Capabilities::PORTWORX_LOCKS))
    }

    /// Deletes a lock's key that another program's holder left behind when it died, where such keys stay (Consul).
    /// Returns whether there was one.
    async fn delete_abandoned_lock(&self, _key: &Key) -> Result<bool> {
        Ok(false)
    }

    /// The longest lock delay, on a store whose leases can end before their TTL (Consul). Zero means that this client
    /// asks for no delay, but respects those of others.
    fn lock_delay(&self) -> Option<Duration> {
        None
    }

    /// As [`Backend::grant`]. When this lease ends, the keys that it still has are *delayed* for `ttl`, at most for
    /// [`Backend::lock_delay`].
    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.grant(ttl).await
    }

    /// Returns whether the lock delay of a deleted key still runs.
    async fn is_delayed(&self, _key: &Key) -> Result<bool> {
        Ok(false)
    }

    /// The recovery delay and the present epoch, on a store that can lose acknowledged writes (Redis).
    fn recovery(&self) -> Option<Recovery> {
        None
    }

    /// The calls that this store can finish without waiting, if there are any.
    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }

    /// Details for `info`, such as the id of a file's store.
    ///
    /// A mirror identifies its source by the detail `store`, or else by `endpoints`, and by `keyspace`. If options select
    /// among several sets of keys on one server, such as databases, put their effective values into `keyspace`. Mirrors
    /// store these texts, so keep them stable across releases.
    ///
    /// If revisions keep rising after the store has lost all of its data, report the revision at which the store was created as
    /// `created_revision`. A mirror whose position is older then protects its target.
    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Releases connections, files and threads. Later calls return `Closed`, and open feeds end with it.
    async fn close(&self) -> Result<()> {
        Ok(())
    }
}
