//! Transactions that buffer their writes, as in the Go library.

use std::fmt;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::Value;
use super::key::stored;
use crate::{Error, ErrorKind, KvPair, Kvdb, Operation, Result, Revision};

/// A transaction that buffers its writes. Returned by [`tx_new`](super::Portworx::tx_new).
///
/// It sees its own writes, repeated reads of a key return the same, and the commit is one step. If it is dropped without a
/// commit, nothing is written. It is [`crate::Tx`] with the arguments of the Go library.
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
pub struct Tx<'a, K: ?Sized> {
    tx: crate::Tx<'a, K>,
    kv: &'a K,
}

impl<K: ?Sized> fmt::Debug for Tx<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tx.fmt(f)
    }
}

impl<'a, K: Kvdb + ?Sized> Tx<'a, K> {
    pub(super) fn new(kv: &'a K) -> Self {
        Self { tx: crate::Tx::new(kv), kv }
    }

    /// Writes a key when the transaction is committed. A `ttl` of 0 seconds means none. Returns the pair as the transaction
    /// sees it; its indexes are those of the store until the commit.
    ///
    /// # Errors
    /// `Serialization` if the value cannot be written as JSON; `InvalidArgument` for an invalid key, or after the transaction
    /// has ended.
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

    /// Reads a key. Returns the transaction's own write, or the state at the first read of this key.
    ///
    /// # Errors
    /// `NotFound`; `InvalidArgument` after the transaction has ended.
    pub async fn get(&self, key: &str) -> Result<KvPair> {
        self.pair(Operation::Get, key, self.tx.get(&stored(self.kv, key)).await)
    }

    /// Reads a key and decodes its value as JSON into `value`. After an error, `value` is unchanged.
    ///
    /// # Errors
    /// The errors of [`Tx::get`]; `Serialization` with the key.
    pub async fn get_val<T: DeserializeOwned>(&self, key: &str, value: &mut T) -> Result<KvPair> {
        let pair = self.get(key).await?;
        *value = pair.json()?;
        Ok(pair)
    }

    /// Checks whether the commit would succeed now.
    ///
    /// # Errors
    /// `Modified` if something that was read has changed; the errors that the store would return for the writes.
    pub async fn prepare(&self) -> Result<()> {
        self.tx.prepare().await
    }

    /// Commits everything in one step and ends the transaction. Returns the index of its writes.
    ///
    /// # Errors
    /// `Modified` if something that was read has changed; then nothing was written. If the store did not reply, the error
    /// has `Retry::Ambiguous`.
    pub async fn commit(&self) -> Result<Revision> {
        self.tx.commit().await
    }

    /// Ends the transaction. Nothing is written.
    ///
    /// # Errors
    /// `InvalidArgument` after the transaction has ended.
    pub fn abort(&self) -> Result<()> {
        self.tx.abort()
    }

    fn pair(&self, operation: Operation, key: &str, found: Result<Option<KvPair>>) -> Result<KvPair> {
        found
            .and_then(|pair| pair.ok_or_else(|| Error::new(ErrorKind::NotFound, "")))
            .map_err(|error| error.with_operation(operation).with_key(key).with_backend(self.kv.info().backend))
    }
}
