//! A transaction that buffers its writes. The commit is one batch that checks everything that was read (contract 4.5 to
//! 4.7).

mod buffer;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;

use self::buffer::Buffer;
use crate::engine::for_recipes::{check_key, relative_range};
use crate::types::to_json;
use crate::{
    CallOptions, Capabilities, Error, ErrorKind, Fence, GetOptions, IntoValue, KvPair, Kvdb, LeaseId, ListOptions,
    Result, Revision, Target, Txn, TxnOp, txn,
};

/// A transaction that lets you read and write keys as you would on a store, and then commit all the writes atomically.
///
/// [`KvdbExt::run_transaction`](crate::KvdbExt::run_transaction) passes a `Tx` to your closure. You can also create one
/// with [`KvdbExt::tx`](crate::KvdbExt::tx) and commit it yourself:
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
/// You can fence a transaction with a lock, and check that it would commit before you take a step that can't be undone:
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
/// Transactions are serializable: if another writer has changed anything that the transaction read, the commit fails
/// with `Modified`. In that case, `run_transaction` runs your closure again. If you commit the transaction yourself,
/// nothing is retried.
///
/// A transaction sees its own writes, and repeated reads of a key return the same result.
///
/// Cloning a `Tx` is cheap, and all clones refer to the same transaction. If the transaction is dropped without being
/// committed, nothing is written.
pub struct Tx<'a, K: ?Sized> {
    kv: &'a K,
    state: Arc<Mutex<Buffer>>,
}

impl<K: ?Sized> Clone for Tx<'_, K> {
    fn clone(&self) -> Self {
        Self { kv: self.kv, state: Arc::clone(&self.state) }
    }
}

