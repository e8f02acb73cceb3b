//! Options for calls, and the results that are plain data.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use super::{
    Cancellation, Compat, Consistency, Fence, KvPair, LeaseId, LockLayout, LockMode, Operation, Precondition, Revision,
    Slashes, Target, Turns,
};

/// Information about the store that a handle is connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Info {
    /// The name of the backend, such as `etcdv3`.
    pub backend: &'static str,
    /// The prefix that this handle adds to every key. Open the store with the same domain to see the same keys.
    pub domain: String,
    /// Backend-specific details, such as a file's path, store id and epoch.
    pub details: Vec<(&'static str, String)>,
    /// The names of the active wrappers, starting with the one closest to the store.
    pub wrappers: Vec<&'static str>,
    #[doc(hidden)]
    pub slashes: Slashes,
    #[doc(hidden)]
    pub compat: Compat,
    pub(crate) turns: Turns,
    /// The directories whose keys a list of the whole domain returns. It is `None` if those keys form no directories.
    pub(crate) directories: Option<Vec<String>>,
}

impl Info {
    #[doc(hidden)]
    pub fn new(backend: &'static str, domain: String, details: Vec<(&'static str, String)>) -> Self {
        Self {
            backend,
            domain,
            details,
            wrappers: Vec::new(),
            slashes: Slashes::Keep,
            compat: Compat::None,
            turns: Turns::default(),
            directories: Some(vec![String::new()]),
        }
    }

    /// Returns whether the backend reports the detail with this name.
    #[must_use]
    pub fn has_detail(&self, name: &str) -> bool {
        self.detail(name).is_some()
    }

    /// Returns the text of the detail with this name.
    #[doc(hidden)]
    #[must_use]
    pub fn detail(&self, name: &str) -> Option<&str> {
        self.details.iter().find(|(known, _)| *known == name).map(|(_, text)| text.as_str())
    }

    /// Returns the name under which the handle stores and lists a key. This only differs from `name` if the
    /// `trim_slashes` option is set ([contract 1.8](crate::contract#1.8)).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*;
    /// let kv = kvdb::connect("mem:?trim_slashes=true").await?;
    /// assert_eq!(kv.info().stored_name("/a//b/"), "a/b");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn stored_name<'n>(&self, name: &'n str) -> Cow<'n, str> {
        self.slashes.name(name)
    }
}

/// General options for a call to the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallOptions {
    /// The timeout for this call. Defaults to the handle's timeout.
    pub timeout: Option<Duration>,
    /// Whether `lease_info` only has to find out when the lease ends. It then also works on a snapshot, and on a store that
    /// knows nothing but the lease's TTL.
    #[doc(hidden)]
    pub asks_for_expiry: bool,
}

/// Options for reading a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GetOptions {
    /// The past revision to read at, if any. Requires the `REVISION_READS` capability.
    pub at: Option<Revision>,
    /// How fresh the result must be.
    pub consistency: Consistency,
    /// The timeout for this call. Defaults to the handle's timeout.
    pub timeout: Option<Duration>,
}

/// Options for listing keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListOptions {
    /// The past revision to read at, if any. Requires the `REVISION_READS` capability.
    pub at: Option<Revision>,
    /// How fresh the result must be.
    pub consistency: Consistency,
    /// Whether to return only key names. If set, pages contain `names` instead of `pairs`.
    pub keys_only: bool,
    /// Whether to return only the number of keys, as a single page with `count` set.
    pub count_only: bool,
    /// Whether to list keys in descending order.
    pub reverse: bool,
    /// The maximum number of keys to return.
    pub limit: Option<usize>,
    /// The timeout for each page. Defaults to the handle's timeout.
    pub timeout: Option<Duration>,
    /// Whether to return all that a backup needs. On Consul, the pairs then have their [flags](KvPair::flags). In ZooKeeper's
    /// plain layout, the list includes the empty znodes that have had children, unless a permanent child implies them.
    /// Cannot be combined with `limit`, `keys_only` or `count_only`.
    pub for_backup: bool,
    /// Whether a list for a backup also includes the znodes that their children imply.
    #[doc(hidden)]
    pub with_parents: bool,
    /// Whether the bounds are names returned by an earlier listing, in which case `trim_slashes` must not change them.
    #[doc(hidden)]
    pub has_listed_bounds: bool,
}

/// Options for writing a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutOptions {
    /// Preconditions that are checked atomically with the write.
    pub when: Precondition,
    /// The time to live, after which the key is deleted. Cannot be combined with `lease`.
    pub ttl: Option<Duration>,
    /// Attaches the key to this lease.
    pub lease: Option<LeaseId>,
    /// Whether to also return the pair as it was before the write, in [`KvPair::previous`].
    pub previous: bool,
    /// A lock that must still be held. If it has been lost, the call fails with `LockLost`.
    pub fence: Option<Fence>,
    /// The timeout for this call. Defaults to the handle's timeout.
    pub timeout: Option<Duration>,
}

