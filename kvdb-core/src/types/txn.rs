//! Transactions as apps write them (contract 4.1).

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;

use super::{Fence, Key, KvPair, LeaseId, Revision, Target};
use crate::{Error, ErrorKind, Operation, Result};

/// How two things are compared. Values are compared by their bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Comparison {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

impl Comparison {
    /// Returns whether the comparison of `found` with `wanted` holds.
    #[must_use]
    pub fn holds<T: Ord + ?Sized>(self, found: &T, wanted: &T) -> bool {
        match self {
            Self::Equal => found == wanted,
            Self::NotEqual => found != wanted,
            Self::Less => found < wanted,
            Self::Greater => found > wanted,
        }
    }
}

/// A condition of a transaction. The functions in [`txn`](crate::txn) make one: `txn::value("a").eq("1")`.
///
/// A key that does not exist compares as on etcd: with revision 0, version 0 and no lease. A comparison of its value does
/// not hold, not even `!=` ([contract 4.2](crate::contract#4.2)).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compare {
    /// The key exists (`true`) or does not exist (`false`).
    Exists(String, bool),
    /// The value of the key.
    Value(String, Comparison, Bytes),
    /// The revision at which the key was created.
    Created(String, Comparison, Revision),
    /// The revision of the last write to the key.
    Modified(String, Comparison, Revision),
    /// The number of writes since the key was created (KEY_VERSION).
    Version(String, Comparison, u64),
    /// The lease of the key, or none. Only with `=` and `!=`.
    Lease(String, Comparison, Option<LeaseId>),
    /// The lock of this fence is still held. Pass a [`Fence`] to `when`. To fail with `LockLost` if it is not, use
    /// `fenced_by` instead.
    Held(Fence),
    /// No key below this directory was written after this revision (NATIVE_TXN). Deletions do not count.
    UnwrittenSince(String, Revision),
}

impl From<Fence> for Compare {
    fn from(fence: Fence) -> Self {
        Self::Held(fence)
    }
}

/// An operation of a transaction. The functions in [`txn`](crate::txn) make one: `txn::put("a", "1")`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TxnOp {
    /// Writes a key.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: Bytes,
        /// Deletes the key after this time. Cannot be combined with `lease`.
        ttl: Option<Duration>,
        /// Attaches the key to this lease.
        lease: Option<LeaseId>,
    },
    /// Deletes a key. It is Ok if it does not exist.
    Delete {
        /// The key.
        key: String,
    },
    /// Reads a key. It sees earlier writes of the same transaction.
    Get {
        /// The key.
        key: String,
    },
    /// Reads all keys of a span in one reply (NATIVE_TXN).
    List(Span),
    /// Deletes all keys of a span (NATIVE_TXN). The branch must not write one of them, too.
    DeleteAll(Span),
    /// Runs a transaction with conditions of its own, which fail alone (NATIVE_TXN). Its deletions return no pairs.
    #[doc(hidden)] // For the batches of a queue.
    #[non_exhaustive]
    Nested(Box<Txn>),
}

/// Several keys in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Span {
    /// All keys that begin with this text. End it with a slash for a directory.
    TextPrefix(String),
    /// All keys from the first one up to the second one, which is not included. `None` means up to the end of the domain.
    Range(String, Option<String>),
}

impl Span {
    pub(crate) fn target(&self) -> Target<'_> {
        match self {
            Self::TextPrefix(text) => Target::TextPrefix(text),
            Self::Range(start, end) => {
                Target::Range(Bound::Included(start), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
            }
        }
    }
}

