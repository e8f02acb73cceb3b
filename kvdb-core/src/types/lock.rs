use std::fmt;
use std::num::NonZeroU32;
use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Revision;
use crate::{Capabilities, Error, ErrorKind, Result};

/// Whether several can hold a lock at the same time. Everyone who uses a lock name must use the same kind:
/// `Exclusive` and `Shared` work together, `Permits` only with the same number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LockMode {
    /// One holder at a time: waits for all earlier waiters and holders. A writer, or a plain lock.
    #[default]
    Exclusive,
    /// Many holders at a time: waits only for earlier `Exclusive` ones. A reader.
    Shared,
    /// At most this many holders at a time. A semaphore.
    Permits(NonZeroU32),
}

impl LockMode {
    pub(crate) fn is_exclusive(&self) -> bool {
        *self == Self::Exclusive
    }

    /// Returns whether both can be in the same queue.
    pub(crate) fn goes_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Permits(mine), Self::Permits(theirs)) => mine == theirs,
            (Self::Permits(_), _) | (_, Self::Permits(_)) => false,
            _ => true,
        }
    }

    /// Returns the mode for error messages.
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Exclusive => "as an exclusive lock".to_owned(),
            Self::Shared => "as a shared lock".to_owned(),
            Self::Permits(permits) => format!("as a semaphore of {permits}"),
        }
    }
}

/// How locks are stored. It decides which other programs a lock excludes: all of them need the same layout.
///
/// Set it for all locks of a handle with the option `lock_layout`, or for one lock with
/// [`layout`](crate::builders::Lock::layout).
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LockLayout {
    /// The layout of kvdb, on every store. A lock name is never a data key.
    #[default]
    Kvdb,
    /// The layout of etcd's own clients, on etcd: `etcdctl lock`, `etcdctl elect`, and `Mutex` and `Election` of the Go
    /// package `concurrency`. The lock consists of the keys below `<domain>/<name>/`. They are visible as data, and a data
    /// key there blocks the lock, as it does for the other clients.
    Etcd,
    /// The layout of kvdb, plus the key that the Go library portworx/kvdb uses for its lock. On etcd and Consul.
    Portworx,
}

impl LockLayout {
    /// Returns the value of the option `lock_layout` for it.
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
                "the lock layout `portworx` works on etcd and Consul only; use the default layout here",
            ),
        };
        if capabilities.contains(needed) { Ok(()) } else { Err(Error::new(ErrorKind::Unsupported(needed), message)) }
    }
}

impl fmt::Display for LockLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What a lock is used for. A list of locks shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LockPurpose {
    Election,
    /// The idle workers of a queue take turns to watch for jobs.
    Worker,
    /// A shard, or the members of its set. The owner detects a deleted key by its one watch of the whole set.
    Shard,
    /// A periodic job. Its replicas expect to wait for each other.
    Job,
    /// Also stands for a purpose that only a newer version knows.
    #[default]
    #[serde(other)]
    Lock,
}

impl LockPurpose {
    /// Returns the purpose of a record that names none.
    pub(crate) const fn implied_by(value: &Bytes) -> Self {
        if value.is_empty() { Self::Lock } else { Self::Election }
    }
}

/// A lock, election or semaphore that somebody holds or waits for, or that a lock delay keeps closed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockState {
    /// Its name.
    pub name: String,
    /// The holders. The list is empty while the first waiter waits for Consul's lock delay.
    pub holders: Vec<LockHolder>,
    /// The waiters, in queue order. A waiter keeps its token when it gets the lock.
    pub waiters: Vec<LockHolder>,
    /// Former holders and waiters whose lease has ended. They keep their places until Consul's lock delay is over, for at
    /// most 60 s. Their values are gone, and they cannot be broken.
    pub delayed: Vec<LockHolder>,
}

impl LockState {
    /// Returns `semaphore`, `shared`, `election`, `lock`, `worker` for the idle workers of a queue, or `shard` for the locks
    /// of [`Shards`](crate::recipes::Shards).
    ///
    /// Older versions and the layout `etcd` do not store the kind. There, a lock whose holder has a value is an `election`,
    /// and idle workers are a `lock`.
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

/// The holder of a lock. If there are several, the one that came first.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockHolder {
    /// The id that the holder chose. For another program without an id, its lease, such as `lease 694d81417ab3f30a`.
    pub id: String,
    /// When the holder asked for the lock, by the holder's clock. `None` for other programs, which do not store it.
    pub since: Option<SystemTime>,
    /// Its fencing token.
    pub token: Revision,
    /// How it took the lock.
    pub mode: LockMode,
    /// A value that the holder shows to others, see [`builders::Lock::value`](crate::builders::Lock::value).
    pub value: Bytes,
    pub(crate) purpose: LockPurpose,
}

impl LockHolder {
    /// A holder without a record of this library.
    pub(crate) fn foreign(id: String, token: Revision, value: Bytes) -> Self {
        Self { id, since: None, token, mode: LockMode::Exclusive, purpose: LockPurpose::implied_by(&value), value }
    }
}
