//! Everything you need to implement a backend: the [`Backend`] trait, its data types, the registry, and shared
//! validation functions.

pub(crate) mod backoff;
mod check;
mod conventions;
pub mod decorator;
pub mod details;
mod extras;
mod gate;
mod history;
mod inbox;
mod known;
mod observed;
mod paced;
mod recovery;
pub mod registry;

use std::fmt;
use std::time::Duration;

pub use crate::types::{
    AdminReply, AdminRequest, Annotation, Annotations, Batch, Change, Changes, Comparison, Consistency, Entry, Feed,
    Fetched, Guard, Key, KeyRange, LOCK_FLAGS, LeaseChange, LeaseId, LeaseInfo, Limits, MemberInfo, NativeCompare,
    NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn, OWN_FLAGS, Op, OpResult, Outcome, Page,
    PermissionType, Read, Revision, Scan, UserGrant, WatchSpec,
};
pub use crate::{Capabilities, Error, ErrorKind, Options, Result, Retry, Secret};
pub use async_trait::async_trait;
pub use backoff::Backoff;
pub(crate) use backoff::{sleep, sleep_outside};
pub use bytes::Bytes;
pub use check::{check_batch, check_txn};
pub use extras::{Domains, Enqueued, Extras, KeyFlags, LeaseLag, LockDelay, LockQueues, LostWrites, PortworxLocks};
pub use futures_core::stream::BoxStream;
pub use gate::Gate;
pub use history::{MVCC_CAPABILITIES, compacted, future_revision};
#[doc(hidden)]
pub use inbox::{Inbox, InboxCount, InboxRow};
/// Provides the `submit!` macro, which registers a backend. See [`registry::Registration`].
pub use inventory;
pub use known::Known;
pub(crate) use observed::observed;
pub(crate) use paced::paced;
pub use recovery::Recovery;
pub use registry::{BackendFactory, Registration};

/// A synchronous fast path for in-process stores.
///
/// If a method returns `None`, it has had no effect, and the caller must fall back to the async method of the same
/// name.
pub trait AtOnce {
    /// Attempts [`Backend::get`] without waiting.
    fn get(&self, key: &Key, read: &Read) -> Option<Result<Fetched>>;

    /// Attempts [`Backend::commit`] without waiting.
    fn commit(&self, batch: &Batch) -> Option<Result<Outcome>>;
}

/// A guard that keeps a revision readable until the guard is dropped.
#[derive(derive_more::Debug)]
pub struct Pin {
    /// The pinned revision.
    pub revision: Revision,
    /// A value that unpins the revision when dropped.
    #[debug(skip)]
    pub hold: Box<dyn Send + Sync>,
}

/// What the engine must know about a store beyond its capabilities and limits.
///
/// Set the fields that apply, and end the literal with `..Facts::default()`, because later releases may add fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The recovery delay and the current epoch, if the store can lose acknowledged writes, as Redis and PostgreSQL can.
    pub recovery: Option<Recovery>,
    /// Whether a watch that begins in the past gets its changes noticeably later than one that begins now. A lock's waiter then
    /// watches from now, and reads what it may have missed.
    pub replays_late: bool,
    /// How many writes are worth sending concurrently, unless the backend limits them itself. Further writes wait in the engine,
    /// where a timeout is safe to retry.
    pub writes_at_once: Option<usize>,
}

