//! A transaction that buffers its writes. The commit is one batch that checks everything that was read (contract 4.5 to
//! 4.7).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::engine::for_recipes::check_key;
use crate::types::{Mutex, to_json};
use crate::{
    CallOptions, Capabilities, Compare, Comparison, Error, ErrorKind, Fence, GetOptions, IntoValue, KvAction, KvPair,
    Kvdb, LeaseId, ListOptions, Result, Revision, Target, Txn, TxnOp, txn,
};

/// A transaction that reads and writes like a store, and is committed in one step. The closure of
/// [`KvdbExt::run_transaction`](crate::KvdbExt::run_transaction) gets one.
///
/// It sees its own writes, and repeated reads of a key return the same. The commit fails with `Modified` if another writer
/// changed something that it read, so transactions are serializable. `run_transaction` then runs the closure again.
/// With [`KvdbExt::tx`](crate::KvdbExt::tx) you commit it yourself, and nothing runs again:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # kv.put("todo/1", "apples").await?;
/// let tx = kv.tx();
/// if let Some(job) = tx.get("todo/1").await? {
///     tx.delete("todo/1")?;
///     tx.put("done/1", job.value)?;
/// }
/// tx.commit().await?;
/// # Ok(()) }
/// ```
///
/// With a lock, and with a check before a step that cannot be undone:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let lock = kv.lock("shop").await?;
/// let tx = kv.tx();
/// tx.fenced_by(&lock)?;
/// let apples = tx.get_value("apples").await?.unwrap_or(0_u32);
/// tx.put_value("apples", &(apples + 10))?;
///
/// tx.prepare().await?; // fails if the commit would fail now
/// let is_paid = true; // by another system
/// if is_paid { tx.commit().await?; } else { tx.abort()?; }
/// # assert_eq!(kv.get_value("apples").await?, Some(10));
/// # Ok(()) }
/// ```
///
/// A clone is cheap and is the same transaction. If it is dropped without a commit, nothing is written.
pub struct Tx<'a, K: ?Sized> {
    kv: &'a K,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    reads: BTreeMap<String, Option<KvPair>>,
    /// The directories that were listed, with the revisions of the lists.
    lists: BTreeMap<String, Revision>,
    writes: BTreeMap<String, TxnOp>,
    fence: Option<Fence>,
    ended: bool,
    /// Another writer prevented its commit.
    conflicted: bool,
}

impl<K: ?Sized> Clone for Tx<'_, K> {
    fn clone(&self) -> Self {
        Self { kv: self.kv, state: Arc::clone(&self.state) }
    }
}

impl<K: ?Sized> fmt::Debug for Tx<'_, K> {
    /// Shows names only: a value may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        f.debug_struct("Tx")
            .field("reads", &state.reads.keys())
            .field("writes", &state.writes.keys())
            .field("ended", &state.ended)
            .finish_non_exhaustive()
    }
}

pub(super) fn conflict() -> Error {
    Error::new(ErrorKind::Modified, "another writer changed what the transaction read; run it again")
}

impl<K: ?Sized> Tx<'_, K> {
    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().ended
    }

    /// Returns whether another writer has prevented its commit.
    pub(super) fn has_conflicted(&self) -> bool {
        self.state.lock().conflicted
    }

    /// Returns the keys and directories that it has read, or with `written` only those that it also writes.
    pub(super) fn read_names(&self, written: bool) -> BTreeSet<String> {
        let state = self.state.lock();
        let keys = state.reads.keys().filter(|key| !written || state.writes.contains_key(*key));
        let has_write = |directory: &str| state.writes.keys().any(|key| key.starts_with(directory));
        keys.chain(state.lists.keys().filter(|directory| !written || has_write(directory))).cloned().collect()
    }

    /// Returns the state, or an error after the end of the transaction.
    fn open(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.ended {
            return Err(Error::invalid("the transaction has ended; start a new one"));
        }
        Ok(state)
    }
}

impl<'a, K: Kvdb + ?Sized> Tx<'a, K> {
    pub(crate) fn new(kv: &'a K) -> Self {
        Self { kv, state: Arc::default() }
    }

