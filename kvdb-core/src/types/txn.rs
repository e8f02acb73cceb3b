//! The transactions that apps build (contract 4.1).

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;

use super::{Fence, Key, KvPair, LeaseId, Revision, Target};
use crate::{Error, ErrorKind, Operation, Result};

/// A comparison operator for transaction conditions. Values are compared byte by byte.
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
    /// Applies the operator, with `found` on the left and `wanted` on the right.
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

/// A condition in a transaction. Create one with the functions in [`txn`](crate::txn), as in `txn::value("a").eq("1")`.
///
/// As on etcd, a missing key is treated as having revision 0, version 0 and no lease. Any comparison of its value is
/// false, even `!=` ([contract 4.2](crate::contract#4.2)).
#[derive(Clone, Debug, PartialEq, Eq, derive_more::From)]
#[non_exhaustive]
pub enum Compare {
    /// The key exists (`true`) or does not exist (`false`).
    Exists(String, bool),
    /// Compares the key's value.
    Value(String, Comparison, Bytes),
    /// Compares the revision at which the key was created.
    Created(String, Comparison, Revision),
    /// Compares the revision at which the key was last written.
    Modified(String, Comparison, Revision),
    /// Compares the key's version, which counts its writes since creation. Requires the `KEY_VERSION` capability.
    Version(String, Comparison, u64),
    /// Compares the key's lease, where `None` means no lease. Only `=` and `!=` are supported.
    Lease(String, Comparison, Option<LeaseId>),
    /// The fence's lock is still held. To add this condition, pass a [`Fence`] to `when`. If you want the transaction
    /// to fail with `LockLost` when the lock has been lost, use `fenced_by` instead.
    #[from]
    Held(Fence),
    /// No key below the given directory was written after the given revision. Deletions do not count as writes.
    /// Requires the `NATIVE_TXN` capability.
    UnwrittenSince(String, Revision),
}

/// An operation in a transaction. Create one with the functions in [`txn`](crate::txn), as in `txn::put("a", "1")`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TxnOp {
    /// Writes a key.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: Bytes,
        /// The time to live, after which the key is deleted. Cannot be combined with `lease`.
        ttl: Option<Duration>,
        /// Attaches the key to this lease.
        lease: Option<LeaseId>,
    },
    /// Deletes a key. Succeeds even if the key does not exist.
    Delete {
        /// The key.
        key: String,
    },
    /// Reads a key. The read sees earlier writes in the same transaction.
    Get {
        /// The key.
        key: String,
    },
    /// Reads all keys in a span, in a single response. Requires the `NATIVE_TXN` capability.
    List(Span),
    /// Deletes all keys in a span. The same branch must not write any of them. Requires the `NATIVE_TXN` capability.
    DeleteAll(Span),
    /// Runs a nested transaction. If its conditions fail, the outer transaction is unaffected. Its deletions return no
    /// pairs. Requires the `NATIVE_TXN` capability.
    ///
    /// A queue's worker sends its claims and finishes this way. A wrapper can inspect the operation, but you can't create it.
    #[non_exhaustive]
    Nested {
        /// The nested transaction.
        txn: Box<Txn>,
    },
}

/// A range of keys to list or delete in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Span {
    /// All keys that begin with the given prefix. To select a directory, end the prefix with a slash.
    TextPrefix(String),
    /// All keys from a start key (inclusive) to an end key (exclusive). If the end is `None`, the range extends to the
    /// end of the domain.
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
            Self::Nested { txn } => txn.then.first().map_or("", Self::key),
        }
    }

    /// Returns the total size in bytes of the values that the operation can write.
    #[doc(hidden)]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Put { value, .. } => value.len(),
            Self::Nested { txn } => txn.then.iter().chain(&txn.otherwise).map(Self::value_bytes).sum(),
            _ => 0,
        }
    }

    pub(crate) const fn writes(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::List(_))
    }

    /// Sets a put's time to live, after which the key is deleted. Has no effect on other operations.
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

/// A transaction that atomically checks its conditions and runs either `then` or `otherwise`.
///
/// Most applications build transactions with [`KvdbExt::txn`](crate::KvdbExt::txn).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Txn {
    /// The conditions.
    pub when: Vec<Compare>,
    /// The operations to run if all conditions hold.
    pub then: Vec<TxnOp>,
    /// The operations to run if any condition fails.
    pub otherwise: Vec<TxnOp>,
    /// A lock that must still be held. If it has been lost, neither branch runs and the call fails with `LockLost`.
    pub fence: Option<Fence>,
    /// A recipe's internal record, which is written atomically with the `then` branch.
    pub note: Option<Note>,
    /// Whether a full store should still run the transaction, if it can make exceptions, as Redis can.
    ///
    /// A queue sets this on the small writes that move a job, so that a queue that has filled the store can still drain.
    pub allow_when_full: bool,
    /// The [flags](KvPair::flags) of the puts that keep another program's, by key.
    pub(crate) flags: BTreeMap<String, u64>,
    /// The rows of the store's inbox that the `then` branch consumes. If one is gone, the transaction fails with `Modified`.
    #[doc(hidden)]
    pub inbox_rows: Vec<i64>,
}

/// An internal record that a recipe keeps in the store, hidden from applications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The key, from [`Engine::note_key`](crate::Engine::note_key).
    pub key: Key,
    /// The value.
    pub value: Bytes,
}

/// The result of a transaction.
///
/// A transaction returns `Ok` even if a condition failed. Check `succeeded`, or call [`TxnReply::or_err`] to turn a
/// failed condition into an error.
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
    /// The revision at which the transaction committed its writes, or at which it read if it wrote nothing.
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
    /// Returns [`ErrorKind::Modified`] if any condition failed. In that case, the `otherwise` branch has already run,
    /// and its results are discarded.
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
    /// The pair as it was immediately after the write.
    Put(KvPair),
    /// The deleted pair, if the key existed.
    Deleted(Option<KvPair>),
    /// The pair, if the key exists.
    Get(Option<KvPair>),
    /// The pairs in the span, sorted by key.
    List(Vec<KvPair>),
    /// The number of keys that were deleted in a span.
    DeletedAll(u64),
    /// The reply to [`TxnOp::Nested`].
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
