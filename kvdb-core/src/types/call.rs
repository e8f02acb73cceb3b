//! The options of calls, and the results that are plain data.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use super::{
    Cancellation, Consistency, Fence, KvPair, LeaseId, LockLayout, LockMode, Operation, Precondition, Revision, Target,
};
use super::{Compat, Slashes, Turns};

/// Which store a handle talks to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Info {
    /// The name of the backend, such as `etcdv3`.
    pub backend: &'static str,
    /// The prefix of all keys of this handle. Open a store with it to see the same keys.
    pub domain: String,
    /// More about the store, such as a file's path, store id and epoch.
    pub details: Vec<(&'static str, String)>,
    /// The names of the active wrappers. The first one is the nearest to the store.
    pub wrappers: Vec<&'static str>,
    pub(crate) slashes: Slashes,
    pub(crate) compat: Compat,
    pub(crate) turns: Turns,
}

impl Info {
    pub(crate) fn new(
        backend: &'static str,
        domain: String,
        details: Vec<(&'static str, String)>,
        turns: Turns,
    ) -> Self {
        Self { backend, domain, details, wrappers: Vec::new(), slashes: Slashes::Keep, compat: Compat::None, turns }
    }

    /// Returns the name under which the handle stores and lists a key. It differs from `name` only with the option
    /// `trim_slashes` ([contract 1.8](crate::contract#1.8)).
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

/// Options of any call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallOptions {
    /// How long the call may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
}

/// Options of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GetOptions {
    /// Reads at this past revision (REVISION_READS).
    pub at: Option<Revision>,
    /// How fresh the result must be.
    pub consistency: Consistency,
    /// How long the call may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
}

/// Options of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListOptions {
    /// Lists at this past revision (REVISION_READS).
    pub at: Option<Revision>,
    /// How fresh the result must be.
    pub consistency: Consistency,
    /// Returns names only: pages have `names` instead of `pairs`.
    pub keys_only: bool,
    /// Returns the number of keys only: one page with `count`.
    pub count_only: bool,
    /// Lists from the last key to the first.
    pub reverse: bool,
    /// The most keys to return.
    pub limit: Option<usize>,
    /// How long each page may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
    /// Whether the bounds are names that a list has returned, which `trim_slashes` must not change.
    pub(crate) has_listed_bounds: bool,
}

/// Options of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutOptions {
    /// Conditions that are checked in the same atomic step.
    pub when: Precondition,
    /// Deletes the key after this time. Cannot be combined with `lease`.
    pub ttl: Option<Duration>,
    /// Attaches the key to this lease.
    pub lease: Option<LeaseId>,
    /// Returns the pair before the write, too, in [`KvPair::previous`].
    pub previous: bool,
    /// Fails with `LockLost` if this lock is no longer held.
    pub fence: Option<Fence>,
    /// How long the call may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
}

impl PutOptions {
    /// Returns the operation that logs and errors name for a write with these options.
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

/// Options of a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeleteOptions {
    /// Conditions that are checked in the same atomic step. For a single key only.
    pub when: Precondition,
    /// Fails with `LockLost` if this lock is no longer held.
    pub fence: Option<Fence>,
    /// How long the call may take. `None`: the handle's timeout.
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
    /// For a single key, the deleted pair: its old value and created revision, and the revision of the deletion.
    pub pair: Option<KvPair>,
}

/// Options of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotOptions {
    /// Shows all keys at one revision. If `false`, the snapshot may be cheaper and may show several revisions.
    pub consistent: bool,
    /// Also shows the keys that have the names of the directories. A name that ends with a slash means the directory alone.
    pub with_keys: bool,
    /// Takes each prefix as the beginning of a text, like [`Target::TextPrefix`](crate::Target::TextPrefix).
    pub text_prefixes: bool,
    /// How long each page may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        Self { consistent: true, with_keys: false, text_prefixes: false, timeout: None }
    }
}

/// Options of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockOptions {
    /// The id that others see while the lock is held. `None`: a random one.
    pub id: Option<String>,
    /// How long to wait for the lock. Zero tries once. `None`: the handle's setting (300 s).
    pub wait: Option<Duration>,
    /// How long the lock outlives a crash of its holder. `None`: the handle's setting (16 s).
    pub ttl: Option<Duration>,
    /// How long the lock may be held before the fatal callback is called. `None`: the handle's setting (no limit).
    pub hold: Option<Duration>,
    /// How long each round trip may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
    /// Whether others may hold the lock at the same time.
    pub mode: LockMode,
    /// Which other programs the lock excludes. `None`: the handle's setting.
    pub layout: Option<LockLayout>,
    /// A value that others see beside the id, see [`LockHolder::value`](crate::LockHolder::value). It is deleted with the lock.
    pub value: Bytes,
    /// Cancels the wait. For recipes.
    pub cancellation: Cancellation,
    /// Passes the lock on without a lock delay. For recipes in which two holders do no harm.
    pub skips_delay: bool,
    pub(crate) purpose: super::LockPurpose,
    /// A wait that ends in a recovery delay returns `Recovering` instead of `LockTimeout`.
    pub(crate) reports_recovery: bool,
    /// If a periodic job holds the lock alone, the call waits outside of the queue, and returns `LockTimeout` when that holder has
    /// left. It queues as usual in every other case, and without NATIVE_TXN.
    pub(crate) stands_by: bool,
    /// Is raised when the waiter directly before this one runs 0.1.3 or earlier.
    pub(crate) behind_older_release: Signal,
}

/// A flag that a call raises for its caller.
#[derive(Clone, Debug, Default)]
pub(crate) struct Signal(pub(crate) Option<tokio::sync::watch::Sender<bool>>);

impl PartialEq for Signal {
    fn eq(&self, other: &Self) -> bool {
        self.0.is_some() == other.0.is_some()
    }
}

impl Eq for Signal {}