impl PutOptions {
    /// Returns the operation that appears in logs and errors for a write with these options.
    #[must_use]
    pub fn operation(&self) -> Operation {
        match self.when.exists {
            _ if self.when.is_none() => Operation::Put,
            Some(false) if self.when.is_existence_only() => Operation::Create,
            Some(true) if self.when.is_existence_only() => Operation::Update,
            _ => Operation::CompareAndSet,
        }
    }
}

/// Options for deleting keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeleteOptions {
    /// Preconditions that are checked atomically with the deletion. They are only supported for a single key.
    pub when: Precondition,
    /// A lock that must still be held. If it has been lost, the call fails with `LockLost`.
    pub fence: Option<Fence>,
    /// The timeout for this call, or for each page and batch when deleting a range. Defaults to the handle's timeout.
    pub timeout: Option<Duration>,
}

impl DeleteOptions {
    pub(crate) const fn operation(&self, target: Target<'_>) -> Operation {
        match target {
            Target::Key(_) if self.when.is_none() => Operation::Delete,
            Target::Key(_) => Operation::CompareAndDelete,
            _ => Operation::DeleteTree,
        }
    }
}

/// The result of a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deleted {
    /// The number of deleted keys.
    pub removed: u64,
    /// The revision of the last deletion.
    pub revision: Revision,
    /// The deleted pair, if you deleted a single key. It contains the old value and creation revision, and its
    /// `modified_index` is the revision of the deletion.
    pub pair: Option<KvPair>,
}

/// Options for taking a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotOptions {
    /// Whether all keys must reflect the same revision. If `false`, the snapshot may be cheaper but may mix revisions.
    pub consistent: bool,
    /// Whether to include the key that has the same name as each directory, such as the key `a` for the directory `a`.
    /// A name that ends with a slash always selects only the directory.
    pub with_keys: bool,
    /// Whether to treat each prefix as a plain string prefix rather than a directory, like
    /// [`Target::TextPrefix`](crate::Target::TextPrefix).
    pub text_prefixes: bool,
    /// The past revision to show, if any. Requires the `REVISION_READS` capability. Such a snapshot is always a copy.
    pub at: Option<Revision>,
    /// The timeout for each page. Defaults to the handle's timeout.
    pub timeout: Option<Duration>,
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        Self { consistent: true, with_keys: false, text_prefixes: false, at: None, timeout: None }
    }
}

/// Options for acquiring a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockOptions {
    /// The holder id that other clients see while the lock is held. Defaults to `host:pid` with a random suffix.
    pub id: Option<String>,
    /// How long to wait for the lock. If zero, kvdb tries only once. `None` uses the handle's setting, which defaults
    /// to 300 seconds.
    pub wait: Option<Duration>,
    /// How long the lock remains held if its holder crashes. `None` uses the handle's setting, which defaults to 16
    /// seconds.
    pub ttl: Option<Duration>,
    /// How long the lock may be held before kvdb calls the fatal callback. `None` uses the handle's setting, which
    /// defaults to no limit.
    pub hold: Option<Duration>,
    /// The timeout for each round trip. Defaults to the handle's timeout.
    pub timeout: Option<Duration>,
    /// Whether others may hold the lock at the same time.
    pub mode: LockMode,
    /// How the lock is stored, which determines the other programs it excludes. Defaults to the handle's setting.
    pub layout: Option<LockLayout>,
    /// A value to publish alongside the id, which other clients see as [`LockHolder::value`](crate::LockHolder::value).
    /// It is deleted together with the lock.
    pub value: Bytes,
    /// A signal that cancels the wait for the lock. This is intended for recipes.
    pub cancellation: Cancellation,
    /// Whether the lock passes to the next waiter without a lock delay. This is intended for recipes that can tolerate
    /// two holders at the same time.
    pub skips_delay: bool,
    #[doc(hidden)]
    pub purpose: super::LockPurpose,
    #[doc(hidden)]
    pub role: LockRole,
    #[doc(hidden)]
    pub requeue: Option<Requeue>,
}

/// Who takes a lock, as far as it changes how the call waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LockRole {
    /// An ordinary lock.
    #[default]
    Any,
    /// A runner of `Once`. It fails instead of waiting behind an election's candidate. If its wait ends during a recovery delay, the
    /// error is `Recovering` instead of `LockTimeout`.
    Runner,
    /// Like `Runner`, but waits outside the queue if a periodic job holds the lock alone. The call then returns `LockTimeout` once that
    /// holder has left. On stores without `NATIVE_TXN`, it queues as usual.
    Standby,
}

/// When a lock call queues again after a failed attempt (contract 8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requeue {
    /// During outages, once an outage has cost the call its place in the queue.
    IfInterrupted,
    /// After any transient error or lost place, unless a wrapper wants the call to fail.
    UnlessFailingFast,
    /// After any transient error or lost place. This suits calls that run in the background.
    Always,
}
