//! The optional traits for what only one or two stores have.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;

use super::Inbox;
use crate::{Batch, Bytes, Entry, Key, LeaseId, Outcome, Result, Revision};

/// The optional traits that a store implements. Most stores have none.
///
/// Set the fields that apply, and end the literal with `..Extras::default()`, because later releases may add fields.
#[derive(Clone, Copy, Default, derive_more::Debug)]
#[debug("Extras")]
pub struct Extras<'a> {
    /// For a store whose directories have properties of their own.
    pub domains: Option<&'a dyn Domains>,
    /// For a store to which apps can add jobs in their own transactions.
    #[doc(hidden)]
    pub inbox: Option<&'a dyn Inbox>,
    /// For a store whose keys have flags.
    pub key_flags: Option<&'a dyn KeyFlags>,
    /// For a store that passes keep-alives on with a delay.
    pub lease_lag: Option<&'a dyn LeaseLag>,
    /// For a store whose leases can end before their TTL elapses.
    pub lock_delay: Option<&'a dyn LockDelay>,
    /// For a store that can keep a lock's queue with fewer requests.
    pub lock_queues: Option<&'a dyn LockQueues>,
    /// For a store whose revisions keep rising after a restore.
    pub lost_writes: Option<&'a dyn LostWrites>,
    /// For a store with the `PORTWORX_LOCKS` capability.
    pub portworx_locks: Option<&'a dyn PortworxLocks>,
}

/// A store in which a directory has properties of its own, such as a znode's ACL.
pub trait Domains: Send + Sync {
    /// Notes that a handle keeps its keys in this domain, whose name has no trailing slash. Keys are still absolute.
    fn note_domain(&self, domain: &str);
}

/// A store whose keys have flags, as Consul's do. It lacks `NATIVE_TXN`, and reports the detail
/// [`KEY_FLAGS`](super::details::KEY_FLAGS).
#[async_trait]
pub trait KeyFlags: Send + Sync {
    /// Like [`Backend::commit`](super::Backend::commit), but writes the keys in `flags` with these flags, which a list has reported
    /// as [`Annotation::Flags`](super::Annotation::Flags).
    async fn commit_with_flags(&self, batch: &Batch, flags: &BTreeMap<Key, u64>) -> Result<Outcome>;
}

/// A store that passes keep-alives on with a delay, as a ZooKeeper follower does.
pub trait LeaseLag: Send + Sync {
    /// Returns how much earlier than `ttl` a lease can expire, counted from the start of its grant or keep-alive. Holders then trust
    /// it for that much less.
    fn lease_lag(&self, ttl: Duration) -> Duration;
}

/// A store whose leases can end before their TTL elapses, as Consul's can. It keeps the keys of such a lease from being written again
/// for a while, so that their holder has time to notice.
#[async_trait]
pub trait LockDelay: Send + Sync {
    /// Returns the maximum lock delay. Zero means that this client doesn't request a delay, but still respects those of other clients.
    fn longest_delay(&self) -> Duration;

    /// Like [`Backend::grant`](super::Backend::grant), but when the lease ends, its remaining keys enter a lock delay. The delay lasts
    /// for `ttl` or [`longest_delay`](Self::longest_delay), whichever is shorter.
    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)>;

    /// Returns whether a deleted key's lock delay is still in effect.
    async fn is_delayed(&self, key: &Key) -> Result<bool>;
}

/// A store that knows which writes it has lost, for example in a restore.
#[async_trait]
pub trait LostWrites: Send + Sync {
    /// Returns whether the write with this revision was lost. A mirror that has copied that write then protects its target.
    async fn has_lost(&self, revision: Revision) -> Result<bool>;
}

/// A store on which the Go library portworx/kvdb takes locks.
#[async_trait]
pub trait PortworxLocks: Send + Sync {
    /// Returns the key and value that the Go library writes when `id` acquires the lock `name` in `domain`.
    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> (Key, Bytes);

    /// Deletes a lock key that another program left behind when it died, and returns whether there was such a key.
    /// Implement this if the store doesn't remove these keys itself, as is the case with Consul.
    async fn delete_abandoned_lock(&self, _key: &Key) -> Result<bool> {
        Ok(false)
    }
}

/// Shortcuts for the queues of locks, on a store that has no `NATIVE_TXN` but runs a client's requests in order.
///
/// The engine then gives each waiter a new key, which is never written again. A read through a waiter's lease may be stale, but it
/// must show that waiter's [`enqueue`](Self::enqueue) and all earlier writes. If a read fails, the engine lists or watches the queue.
#[async_trait]
pub trait LockQueues: Send + Sync {
    /// Like [`Backend::commit`](super::Backend::commit) for a batch that creates a waiter's key in `directory`, and also lists that
    /// directory in the same round trip.
    async fn enqueue(&self, batch: &Batch, directory: &str) -> Result<Enqueued>;

    /// Returns the keys that are directly in `directory`, in any order.
    async fn names(&self, lease: &LeaseId, directory: &str) -> Result<Vec<Key>>;

    /// Returns those of the keys that exist. The reads need not show one revision.
    async fn entries(&self, lease: &LeaseId, keys: &[Key]) -> Result<Vec<Entry>>;

    /// Returns `true` once a key is gone, or `false` once its revision is no longer `written`.
    async fn until_deleted(&self, lease: &LeaseId, key: &Key, written: Revision) -> Result<bool>;

    /// Deletes a key that `enqueue` has created, and returns whether it existed.
    async fn dequeue(&self, key: &Key) -> Result<bool>;
}

/// The result of [`LockQueues::enqueue`].
#[derive(Debug)]
pub struct Enqueued {
    /// The outcome of the batch.
    pub outcome: Outcome,
    /// The [names](LockQueues::names) after the write, unless they could not be read.
    pub names: Option<Vec<Key>>,
}
