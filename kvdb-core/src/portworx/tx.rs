//! Transactions that buffer their writes, as in the Go library.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::Value;
use super::key::stored;
use crate::{Error, ErrorKind, KvPair, Kvdb, Operation, Result, Revision};

/// A transaction that buffers its writes. Returned by [`tx_new`](super::Portworx::tx_new).
///
/// The transaction sees its own writes, its reads are repeatable, and it commits atomically. If you drop it without
/// committing, nothing is written. This type wraps [`crate::Tx`] in the Go library's method signatures.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
/// kv.put("free", 10, 0).await?;
/// let tx = kv.tx_new()?;
/// let mut free = 0;
/// tx.get_val("free", &mut free).await?;
/// tx.put("free", free - 3, 0).await?;
/// tx.put("volume/1", 3, 0).await?;
/// tx.commit().await?; // both or none; `ErrModified` if somebody changed `free`
/// # Ok(()) }
/// ```
#[derive(derive_more::Debug)]
#[debug("{tx:?}")]
pub struct Tx<'a, K: ?Sized> {
    tx: crate::Tx<'a, K>,
    kv: &'a K,
}

impl<'a, K: Kvdb + ?Sized> Tx<'a, K> {
    pub(super) fn new(kv: &'a K) -> Self {
        Self { tx: crate::Tx::new(kv), kv }
    }

    /// Buffers a write until the transaction commits. `ttl` is in seconds, and 0 means no TTL.
    ///
    /// Returns the pair as the transaction sees it. If the transaction has already read the key, the pair has the
    /// indexes from that read. Otherwise, its indexes are 0.
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be encoded as JSON, or `InvalidArgument` if the key is invalid or
    /// the transaction has ended.
    pub async fn put(&self, key: &str, value: impl Into<Value>, ttl: u64) -> Result<KvPair> {
        let put = async {
            let value = value.into().into_bytes()?;
            let key = &stored(self.kv, key);
            let put = self.tx.put(key, value)?;
            if ttl > 0 {
                put.ttl(Duration::from_secs(ttl));
            }
            self.tx.get(key).await
        };
        self.pair(Operation::Put, key, put.await)
    }

    /// Reads a key. Returns the transaction's own write if there is one, and otherwise the pair as it was first read.
    ///
    /// # Errors
    /// Returns `NotFound` if the key does not exist, or `InvalidArgument` if the transaction has ended. See also the
    /// [common errors](crate::Kvdb#errors).
    pub async fn get(&self, key: &str) -> Result<KvPair> {
        self.pair(Operation::Get, key, self.tx.get(&stored(self.kv, key)).await)
    }

    /// Reads a key and decodes its value as JSON into `value`. If this fails, `value` is left unchanged.
    ///
    /// # Errors
    /// Fails like [`Tx::get`], or with `Serialization`, naming the key, if the value cannot be decoded as a `T`.
    pub async fn get_val<T: DeserializeOwned>(&self, key: &str, value: &mut T) -> Result<KvPair> {
        let pair = self.get(key).await?;
        *value = pair.json()?;
        Ok(pair)
    }

    /// Checks whether the commit would succeed now.
    ///
    /// # Errors
    /// Returns `Modified` if a key that the transaction read has changed, or `InvalidArgument` if the transaction has
    /// ended. It also fails if the store would reject the writes; see [`crate::Tx::prepare`].
    pub async fn prepare(&self) -> Result<()> {
        self.tx.prepare().await
    }

    /// Commits all writes atomically, ends the transaction, and returns the index of the writes.
    ///
    /// # Errors
    /// Returns `Modified` without writing anything if a key that the transaction read has changed, or `InvalidArgument`
    /// if the transaction has already ended. If the store did not respond, the commit may have been applied, and
    /// [`Error::retry`] returns `Retry::Ambiguous`. See [`crate::Tx::commit`] for other errors.
    pub async fn commit(&self) -> Result<Revision> {
        self.tx.commit().await
    }

    /// Ends the transaction and discards its writes.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the transaction has already ended.
    pub fn abort(&self) -> Result<()> {
        self.tx.abort()
    }

    fn pair(&self, operation: Operation, key: &str, found: Result<Option<KvPair>>) -> Result<KvPair> {
        found
            .and_then(|pair| pair.ok_or_else(|| Error::new(ErrorKind::NotFound, "")))
            .map_err(|error| error.with_operation(operation).with_key(key).with_backend(self.kv.info().backend))
    }
}