    /// Returns the stored name of a key, so that all its spellings share one read and one write.
    fn stored_name<'n>(&self, name: &'n str) -> Cow<'n, str> {
        // `info` allocates, and most names do not need it.
        if name.split('/').any(str::is_empty) { self.kv.info().stored_name(name) } else { name.into() }
    }

    /// Reads a key. Returns the transaction's own write, or the state at the first read of this key.
    ///
    /// # Errors
    /// The errors of a read; `InvalidArgument` after the transaction has ended.
    pub async fn get(&self, key: &str) -> Result<Option<KvPair>> {
        let key = &*self.stored_name(key);
        if let Some(known) = self.known(key)? {
            return Ok(known);
        }
        let found = self.kv.get_opts(key, GetOptions::default()).await?;
        let mut state = self.open()?;
        state.reads.entry(key.to_owned()).or_insert(found);
        drop(state);
        // Another clone may have read or written the key meanwhile: the first result counts.
        Ok(self.known(key)?.flatten())
    }

    /// Reads a key and decodes its value as JSON.
    ///
    /// # Errors
    /// The errors of [`Tx::get`]; `Serialization` naming the key.
    pub async fn get_value<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        self.get(key).await?.map(|pair| pair.json()).transpose()
    }

    /// Lists the keys below a directory, with the transaction's own writes. The commit fails with `Modified` if somebody else
    /// has added, written or deleted a key there.
    ///
    /// Consul and ZooKeeper cannot check a directory. There, let every writer of the directory also change one key, such as a
    /// counter, in the same transaction. Read that key with [`Tx::get`], then list the directory with `kv.list(..)`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("seats/a", "me").await?;
    /// kv.run_transaction(async |tx| {
    ///     if tx.list("seats").await?.len() < 2 {
    ///         tx.put("seats/b", "you")?;
    ///     }
    ///     Ok::<_, kvdb::Error>(())
    /// })
    /// .await?;
    /// # assert_eq!(kv.count("seats").await?, 2); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The errors of a list; `Unsupported` without NATIVE_TXN, that is on Consul and ZooKeeper; `InvalidArgument` after the
    /// transaction has ended.
    pub async fn list(&self, directory: &str) -> Result<Vec<KvPair>> {
        let directory = &*self.stored_name(directory);
        let inside = crate::engine::for_recipes::directory(directory);
        if !self.open()?.lists.contains_key(&*inside) {
            if !self.kv.capabilities().contains(Capabilities::NATIVE_TXN) {
                let message = "a transaction on this store cannot check a directory; let every writer of the directory also \
                               change one key, read that key with `tx.get`, then list the directory with `kv.list`";
                return Err(Error::new(ErrorKind::Unsupported(Capabilities::NATIVE_TXN), message).with_key(directory));
            }
            let pages = self.kv.list_opts(Target::Tree(directory), ListOptions::default()).await?;
            let listing = pages.collect().await?;
            let mut state = self.open()?;
            // Another clone may have listed it meanwhile: the first result counts.
            if !state.lists.contains_key(&*inside) {
                state.lists.insert(inside.clone().into_owned(), listing.revision);
                for pair in listing.pairs {
                    state.reads.entry(pair.key.clone()).or_insert(Some(pair));
                }
            }
        }
        let names: BTreeSet<String> = {
            let state = self.open()?;
            let known = state.reads.keys().chain(state.writes.keys());
            known.filter(|key| key.starts_with(&*inside)).cloned().collect()
        };
        names.iter().filter_map(|key| self.known(key).map(Option::flatten).transpose()).collect()
    }

    /// Writes a key when the transaction is committed.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// let tx = kv.tx();
    /// tx.put("user/7", "Ann")?;
    /// tx.put("session/42", "user 7")?.ttl(Duration::from_secs(30));
    /// tx.commit().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid key, or after the transaction has ended.
    pub fn put(&self, key: &str, value: impl IntoValue) -> Result<TxPut> {
        self.write(txn::put(key, value))?;
        Ok(TxPut { state: Arc::clone(&self.state), key: self.stored_name(key).into_owned() })
    }

    /// Writes a value as JSON when the transaction is committed.
    ///
    /// # Errors
    /// `Serialization`; `InvalidArgument` for an invalid key, or after the transaction has ended.
    pub fn put_value<T: serde::Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<TxPut> {
        self.put(key, to_json(value).map_err(|error| error.with_key(key))?)
    }

    /// Deletes a key when the transaction is committed. It is Ok if it does not exist.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid key, or after the transaction has ended.
    pub fn delete(&self, key: &str) -> Result<()> {
        self.write(txn::delete(key))
    }

    /// Runs an operation of the module [`txn`] when the transaction is committed.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let tx = kv.tx();
    /// for op in [txn::put("a", "1"), txn::delete("b")] {
    ///     tx.write(op)?;
    /// }
    /// tx.commit().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid key, after the transaction has ended, and for a read: use [`Tx::get`].
    pub fn write(&self, op: TxnOp) -> Result<()> {
        let key = self.stored_name(op.key()).into_owned();
        check_key(&key)?;
        if matches!(op, TxnOp::Get { .. }) {
            return Err(Error::invalid("a transaction reads with `get`").with_key(op.key()));
        }
        self.open()?.writes.insert(key, op);
        Ok(())
    }

    /// Makes the commit fail with `LockLost` if the lock of this fence is no longer held.
    ///
    /// # Errors
    /// `InvalidArgument` after the transaction has ended.
    pub fn fenced_by(&self, fence: impl Into<Fence>) -> Result<()> {
        self.open()?.fence = Some(fence.into());
        Ok(())
    }

    /// Checks whether the commit would succeed now: everything that was read is unchanged, and the store accepts the
    /// writes.
    ///
    /// # Errors
    /// `Modified` if something that was read has changed; the errors that the store would return for the writes.
    pub async fn prepare(&self) -> Result<()> {
        let txn = self.build(&*self.open()?);
        let (size, limit) = (txn.when.len() + txn.then.len(), self.kv.limits().batch_ops);
        if size > limit {
            let message = format!("the transaction has {size} reads and writes, but the store takes only {limit}");
            return Err(Error::new(ErrorKind::TooLarge { limit }, message));
        }
        let read = self.state.lock().reads.keys().next().cloned();
        // The store checks sizes and keys but writes nothing, because the condition never holds. The condition takes the
        // place of one write.
        for part in txn.then.chunks(limit.saturating_sub(1).max(1)) {
            // The user may have rights on the keys of this transaction only.
            let key = read.as_deref().or_else(|| part.first().map(TxnOp::key)).unwrap_or_default();
            let never = Compare::Value(key.to_owned(), Comparison::Less, Bytes::new());
            let refused = Txn { when: vec![never], then: part.to_vec(), ..Txn::default() };
            let _never = self.kv.txn_opts(refused, CallOptions::default()).await?;
        }
        self.check(Txn { then: Vec::new(), ..txn }).await.map(drop)
    }

    /// Commits everything in one step and ends the transaction. Returns the revision of its writes.
    ///
    /// # Errors
    /// `Modified` if something that was read has changed, and `LockLost` if the lock of its fence was lost; then nothing was
    /// written. If the store did not reply, the error has [`Retry::Ambiguous`](crate::Retry::Ambiguous): everything was written
    /// or nothing. After any error, start a new transaction.
    pub async fn commit(&self) -> Result<Revision> {
        let txn = {
            let mut state = self.open()?;
            state.ended = true;
            self.build(&state)
        };
        let committed = self.check(txn).await;
        self.state.lock().conflicted = committed.as_ref().is_err_and(|error| *error.kind() == ErrorKind::Modified);
        committed
    }

    /// Ends the transaction. Nothing is written.
    ///
    /// # Errors
    /// `InvalidArgument` after the transaction has ended.
    pub fn abort(&self) -> Result<()> {
        self.open()?.ended = true;
        Ok(())
    }

    async fn check(&self, txn: Txn) -> Result<Revision> {
        if txn.when.is_empty() && txn.then.is_empty() && txn.fence.is_none() {
            return Ok(Revision::ZERO);
        }
        let reply = self.kv.txn_opts(txn, CallOptions::default()).await?;
        if reply.succeeded {
            return Ok(reply.revision);
        }
        Err(conflict())
    }

    /// Builds the transaction: conditions for all reads, then all writes.
    fn build(&self, state: &State) -> Txn {
        let when = state.reads.iter().map(|(key, pair)| match pair {
            Some(pair) => Compare::Modified(key.clone(), Comparison::Equal, pair.modified_index),
            None => Compare::Exists(key.clone(), false),
        });
        let lists = state.lists.iter().map(|(directory, revision)| txn::unwritten_since(directory, *revision));
        let then = state.writes.values().cloned().collect();
        Txn { when: when.chain(lists).collect(), then, fence: state.fence.clone(), ..Txn::default() }
    }

    /// Returns what the transaction knows about a key. The outer `None` means that it has neither read nor written it.
    fn known(&self, key: &str) -> Result<Option<Option<KvPair>>> {
        let state = self.open()?;
        let read = state.reads.get(key);
        Ok(match state.writes.get(key) {
            Some(TxnOp::Put { value, ttl, lease, .. }) => {
                let mut pair = read.cloned().flatten().unwrap_or_else(|| KvPair::new(key, Bytes::new()));
                pair.value = value.clone();
                pair.ttl = *ttl;
                pair.lease = lease.clone();
                pair.action = KvAction::Unknown;
                Some(Some(pair))
            }
            Some(_) => Some(None),
            // A key that a list did not show does not exist.
            None if read.is_none() && state.lists.keys().any(|directory| key.starts_with(directory)) => Some(None),
            None => read.cloned(),
        })
    }
}

/// A put of a transaction that is not committed yet. Returned by [`Tx::put`]; it can be ignored.
pub struct TxPut {
    state: Arc<Mutex<State>>,
    key: String,
}

impl TxPut {
    /// Deletes the key after this time. Has no effect after the commit.
    pub fn ttl(self, after: Duration) {
        self.change(|op| op.ttl(after));
    }

    /// Attaches the key to a lease. Has no effect after the commit.
    pub fn lease(self, id: &LeaseId) {
        self.change(|op| op.lease(id));
    }

    fn change(self, change: impl FnOnce(TxnOp) -> TxnOp) {
        if let Some(op) = self.state.lock().writes.get_mut(&self.key) {
            *op = change(op.clone());
        }
    }
}

impl fmt::Debug for TxPut {
    /// Shows the key only: a value may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TxPut").field("key", &self.key).finish_non_exhaustive()
    }
}
