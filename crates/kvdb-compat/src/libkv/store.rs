use async_trait::async_trait;
use kvdb::Result;

use super::{Events, KVPair};

/// A key-value store: [`KvStore`](super::KvStore) over any store of `kvdb`, or one of your own, see
/// [`register`](super::register).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # let store = kvdb_compat::libkv::new("mem", &[]).await?;
/// store.put("conf/a", b"1").await?;
/// assert_eq!(store.list("conf").await?, ["conf/a"]);
/// store.delete("conf", true).await?;
/// assert!(!store.exists("conf").await?);
/// # Ok(()) }
/// ```
///
/// Every implementation must behave as described here. All methods are cancel safe: if the future is dropped, the write
/// is applied either completely or not at all. Only a recursive deletion may stop halfway.
#[async_trait]
pub trait Store: std::fmt::Debug + Send + Sync + 'static {
    /// Reads a key. For a directory, returns a pair without a value.
    ///
    /// # Errors
    /// `NotFound` if there is no key or directory with this name.
    async fn get(&self, key: &str) -> Result<KVPair>;

    /// Returns all pairs below a directory, sorted by key. For a key without keys below it, returns its pair.
    ///
    /// # Errors
    /// `NotFound` if there is no key or directory with this name.
    async fn get_tree(&self, key: &str) -> Result<Vec<KVPair>>;

    /// Writes a key.
    ///
    /// # Errors
    /// Errors of the store.
    async fn put(&self, key: &str, value: &[u8]) -> Result<()>;

    /// Deletes a key, or with `recursive` the key and all keys below it. If these are too many for one atomic step, others may
    /// see some of them deleted first.
    ///
    /// # Errors
    /// `NotFound` if there is nothing to delete; `NotEmpty` for a directory without `recursive`; `InvalidArgument` for a root
    /// (`""` or `/`) with `recursive`.
    async fn delete(&self, key: &str, recursive: bool) -> Result<()>;

    /// Returns whether there is a key or directory with this name.
    ///
    /// # Errors
    /// Errors of the store.
    async fn exists(&self, key: &str) -> Result<bool>;

    /// Watches a key, and with `recursive` all keys below it.
    ///
    /// With `index` 0, the first event is `INIT` with all watched keys. Then every change follows with its new pair. With
    /// another index, the watch starts with the first change after it, without `INIT`. If the store no longer has this
    /// history, it starts with `INIT`, too.
    ///
    /// The key does not need to exist. The watch continues when the key is deleted or when no key is left below it.
    ///
    /// # Errors
    /// Errors of the store. If the store has not reached the index yet, the watch waits.
    async fn watch(&self, key: &str, recursive: bool, index: u64) -> Result<Events>;

    /// Watches all keys below a directory, like [`Store::watch`] with `recursive`. The data of each event is the whole tree
    /// after the change. Redis cannot read a past tree, so if it was written after the index, the watch starts with `INIT`.
    ///
    /// # Errors
    /// `FutureRevision` if the store has not reached the index, because an event needs the whole tree; errors of the store.
    async fn watch_tree(&self, directory: &str, index: u64) -> Result<Events>;

    /// Returns the complete names of the keys and directories directly below a directory, sorted. Returns an empty list for a
    /// key without keys below it.
    ///
    /// # Errors
    /// `NotFound` if there is no key or directory with this name.
    async fn list(&self, dir: &str) -> Result<Vec<String>>;

    /// Closes the store. Its events end, and later calls fail.
    async fn close(&self);
}