/// The low-level interface that connects kvdb to a coordination store.
///
/// Its nine required methods operate on opaque, absolute keys and leave all policy to kvdb's engine. The engine builds
/// the rest of the contract on these guarantees, which every implementation must provide:
///
/// * `commit` is atomic. Either all guards hold and all operations are applied in one revision, or nothing is written.
/// * Every commit that changes data has a higher revision than all earlier commits. If the store is durable, this also
///   holds across restarts.
/// * `get` and `list` see every write that was acknowledged before they began, unless the caller accepts stale data.
/// * A watch is registered by the time `watch` returns, so it misses no later write.
/// * A future may be dropped at any await point. Its write is then applied either completely or not at all.
/// * Errors carry an [`ErrorKind`] and a [`Retry`] class. If a write was sent but no response arrived, the class is
///   `Ambiguous`. The engine adds the operation, key and backend name to the error.
/// * No method panics.
///
/// To wrap another backend, implement [`decorator::Decorator`] instead, which also forwards the optional methods.
#[async_trait]
pub trait Backend: fmt::Debug + Send + Sync + 'static {
    /// Returns the features that the store supports. The engine rejects calls that require any other feature.
    fn capabilities(&self) -> Capabilities;

    /// Returns the sizes and TTLs that the store accepts. The engine rejects calls outside these limits.
    fn limits(&self) -> Limits;

    /// Reads one key.
    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched>;

    /// Lists a range in key order, as a stream of pages that all reflect the same revision.
    ///
    /// The stream must yield at least one page. The last page may be empty.
    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>>;

    /// Checks the batch's guards and, if they all hold, applies its operations atomically in one revision.
    async fn commit(&self, batch: &Batch) -> Result<Outcome>;

    /// Registers a watch.
    ///
    /// # Errors
    /// Returns `Compacted` if the history after `spec.after` has been discarded, and `FutureRevision` if `spec.after`
    /// is greater than the current revision.
    async fn watch(&self, spec: &WatchSpec) -> Result<Feed>;

    /// Grants a lease that lasts at least `ttl`, and returns its ID and the granted TTL.
    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)>;

    /// Renews a lease and returns its TTL.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the lease does not exist or has expired.
    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration>;

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the lease does not exist or has expired.
    async fn revoke(&self, lease: &LeaseId) -> Result<()>;

    /// Returns a lease's remaining time and attached keys. Requires the `LEASE_INFO` capability.
    ///
    /// A store that knows only the lease's TTL lacks that capability, but should return the TTL as the remaining time and
    /// no keys. Dumps then record when its keys expire at the latest. A lease without a TTL reports `Duration::MAX`.
    async fn lease_info(&self, _lease: &LeaseId) -> Result<LeaseInfo> {
        Err(Error::unsupported(Capabilities::LEASE_INFO))
    }

    /// Discards history older than the revision `before`. Requires the `COMPACT` capability.
    ///
    /// The state at `before` remains readable. Repeating a compaction is not an error.
    ///
    /// # Errors
    /// Returns `FutureRevision` if `before` is greater than the current revision. The default implementation returns
    /// `Unsupported`.
    async fn compact(&self, _before: Revision) -> Result<()> {
        Err(Error::unsupported(Capabilities::COMPACT))
    }

    /// Executes an if/then/else transaction atomically. Requires the `NATIVE_TXN` capability.
    ///
    /// # Errors
    /// Returns `NotFound`, and writes nothing, if a put tries to keep the value or lease of a key that does not exist.
    /// The default implementation returns `Unsupported`.
    async fn native_txn(&self, _txn: &NativeTxn) -> Result<NativeReply> {
        Err(Error::unsupported(Capabilities::NATIVE_TXN))
    }

    /// Reads several distinct keys at the same revision, and returns the results in the order of `keys`.
    ///
    /// Returns `None` if the store doesn't support this, or if there are too many keys. The engine then reads each key
    /// with [`Backend::get`].
    async fn get_together(&self, _keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        Ok(None)
    }

    /// Keeps the current revision readable until the returned pin is dropped. Returns `None` if the store cannot do
    /// this for free.
    fn pin(&self) -> Option<Pin> {
        None
    }

    /// Manages users and cluster members. Requires the `USERS` or `MEMBERS` capability, respectively.
    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        Err(Error::unsupported(request.needs()))
    }

    /// Returns what the engine must know about the store beyond its capabilities and limits.
    fn facts(&self) -> Facts {
        Facts::default()
    }

    /// Returns the optional traits that the store implements.
    fn extras(&self) -> Extras<'_> {
        Extras::default()
    }

    /// Returns the store's synchronous fast path, if it has one.
    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }

    /// Returns name-value pairs for [`Kvdb::info`](crate::Kvdb::info) to report, such as a file store's ID.
    ///
    /// A mirror identifies its source by two details: `store` (or `endpoints` if `store` is missing) and `keyspace`. If
    /// options select one of several sets of keys on a server, such as a database, report their effective values as
    /// `keyspace`. Mirrors persist these strings, so keep them stable across releases.
    ///
    /// If revisions keep increasing after the store has lost all of its data, report the revision at which the store
    /// was created as `created_revision`. A mirror with an older position can then detect the loss and protect its
    /// target.
    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Releases connections, files and threads. Later calls and any open feeds must fail with `Closed`.
    async fn close(&self) -> Result<()> {
        Ok(())
    }
}
