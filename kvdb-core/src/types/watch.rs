//! Watches: the changes that a backend delivers, and the events that an app reads.

use std::fmt;

use futures_core::stream::BoxStream;

use super::{Entry, Key, KeyRange, KvPair, Revision};
use crate::Result;

/// The watch that a backend is to start.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct WatchSpec {
    /// The keys.
    pub range: KeyRange,
    /// Starts after this revision (exclusive). `None`: starts now.
    pub after: Option<Revision>,
    /// Every change has the entry before it, too.
    pub previous: bool,
}

impl WatchSpec {
    /// Makes a watch of `range` that starts after a revision, or now.
    #[must_use]
    pub const fn new(range: KeyRange, after: Option<Revision>, previous: bool) -> Self {
        Self { range, after, previous }
    }
}

/// A started watch of a backend. Every write after its start is delivered.
pub struct Feed {
    /// The revision of the store when the watch started.
    pub revision: Revision,
    /// The changes of the range. A feed with `after` sends `Progress` of at least [`Feed::revision`] after it has sent all
    /// history up to there. It ends with an error, or when it is dropped.
    pub changes: BoxStream<'static, Result<Changes>>,
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// One item of a feed. Revisions rise from item to item; only `Progress` may repeat one.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Changes {
    /// All changes of one revision. Stores without ORDERED_UPDATES combine several revisions into one batch.
    Batch {
        /// The revision up to which the batch is complete.
        revision: Revision,
        /// The changes of the range.
        changes: Vec<Change>,
    },
    /// All changes at or below this revision were sent.
    Progress(Revision),
    /// The store cannot return the changes since the last item. This is the whole range instead; the engine computes the
    /// differences.
    Resync {
        /// The revision of this state.
        revision: Revision,
        /// Every entry of the range, in key order.
        present: Vec<Entry>,
    },
}

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Change {
    /// The key was written.
    Put {
        /// The entry as the write left it.
        entry: Entry,
        /// The entry before the write, if it was requested and existed.
        previous: Option<Entry>,
    },
    /// The key was deleted.
    Delete {
        /// The key.
        key: Key,
        /// The revision of the deletion.
        revision: Revision,
        /// Whether the key was deleted because its lease expired.
        expired: bool,
        /// The deleted entry. Always set if it costs nothing, otherwise if it was requested.
        previous: Option<Entry>,
    },
}

impl Change {
    /// Returns the changed key.
    #[must_use]
    pub const fn key(&self) -> &Key {
        match self {
            Self::Put { entry, .. } => &entry.key,
            Self::Delete { key, .. } => key,
        }
    }
}

/// An event of a [`Watch`](crate::Watch).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let mut watch = kv.watch_tree("config").await?;
/// # kv.put("config/a", "1").await?;
/// match watch.next().await.transpose()? {
///     Some(Event::Put(pair)) => println!("{} is now {:?}", pair.key, pair.text()),
///     Some(Event::Delete(pair) | Event::Expire(pair)) => println!("{} is gone", pair.key),
///     _ => {} // progress of the watch
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The key was written. The action of the pair is `Create` or `Set`.
    Put(KvPair),
    /// The key was deleted. The pair has the revision of the deletion, and the old value and created revision if known.
    /// Match [`Event::Expire`] with it.
    Delete(KvPair),
    /// The key was deleted because its TTL or lease expired. Some stores send `Delete` instead, so handle both alike.
    Expire(KvPair),
    /// All changes at or below this revision were delivered.
    Progress(Revision),
    /// The current state, at this revision, was delivered. Changes follow.
    Synced(Revision),
    /// Some history was lost. The events just before this one brought the reader to the current state.
    Resynced {
        /// The revision of the current state.
        revision: Revision,
        /// `true` if all existing keys were sent: a key that was not sent does not exist. `false` if only the differences
        /// were sent: changes that were undone meanwhile are missing.
        complete: bool,
    },
}

impl Event {
    /// Returns the pair of a put, delete or expiry.
    #[must_use]
    pub const fn pair(&self) -> Option<&KvPair> {
        match self {
            Self::Put(pair) | Self::Delete(pair) | Self::Expire(pair) => Some(pair),
            _ => None,
        }
    }
}

/// What a watch does if the history that it needs is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnGap {
    /// Ends with the error `Compacted`.
    Fail,
    /// Delivers the differences, then [`Event::Resynced`], and continues. The names of the watched keys stay in memory.
    Resync,
}
