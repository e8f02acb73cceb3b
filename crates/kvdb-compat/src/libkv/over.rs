use async_trait::async_trait;
use kvdb::prelude::*;
use kvdb::{ErrorKind, Operation};

use super::reader;
use super::watched::Watched;
use super::{Events, KVPair, Store};

/// A [`Store`] over any store of `kvdb`.
#[derive(Clone, Debug)]
pub struct KvStore {
    kv: Handle,
}

impl KvStore {
    /// Wraps an open handle, such as one with wrappers, in a `Store`. [`Store::close`] closes the handle.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// use kvdb_compat::libkv::{KvStore, Store as _};
    ///
    /// let store = KvStore::over(kvdb::connect("mem:").await?);
    /// store.put("a", b"1").await
    /// # }
    /// ```
    #[must_use]
    pub const fn over(handle: Handle) -> Self {
        Self { kv: handle }
    }

    /// Returns the handle, for all other calls of `kvdb`.
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        &self.kv
    }

    /// Returns an index from which a watch of the directory misses nothing. Returns `None` if there is no such directory.
    async fn directory(&self, name: &str) -> Result<Option<u64>> {
        let found = self.kv.list(name).limit(1).await?;
        Ok(found.first().map(|pair| pair.kvdb_index.get()).or_else(|| self.is_root(name).then_some(0)))
    }

    async fn pair(&self, key: &str) -> Result<Option<KvPair>> {
        // The root has no value.
        if self.is_root(key) { Ok(None) } else { self.kv.get(key).await }
    }

    fn is_root(&self, key: &str) -> bool {
        matches!(&*self.kv.info().stored_name(key), "" | "/")
    }

    fn not_found(&self, operation: Operation, key: &str) -> Error {
        self.error(ErrorKind::NotFound, "there is no key or directory with this name", operation, key)
    }

    fn error(&self, kind: ErrorKind, message: &'static str, operation: Operation, key: &str) -> Error {
        Error::new(kind, message).with_operation(operation).with_key(key).with_backend(self.kv.info().backend)
    }
}

#[async_trait]
impl Store for KvStore {
    async fn get(&self, key: &str) -> Result<KVPair> {
        if let Some(pair) = self.pair(key).await? {
            return Ok(pair.into());
        }
        let index = self.directory(key).await?.ok_or_else(|| self.not_found(Operation::Get, key))?;
        Ok(KVPair { key: key.to_owned(), value: kvdb::Bytes::new(), last_index: index })
    }

    async fn get_tree(&self, key: &str) -> Result<Vec<KVPair>> {
        let below = self.kv.list(key).await?;
        if !below.is_empty() || self.is_root(key) {
            return Ok(below.into_iter().map(KVPair::from).collect());
        }
        let pair = self.pair(key).await?.ok_or_else(|| self.not_found(Operation::List, key))?;
        Ok(vec![pair.into()])
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<()> {
        self.kv.put(key, value).await.map(drop)
    }

    async fn delete(&self, key: &str, recursive: bool) -> Result<()> {
        if !recursive {
            // A key written to the directory after this check survives, and deleting the directory's own value is still
            // correct. Note that listing `k/` also returns the key `k/` itself.
            if self.kv.list(key).limit(2).names().await?.iter().any(|name| name != key) {
                let message = "the directory has keys; delete it with `recursive`";
                return Err(self.error(ErrorKind::NotEmpty, message, Operation::Delete, key));
            }
            return self.kv.delete(key).await.map(drop);
        }
        // An empty variable must not delete everything. etcd refuses it, too ("Root is read only").
        if self.is_root(key) {
            let message = "the root cannot be deleted; delete its directories, or use `delete_tree` of the handle";
            return Err(self.error(ErrorKind::InvalidArgument, message, Operation::Delete, key));
        }
        let removed = self.kv.delete_tree(key).await?;
        match self.kv.delete(key).await {
            Err(error) if *error.kind() == ErrorKind::NotFound && removed > 0 => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    async fn exists(&self, key: &str) -> Result<bool> {
        Ok(self.pair(key).await?.is_some() || self.directory(key).await?.is_some())
    }

    async fn watch(&self, key: &str, recursive: bool, index: u64) -> Result<Events> {
        reader::events(&self.kv, Watched::key_of(&self.kv.info().stored_name(key), recursive), index.into()).await
    }

    async fn watch_tree(&self, directory: &str, index: u64) -> Result<Events> {
        reader::events(&self.kv, Watched::tree_of(&self.kv.info().stored_name(directory)), index.into()).await
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        let names = self.kv.keys(dir).await?;
        if names.is_empty() && !self.is_root(dir) && self.pair(dir).await?.is_none() {
            return Err(self.not_found(Operation::List, dir));
        }
        let dir = self.kv.info().stored_name(dir);
        let directory = kvdb::internal::directory(&dir);
        Ok(names.into_iter().map(|name| format!("{directory}{name}")).collect())
    }

    async fn close(&self) {
        // The Go package returns nothing here. If the store is out of reach, locks and leases end with their time to live.
        let _ = self.kv.close().await;
    }
}