impl<K: ?Sized> fmt::Debug for Tx<'_, K> {
    /// Shows only the keys, because values may contain secrets.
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

    /// Returns whether the commit failed because of a conflict with another writer.
    pub(super) fn has_conflicted(&self) -> bool {
        self.state.lock().conflicted
    }

    pub(super) fn read_names(&self, written: bool) -> BTreeSet<String> {
        self.state.lock().read_names(written)
    }

    /// Locks the state. Fails if the transaction has ended.
    fn open(&self) -> Result<MutexGuard<'_, Buffer>> {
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

    /// Returns a key's stored name, so that different spellings of the key share one buffered read and write.
    fn stored_name<'n>(&self, name: &'n str) -> Cow<'n, str> {
        // `info` allocates, and most names do not need it.
        if name.split('/').any(str::is_empty) { self.kv.info().stored_name(name) } else { name.into() }
    }

    /// Reads a key within the transaction.
    ///
    /// If the transaction has written the key, you get that write. Otherwise, you get the key as it was when the
    /// transaction first read it.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is invalid or the transaction has ended. See also the
    /// [common errors](crate::Kvdb#errors).
    pub async fn get(&self, key: &str) -> Result<Option<KvPair>> {
        let key = &*self.stored_name(key);
        if let Some(known) = self.open()?.known(key) {
            return Ok(known);
        }
        let found = self.kv.get_opts(key, GetOptions::default()).await?;
        // Another clone may have read or written the key in the meantime, in which case its result takes precedence.
        let mut state = self.open()?;
        state.record_read(key, found);
        Ok(state.known(key).flatten())
    }

    /// Reads a key and decodes its value as JSON.
    ///
    /// # Errors
    /// Returns the same errors as [`Tx::get`]. If the value can't be decoded, returns a `Serialization` error that
    /// names the key.
    pub async fn get_value<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        self.get(key).await?.map(|pair| pair.json()).transpose()
    }

    /// Lists the keys below a directory, including the transaction's own writes.
    ///
    /// If another writer has since added, written or deleted a key in the directory, the commit fails with `Modified`.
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
    /// Consul and ZooKeeper can't check a directory for changes. On those stores, have every writer of the directory
    /// also change one shared key, such as a counter, in the same transaction. Read that key with [`Tx::get`], and then
    /// list the directory with `kv.list(..)`.
    ///
    /// The commit uses one operation for each listed key, plus two for the directory, and these count against
    /// [`Limits::batch_ops`](crate::Limits::batch_ops). For example, with etcd's default limit of 128, a transaction
    /// that lists 126 keys and writes one fails with `TooLarge`. For a large directory, use a counter as described
    /// above.
    ///
    /// If another domain is nested inside the directory, acquiring a lock in that domain also counts as a change, even
    /// though the list doesn't show the lock's keys.
    ///
    /// # Errors
    /// Returns `Unsupported` if the store lacks `NATIVE_TXN`, as Consul and ZooKeeper do, and `InvalidArgument` if the
    /// directory name is invalid or the transaction has ended. See also the [common errors](crate::Kvdb#errors).
    pub async fn list(&self, directory: &str) -> Result<Vec<KvPair>> {
        let directory = &*self.stored_name(directory);
        let inside = crate::engine::for_recipes::directory(directory);
        if !self.open()?.is_listed(&inside) {
            if !self.kv.capabilities().contains(Capabilities::NATIVE_TXN) {
                let message = "a transaction on this store cannot check a directory; let every writer of the directory also \
                               change one key, read that key with `tx.get`, then list the directory with `kv.list`";
                return Err(Error::new(ErrorKind::Unsupported(Capabilities::NATIVE_TXN), message).with_key(directory));
            }
            let pages = self.kv.list_opts(Target::Tree(directory), ListOptions::default()).await?;
            let listing = pages.collect().await?;
            self.open()?.record_list(&inside, listing);
        }
        Ok(self.open()?.listed_pairs(&inside))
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
    /// Fails with `InvalidArgument` if the key is invalid, if it is in a prefix or range that this transaction deletes, or if
    /// the transaction has ended.
    pub fn put(&self, key: &str, value: impl IntoValue) -> Result<TxPut> {
        self.write(txn::put(key, value))?;
        Ok(TxPut { state: Arc::clone(&self.state), key: self.stored_name(key).into_owned() })
    }

    /// Writes a value as JSON when the transaction is committed.
    ///
    /// # Errors
    /// Returns `Serialization` if the value can't be encoded, and otherwise the same errors as [`Tx::put`].
    pub fn put_value<T: serde::Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<TxPut> {
        self.put(key, to_json(value).map_err(|error| error.with_key(key))?)
    }

    /// Deletes a key when the transaction is committed.
    ///
    /// Deleting a key that doesn't exist is not an error.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is invalid or the transaction has ended.
    pub fn delete(&self, key: &str) -> Result<()> {
        self.write(txn::delete(key))
    }

    /// Applies an operation from the [`txn`] module when the transaction is committed.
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
    /// A [`txn::delete_all`] also discards any puts that the transaction has already made in that span, and later reads
    /// don't see the span's keys.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key or range is invalid, if `op` puts a key in a span that this transaction
    /// deletes, or if the transaction has ended. Read operations also fail with `InvalidArgument`, so use [`Tx::get`]
    /// or [`Tx::list`] instead.
    pub fn write(&self, op: TxnOp) -> Result<()> {
        match &op {
            TxnOp::Put { key, .. } | TxnOp::Delete { key } => {
                let key = self.stored_name(key).into_owned();
                check_key(&key)?;
                self.open()?.write_key(key, op)
            }
            TxnOp::DeleteAll(span) => {
                let range = relative_range(span.target(), self.kv.info().slashes)?;
                if range.is_empty() {
                    return Err(Error::invalid("the range ends before it begins").with_key(op.key()));
                }
                self.open()?.delete_span(span.clone(), range);
                Ok(())
            }
            TxnOp::Get { .. } | TxnOp::List(_) | TxnOp::Nested { .. } => {
                Err(Error::invalid("`write` takes only puts and deletions; read with `get` or `list`")
                    .with_key(op.key()))
            }
        }
    }

    /// Makes the commit fail with `LockLost` if the fence's lock is no longer held.
    ///
    /// If you add several fences to a transaction, all of their locks must be held.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the transaction has ended.
    pub fn fenced_by(&self, fence: impl Into<Fence>) -> Result<()> {
        fence.into().add_to(&mut self.open()?.fence);
        Ok(())
    }

    /// Checks whether the transaction would commit successfully right now.
    ///
    /// The check passes if everything the transaction read is unchanged, every fence still holds, and the store accepts
    /// the writes.
    ///
    /// It can detect that a lease has ended only if the store has `LEASE_INFO`, which Consul and ZooKeeper lack.
    ///
    /// # Errors
    /// Fails with the error that [`Tx::commit`] would return, such as `Modified`, `LockLost`, `TooLarge` or
    /// `LeaseNotFound`.
    pub async fn prepare(&self) -> Result<()> {
        let dry_run = self.open()?.dry_run();
        let mut leases = BTreeSet::new();
        for op in &dry_run.otherwise {
            if let TxnOp::Put { lease: Some(lease), .. } = op {
                leases.insert(lease.clone());
            }
        }
        if !dry_run.otherwise.is_empty() {
            self.check_room_for_fences(&dry_run)?;
            self.send(dry_run).await?;
        }
        self.check_reads().await?;
        if self.kv.capabilities().contains(Capabilities::LEASE_INFO) {
            for lease in &leases {
                // Other errors say nothing about the commit. For example, the user may not be allowed to inspect leases.
                if let Err(error) = self.kv.lease_info(lease, CallOptions::default()).await
                    && error == ErrorKind::LeaseNotFound
                {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Checks that the commit fits the store's batch limit once its fences are counted. Without `NATIVE_TXN`, each fence
    /// adds a guard to the commit's batch, and a dry run never sends that batch.
    fn check_room_for_fences(&self, dry_run: &Txn) -> Result<()> {
        let size = dry_run.when.len() + dry_run.otherwise.len() + Fence::each(dry_run.fence.as_ref()).count();
        let limit = self.kv.limits().batch_ops;
        if size > limit && !self.kv.capabilities().contains(Capabilities::NATIVE_TXN) {
            let message =
                format!("the transaction has {size} reads, writes and fences, but the store takes only {limit}");
            return Err(Error::new(ErrorKind::TooLarge { limit }, message));
        }
        Ok(())
    }

    /// Checks that everything that was read is unchanged, and that every fence holds.
    pub(super) async fn check_reads(&self) -> Result<()> {
        let checks = self.open()?.checks();
        self.send(checks).await.map(drop)
    }

    /// Commits all writes atomically, ends the transaction, and returns the revision of the writes.
    ///
    /// # Errors
    /// Returns `Modified` if anything the transaction read has changed, and `LockLost` if a fence's lock has been lost.
    /// In both cases, nothing was written.
    ///
    /// Returns `TooLarge` if the reads and writes exceed the store's limits, and `InvalidArgument` if the transaction
    /// has already ended. See [`Kvdb::txn_opts`] for the other errors.
    ///
    /// If the store didn't reply, the error is marked [`Retry::Ambiguous`](crate::Retry::Ambiguous), which means that
    /// either all of the writes were applied or none were.
    ///
    /// After any error, start a new transaction.
    pub async fn commit(&self) -> Result<Revision> {
        let txn = {
            let mut state = self.open()?;
            state.ended = true;
            state.commit()
        };
        let committed = self.send(txn).await;
        self.state.lock().conflicted = committed.as_ref().is_err_and(|error| *error.kind() == ErrorKind::Modified);
        committed
    }

    /// Ends the transaction without writing anything.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the transaction has already ended.
    pub fn abort(&self) -> Result<()> {
        self.open()?.ended = true;
        Ok(())
    }

    async fn send(&self, txn: Txn) -> Result<Revision> {
        if txn == Txn::default() {
            return Ok(Revision::ZERO);
        }
        let reply = self.kv.txn_opts(txn, CallOptions::default()).await?;
        if reply.succeeded {
            return Ok(reply.revision);
        }
        Err(conflict())
    }
}

/// An uncommitted put in a transaction, returned by [`Tx::put`].
///
/// You can ignore this value unless you want to give the key a TTL or a lease.
#[derive(derive_more::Debug)]
pub struct TxPut {
    /// Left out of `Debug`, because the values may contain secrets.
    #[debug(skip)]
    state: Arc<Mutex<Buffer>>,
    key: String,
}

impl TxPut {
    /// Makes the key expire after the given duration.
    ///
    /// This has no effect if the transaction has already been committed.
    pub fn ttl(self, after: Duration) {
        self.change(|op| op.ttl(after));
    }

    /// Attaches the key to a lease.
    ///
    /// This has no effect if the transaction has already been committed.
    pub fn lease(self, id: &LeaseId) {
        self.change(|op| op.lease(id));
    }

    fn change(self, change: impl FnOnce(TxnOp) -> TxnOp) {
        if let Some(op) = self.state.lock().writes.get_mut(&self.key) {
            *op = change(op.clone());
        }
    }
}
