//! What a backend reads and commits.

use std::time::Duration;

use bytes::Bytes;

use super::{Consistency, Key, KeyRange, LeaseId, Revision};

/// How to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Read {
    /// Reads at this past revision (REVISION_READS). `None`: now.
    pub at: Option<Revision>,
    /// How fresh the result must be.
    pub consistency: Consistency,
}

/// How to list.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Scan {
    /// The revision, and how fresh the result must be.
    pub read: Read,
    /// Returns names only, no entries.
    pub keys_only: bool,
    /// Returns parent nodes, too: names that exist only because other keys are below them. Needed to delete a whole
    /// directory on stores whose keys are nodes of a tree.
    pub parents: bool,
    /// Returns the number of keys only: one page with `count` and nothing else.
    pub count_only: bool,
    /// Sets `count` in every page to the size of the whole range, independent of `limit`.
    pub total: bool,
    /// Lists from the last key to the first.
    pub reverse: bool,
    /// The most entries of all pages together.
    pub limit: Option<usize>,
    /// The approximate size of a page in bytes of keys and values. A page has at least one entry.
    pub page_bytes: usize,
    /// A hint that a backend may ignore: the caller needs only this many keys, the ones that were created last at or before
    /// this revision. A backend that follows it returns exactly those, in key order. It is not serialized.
    #[serde(skip)]
    pub newest: Option<(usize, Revision)>,
}

impl Default for Scan {
    fn default() -> Self {
        Self {
            read: Read::default(),
            keys_only: false,
            parents: false,
            count_only: false,
            total: false,
            reverse: false,
            limit: None,
            page_bytes: 1 << 20,
            newest: None,
        }
    }
}

/// A stored key with its value and revisions.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Entry {
    /// The absolute key.
    pub key: Key,
    /// The value.
    pub value: Bytes,
    /// The revision at which the key was created.
    pub created: Revision,
    /// The revision of the last write.
    pub modified: Revision,
    /// 1 for a new key, and 1 more after each write. `None` if the store does not count.
    pub version: Option<u64>,
    /// The lease it is attached to.
    pub lease: Option<LeaseId>,
    /// The granted time to live of that lease, if it costs nothing to return it.
    pub ttl: Option<Duration>,
}

/// The result of a read of one key.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Fetched {
    /// The entry, if the key is present.
    pub entry: Option<Entry>,
    /// A revision: the result contains every write to this key at or below it.
    pub revision: Revision,
}

/// One page of a listing, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Page {
    /// The entries. Empty if only names or the count were requested.
    pub entries: Vec<Entry>,
    /// The keys, if only names were requested.
    pub names: Vec<Key>,
    /// The number of keys in the whole range, if it was requested.
    pub count: Option<u64>,
    /// The revision that all pages of the list show.
    pub revision: Revision,
}

/// A condition of a batch.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Guard {
    /// The key does not exist.
    Absent(Key),
    /// The key exists.
    Present(Key),
    /// The key exists, and its last write has this revision.
    Unchanged(Key, Revision),
}

impl Guard {
    /// Returns the key of the condition.
    #[must_use]
    pub fn key(&self) -> &Key {
        match self {
            Self::Absent(key) | Self::Present(key) | Self::Unchanged(key, _) => key,
        }
    }
}

/// A write of a batch. A batch writes each key at most once, ranges included.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Op {
    /// Writes a key, and attaches it to `lease` or to none.
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Bytes,
        /// The lease to attach the key to. `None` detaches it.
        lease: Option<LeaseId>,
        /// Returns the entry before the write, too.
        previous: bool,
    },
    /// Deletes a key. It is Ok if the key does not exist.
    Delete {
        /// The key.
        key: Key,
        /// Returns the entry before the deletion, too.
        previous: bool,
    },
    /// Deletes all keys of a range (DELETE_RANGE).
    DeleteRange {
        /// The range.
        range: KeyRange,
    },
}

/// Conditions and writes that are committed together or not at all. Without writes it only checks the conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Batch {
    /// The conditions. All must hold.
    pub guards: Vec<Guard>,
    /// The writes. All get the same revision.
    pub ops: Vec<Op>,
}

/// The result of a commit.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Outcome {
    /// All conditions held.
    Committed {
        /// The revision of the batch. If it changed nothing, the current revision of the store.
        revision: Revision,
        /// One result for each write, in the same order.
        results: Vec<OpResult>,
    },
    /// A condition did not hold. Nothing was written.
    Conflict,
}

/// The result of one write.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum OpResult {
    /// Result of a put.
    Put {
        /// The entry as this write left it.
        entry: Entry,
        /// The entry before the write, if it was requested.
        previous: Option<Entry>,
    },
    /// Result of a deletion.
    Deleted {
        /// The number of deleted keys.
        removed: u64,
        /// The deleted entry, if it was requested and one key was to be deleted.
        previous: Option<Entry>,
    },
}
