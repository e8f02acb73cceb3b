//! Conditions and operations for building a transaction with [`KvdbExt::txn`](crate::KvdbExt::txn).
//!
//! If your writes depend on values that you read first, use
//! [`KvdbExt::run_transaction`](crate::KvdbExt::run_transaction) instead.
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::prelude::*;
//!
//! # let kv = kvdb::connect("mem:").await?;
//! # kv.put("stock/apples", "1").await?;
//! let sold = kv
//!     .txn()
//!     .when(txn::value("stock/apples").eq("1"))
//!     .then(txn::delete("stock/apples"))
//!     .then(txn::put("orders/7", "apples"))
//!     .await?;
//! assert!(sold.succeeded);
//! # Ok(()) }
//! ```
//!
//! Conditions can also test a key's existence, revisions, version or lease:
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
//! # use std::time::Duration;
//! let config = kv.put("config/a", "1").await?;
//! let lease = kv.lease(Duration::from_secs(30)).await?;
//! kv.put("workers/7", "idle").lease(&lease).await?;
//!
//! let started = kv
//!     .txn()
//!     .when(txn::created("config/a").eq(config.created_index)) // it was not deleted and created again
//!     .when(txn::unwritten_since("config", config.modified_index)) // nor was any key beside it written
//!     .when(txn::value("workers/7").ne("busy"))
//!     .when(txn::version("workers/7").lt(100_u64)) // it was written less than 100 times
//!     .when(txn::modified("workers/7").gt(config.modified_index)) // and after the configuration
//!     .when(txn::attached("workers/7", &lease))
//!     .when(txn::present("config/a"))
//!     .when(txn::absent("maintenance"))
//!     .then(txn::put("workers/7", "busy").lease(&lease))
//!     .otherwise(txn::get("maintenance")) // its pair is in `started.results`
//!     .await?;
//! assert!(started.succeeded);
//! # Ok(()) }
//! ```

use bytes::Bytes;

pub use crate::types::{Comparison, Span};
use crate::{Compare, IntoValue, LeaseId, Revision, TxnOp};

/// The left-hand side of a condition. Complete it with a comparison, as in `value("a").eq("1")`.
#[derive(Clone, Debug)]
#[must_use = "call eq, ne, lt or gt to complete the condition"]
pub struct Subject<T> {
    key: String,
    make: fn(String, Comparison, T) -> Compare,
}

impl<T> Subject<T> {
    fn is(self, comparison: Comparison, wanted: T) -> Compare {
        (self.make)(self.key, comparison, wanted)
    }
}

macro_rules! comparisons {
    ($($wanted:ty, [$($bounds:tt)*], $convert:expr;)*) => {$(
        impl Subject<$wanted> {
            /// Returns a condition that holds if the subject equals `wanted`.
            #[must_use]
            pub fn eq(self, wanted: impl $($bounds)*) -> Compare {
                self.is(Comparison::Equal, $convert(wanted))
            }

            /// Returns a condition that holds if the subject does not equal `wanted`.
            #[must_use]
            pub fn ne(self, wanted: impl $($bounds)*) -> Compare {
                self.is(Comparison::NotEqual, $convert(wanted))
            }

            /// Returns a condition that holds if the subject is less than `wanted`.
            #[must_use]
            pub fn lt(self, wanted: impl $($bounds)*) -> Compare {
                self.is(Comparison::Less, $convert(wanted))
            }

            /// Returns a condition that holds if the subject is greater than `wanted`.
            #[must_use]
            pub fn gt(self, wanted: impl $($bounds)*) -> Compare {
                self.is(Comparison::Greater, $convert(wanted))
            }
        }
    )*};
}
comparisons! {
    Bytes, [IntoValue], IntoValue::into_value;
    Revision, [Into<Revision>], Into::into;
    u64, [Into<u64>], Into::into;
}

/// Compares a key's value byte by byte. The condition never holds if the key does not exist.
pub fn value(key: impl Into<String>) -> Subject<Bytes> {
    Subject { key: key.into(), make: Compare::Value }
}

/// Compares the revision at which a key was created, which is 0 if the key does not exist.
pub fn created(key: impl Into<String>) -> Subject<Revision> {
    Subject { key: key.into(), make: Compare::Created }
}

/// Compares the revision at which a key was last written, which is 0 if the key does not exist.
pub fn modified(key: impl Into<String>) -> Subject<Revision> {
    Subject { key: key.into(), make: Compare::Modified }
}

/// Compares the number of writes since a key was created, which is 0 if the key does not exist.
///
/// Requires the [`KEY_VERSION`](crate::Capabilities::KEY_VERSION) capability.
pub fn version(key: impl Into<String>) -> Subject<u64> {
    Subject { key: key.into(), make: Compare::Version }
}

/// Returns a condition that holds if the key exists.
#[must_use]
pub fn present(key: impl Into<String>) -> Compare {
    Compare::Exists(key.into(), true)
}

/// Returns a condition that holds if the key does not exist.
#[must_use]
pub fn absent(key: impl Into<String>) -> Compare {
    Compare::Exists(key.into(), false)
}

/// Returns a condition that holds if the key is attached to `lease`.
#[must_use]
pub fn attached(key: impl Into<String>, lease: &LeaseId) -> Compare {
    Compare::Lease(key.into(), Comparison::Equal, Some(lease.clone()))
}

/// Returns a condition that holds if no key below `directory` has been written after `revision`.
///
/// Deletions do not count as writes. Requires the [`NATIVE_TXN`](crate::Capabilities::NATIVE_TXN) capability.
#[must_use]
pub fn unwritten_since(directory: impl Into<String>, revision: impl Into<Revision>) -> Compare {
    Compare::UnwrittenSince(directory.into(), revision.into())
}

/// Writes a key. To make the key expire, add [`TxnOp::ttl`] or [`TxnOp::lease`].
#[must_use]
pub fn put(key: impl Into<String>, value: impl IntoValue) -> TxnOp {
    TxnOp::Put { key: key.into(), value: value.into_value(), ttl: None, lease: None }
}

/// Deletes a key. Does nothing if the key does not exist.
#[must_use]
pub fn delete(key: impl Into<String>) -> TxnOp {
    TxnOp::Delete { key: key.into() }
}

/// Reads a key. The result is in [`TxnReply::results`](crate::TxnReply::results).
#[must_use]
pub fn get(key: impl Into<String>) -> TxnOp {
    TxnOp::Get { key: key.into() }
}

/// Reads all keys in a span. Requires the [`NATIVE_TXN`](crate::Capabilities::NATIVE_TXN) capability.
#[must_use]
pub const fn list(span: Span) -> TxnOp {
    TxnOp::List(span)
}

/// Deletes all keys in a span. Requires the [`NATIVE_TXN`](crate::Capabilities::NATIVE_TXN) capability.
///
/// On etcd, the transaction fails with `InvalidArgument` if one branch deletes two overlapping spans.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let old = txn::Span::TextPrefix("config/v1/".to_owned());
/// kv.txn().then(txn::delete_all(old)).then(txn::put("config/current", "v2")).await?.or_err()?;
/// # Ok(()) }
/// ```
#[must_use]
pub const fn delete_all(span: Span) -> TxnOp {
    TxnOp::DeleteAll(span)
}