impl TxnOp {
    /// Returns the key of the operation, or the start of its span.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Self::Put { key, .. } | Self::Delete { key } | Self::Get { key } => key,
            Self::List(span) | Self::DeleteAll(span) => {
                let (Span::TextPrefix(start) | Span::Range(start, _)) = span;
                start
            }
            Self::Nested(nested) => nested.then.first().map_or("", Self::key),
        }
    }

    /// Returns the bytes of the values that the operation can write.
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Self::Put { value, .. } => value.len(),
            Self::Nested(nested) => nested.then.iter().chain(&nested.otherwise).map(Self::value_bytes).sum(),
            _ => 0,
        }
    }

    pub(crate) const fn writes(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::List(_))
    }

    /// Deletes the key of a put after this time. Has no effect on other operations.
    #[must_use]
    pub fn ttl(mut self, after: Duration) -> Self {
        if let Self::Put { ttl, .. } = &mut self {
            *ttl = Some(after);
        }
        self
    }

    /// Attaches the key of a put to a lease. Has no effect on other operations.
    #[must_use]
    pub fn lease(mut self, id: &LeaseId) -> Self {
        if let Self::Put { lease, .. } = &mut self {
            *lease = Some(id.clone());
        }
        self
    }
}

/// A transaction: runs `then` if all conditions hold, else `otherwise`, in one atomic step. Apps use
/// [`KvdbExt::txn`](crate::KvdbExt::txn).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Txn {
    /// The conditions.
    pub when: Vec<Compare>,
    /// The operations if all conditions hold.
    pub then: Vec<TxnOp>,
    /// The operations if a condition does not hold.
    pub otherwise: Vec<TxnOp>,
    /// The lock that must still be held. If it was lost, nothing runs, and the error is `LockLost`.
    pub fence: Option<Fence>,
    /// A note of a recipe that is written together with `then`.
    pub note: Option<Note>,
}

/// A record that a recipe keeps in the store. Users do not see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The key, from [`Engine::note_key`](crate::recipes::Engine::note_key).
    pub key: Key,
    /// The value.
    pub value: Bytes,
}

/// The result of a transaction. It is Ok also if a condition did not hold: read `succeeded`, or call
/// [`TxnReply::or_err`].
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # kv.put("a", "1").await?;
/// let reply = kv.txn().then(txn::get("a")).await?;
/// assert_eq!(reply.results[0].pair().unwrap().text(), Some("1"));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "whether the conditions held is in `succeeded`; `or_err()?` makes it an error if they did not"]
#[non_exhaustive]
pub struct TxnReply {
    /// `true` if all conditions held and `then` ran.
    pub succeeded: bool,
    /// The revision of its writes. Without writes, the revision that it read.
    pub revision: Revision,
    /// One result for each operation of the branch that ran.
    pub results: Vec<TxnResult>,
}

impl TxnReply {
    /// Returns the results if all conditions held.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.txn().when(txn::absent("job")).then(txn::put("job", "mine")).await?.or_err()?;
    /// let second = kv.txn().when(txn::absent("job")).then(txn::put("job", "yours")).await?.or_err();
    /// assert!(second.is_err_and(|error| error.is_conflict()));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Modified` if a condition did not hold.
    pub fn or_err(self) -> Result<Vec<TxnResult>> {
        if self.succeeded {
            return Ok(self.results);
        }
        Err(Error::new(ErrorKind::Modified, "a condition of the transaction did not hold")
            .with_operation(Operation::Txn))
    }
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TxnResult {
    /// The pair as this write left it.
    Put(KvPair),
    /// The deleted pair, if the key existed.
    Deleted(Option<KvPair>),
    /// The pair, if the key exists.
    Get(Option<KvPair>),
    /// The pairs of a span, sorted by key.
    List(Vec<KvPair>),
    /// The number of keys that were deleted in a span.
    DeletedAll(u64),
    /// The reply to [`TxnOp::Nested`].
    #[doc(hidden)]
    #[non_exhaustive]
    Nested(TxnReply),
}

impl TxnResult {
    /// Returns the pair, if there is one.
    #[must_use]
    pub const fn pair(&self) -> Option<&KvPair> {
        match self {
            Self::Put(pair) | Self::Deleted(Some(pair)) | Self::Get(Some(pair)) => Some(pair),
            Self::Deleted(None) | Self::Get(None) | Self::List(_) | Self::DeletedAll(_) | Self::Nested(_) => None,
        }
    }
}
