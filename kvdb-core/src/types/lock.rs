use std::num::NonZeroU32;
use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Revision;
use crate::{Capabilities, Error, ErrorKind, Result};

/// Controls how many holders a lock can have at the same time.
///
/// All users of a lock name must use compatible modes. `Exclusive` and `Shared` are compatible with each other, whereas
/// `Permits` is only compatible with the same number of permits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LockMode {
    /// Allows one holder at a time, like a mutex or write lock. Waits for all earlier holders and waiters.
    #[default]
    Exclusive,
    /// Allows many holders at a time, like a read lock. Waits only for earlier `Exclusive` holders and waiters.
    Shared,
    /// Allows up to the given number of holders at a time, like a semaphore.
    Permits(NonZeroU32),
}

impl LockMode {
    pub(crate) fn is_exclusive(&self) -> bool {
        *self == Self::Exclusive
    }

    /// Returns whether waiters with these two modes can share a queue.
    pub(crate) fn goes_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Permits(mine), Self::Permits(theirs)) => mine == theirs,
            (Self::Permits(_), _) | (_, Self::Permits(_)) => false,
            _ => true,
        }
    }

    /// Describes the mode for use in error messages.
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Exclusive => "as an exclusive lock".to_owned(),
            Self::Shared => "as a shared lock".to_owned(),
            Self::Permits(permits) => format!("as a semaphore of {permits}"),
        }
    }
}

/// The format in which locks are stored. Programs must use the same layout to exclude each other.
///
/// Use the `lock_layout` option to set the layout for all of a handle's locks, or
/// [`layout`](crate::builders::Lock::layout) to set it for a single lock.
///
/// ```
/// use kvdb::prelude::*;
/// use kvdb::LockLayout;
///
/// /// Excludes `etcdctl lock backup` and Go's `concurrency.NewMutex(session, "backup")`.
/// async fn back_up(kv: &dyn Kvdb) -> kvdb::Result<()> {
///     let lock = kv.lock("backup").layout(LockLayout::Etcd).await?;
///     kv.put("last-backup", "now").fenced_by(&lock).await?;
///     lock.release().await
/// }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize, derive_more::Display)]
#[display("{}", self.as_str())]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LockLayout {
    /// kvdb's own layout, which works on every store. Lock names never collide with data keys.
    #[default]
    Kvdb,
    /// The layout used by `etcdctl lock`, `etcdctl elect`, and the `Mutex` and `Election` types in etcd's Go
    /// `concurrency` package. It is only available on etcd.
    ///
    /// The lock consists of the keys under `<domain>/<name>/`, which are visible as ordinary data. Any data key under
    /// that prefix blocks the lock, just as it does for etcd's own clients.
    Etcd,
    /// kvdb's own layout, plus the lock key that the Go library portworx/kvdb uses. It is available on etcd and
    /// Consul, and on ZooKeeper with `layout=plain`.
    Portworx,
}

impl LockLayout {
    /// Returns this layout's name, as used in the `lock_layout` option.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Kvdb => "kvdb",
            Self::Etcd => "etcd",
            Self::Portworx => "portworx",
        }
    }

    /// Checks that a store with these capabilities supports the layout.
    pub(crate) fn check(self, capabilities: Capabilities) -> Result<()> {
        let (needed, message) = match self {
            Self::Kvdb => return Ok(()),
            Self::Etcd => {
                (Capabilities::ETCD_LOCKS, "the lock layout `etcd` works on etcd only; use the default layout here")
            }
            Self::Portworx => (
                Capabilities::PORTWORX_LOCKS,
                "the lock layout `portworx` works on etcd, Consul and ZooKeeper only; use the default layout here",
            ),
        };
        if capabilities.contains(needed) { Ok(()) } else { Err(Error::new(ErrorKind::Unsupported(needed), message)) }
    }
}

/// What a lock is used for, as shown in lock listings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LockPurpose {
    /// The lock of an election.
    Election,
    /// The lock with which a queue's idle workers take turns watching for jobs.
    Worker,
    /// A shard's lock, or the membership lock of a set of shards. The owner detects a deleted key through its single watch
    /// on the whole set.
    Shard,
    /// A periodic job. Its replicas expect to wait for each other.
    Job,
    /// A plain lock. Purposes that only a newer version knows are also decoded as this variant.
    #[default]
    #[serde(other)]
    Lock,
}

impl LockPurpose {
    /// Infers the purpose from the holder's value, for records that don't store a purpose.
    pub(crate) const fn implied_by(value: &Bytes) -> Self {
        if value.is_empty() { Self::Lock } else { Self::Election }
    }
}

/// The state of a lock, election or semaphore that has holders or waiters, or is blocked by a lock delay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockState {
    /// The lock's name.
    pub name: String,
    /// The current holders. This is empty while the first waiter is waiting for Consul's lock delay to end.
    pub holders: Vec<LockHolder>,
    /// The waiters, in queue order. A waiter keeps its fencing token when it acquires the lock.
    pub waiters: Vec<LockHolder>,
    /// Former holders and waiters whose leases have ended. They keep their queue positions until Consul's lock delay is
    /// over, which takes at most 60 seconds. Their values are no longer available, and breaking the lock does not
    /// remove these entries.
    pub delayed: Vec<LockHolder>,
}

impl LockState {
    /// Returns what the lock is used for: `semaphore`, `shared`, `election`, `lock`, `worker` (a queue's idle workers)
    /// or `shard` (a lock that belongs to `Shards`).
    ///
    /// A record may lack the kind, as it always does in the `etcd` layout. In that case, a lock is reported as
    /// `election` if its holder has a value, and idle workers are reported as `lock`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self.holders.first().or(self.waiters.first()).or(self.delayed.first()) {
            Some(LockHolder { purpose: LockPurpose::Shard, .. }) => "shard",
            Some(LockHolder { mode: LockMode::Permits(_), .. }) => "semaphore",
            Some(LockHolder { mode: LockMode::Shared, .. }) => "shared",
            Some(LockHolder { purpose: LockPurpose::Election, .. }) => "election",
            Some(LockHolder { purpose: LockPurpose::Worker, .. }) => "worker",
            _ => "lock",
        }
    }
}

/// Information about a lock's holder or waiter.
///
/// If a lock has several holders, methods that return a single holder return the earliest.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockHolder {
    /// The id that the holder chose. If the holder is another program that stores no id, this names its lease instead,
    /// as in `lease 694d81417ab3f30a`.
    pub id: String,
    /// When the holder requested the lock, according to its own clock. This is `None` for other programs, which do not
    /// store the time.
    pub since: Option<SystemTime>,
    /// The holder's fencing token.
    pub token: Revision,
    /// The mode in which the holder requested the lock.
    pub mode: LockMode,
    /// The value that the holder published with [`builders::Lock::value`](crate::builders::Lock::value).
    pub value: Bytes,
    pub(crate) purpose: LockPurpose,
}

impl LockHolder {
    /// Creates a holder for a lock key that has no kvdb record.
    pub(crate) fn foreign(id: String, token: Revision, value: Bytes) -> Self {
        Self { id, since: None, token, mode: LockMode::Exclusive, purpose: LockPurpose::implied_by(&value), value }
    }
}
