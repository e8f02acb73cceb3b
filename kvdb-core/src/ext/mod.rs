//! Convenience methods for applications, built on [`Kvdb`].

use std::ops::Bound;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::types::to_json;
use crate::{
    AdminReply, AdminRequest, CallOptions, Error, GetOptions, IntoValue, KvPair, Kvdb, LeaseId, LockHolder, Operation,
    Result, Revision, Snapshot, SnapshotOptions, Target,
};

pub mod builders;
mod callback;
mod collector;
pub(crate) mod dump;
pub(crate) mod expiry;
pub(crate) mod follow;
mod kept_lease;
pub(crate) mod many;
mod transact;
mod tx;
mod value_watch;
pub(crate) mod writer;

use builders::{Delete, DeleteTree, Get, Grant, Keys, List, Lock, Put, Transact, TxnBuilder, WatchBuilder};

pub use callback::{CallbackWatch, call_back};
pub use collector::{Replay, ReplayCallback, UpdatesCollector};
pub(crate) use dump::serialize_for_go;
pub use dump::{Dump, DumpWriter, deserialize, deserialize_from};
pub use expiry::{LeasedKeys, Lifetime, read_expiries};
pub use kept_lease::KeptLease;
pub use tx::{Tx, TxPut};
pub use value_watch::ValueWatch;

/// Convenience methods for applications, available on every store.
///
/// Most methods return a builder: add conditions and options, then await it. See [`Kvdb`] for errors common to all
/// calls.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// use kvdb::prelude::*;
///
/// let kv = kvdb::connect("mem:").await?;
/// let pair = kv.put("config/greeting", "hello").await?;
/// kv.put("config/greeting", "good day").if_unchanged(&pair).await?;
/// # Ok(()) }
/// ```
///
/// A builder is not a `Future`. If you need one, as in `try_join_all` or `FuturesUnordered`, call `.into_future()`:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// futures_util::future::try_join_all(["a", "b"].map(|key| kv.create(key, "1").into_future())).await?;
/// # Ok(()) }
/// ```
///
/// Import either this trait or [`Portworx`](crate::portworx::Portworx), because some of their method names clash.
pub trait KvdbExt: Kvdb {
    /// Reads a key, returning `None` if it does not exist.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("a", "1").await?;
    /// let value = kv.get("a").await?.map(|pair| pair.value);
    /// assert_eq!(value.as_deref(), Some(&b"1"[..]));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is invalid, for example if it is empty. See also the
    /// [errors common to all calls](crate::Kvdb).
    fn get<'a>(&'a self, key: &'a str) -> Get<'a, Self> {
        Get::new(self, key)
    }

    /// Reads a key and deserializes its JSON value, returning `None` if the key does not exist.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put_value("visits", &7).await?;
    /// assert_eq!(kv.get_value::<u64>("visits").await?, Some(7));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Serialization`, naming the key, if the value is not valid JSON for `T`.
    fn get_value<T: DeserializeOwned>(&self, key: &str) -> impl Future<Output = Result<Option<T>>> + Send {
        async move {
            let decoded = self.get_opts(key, GetOptions::default()).await?.map(|pair| pair.json()).transpose();
            decoded.map_err(|error| error.with_operation(Operation::Get).with_backend(self.info().backend))
        }
    }

    /// Reads multiple keys, returning one item per key in the order requested.
    ///
    /// Keys are read in transactions of up to 1,000 keys or [`Limits::batch_ops`](crate::Limits::batch_ops), whichever
    /// is smaller. Large keys or values reduce that number. Each transaction sees a single revision. To read any number
    /// of keys at the same revision, take a [snapshot](KvdbExt::snapshot).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put_many([("a", "1"), ("b", "2")]).await?;
    /// let found = kv.get_many(["b", "c"]).await?;
    /// assert!(found[0].is_some() && found[1].is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if any transaction fails.
    fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Future<Output = Result<Vec<Option<KvPair>>>> + Send {
        many::get(self, keys.into_iter().map(|key| key.as_ref().to_owned()).collect())
    }

    /// Writes multiple keys and returns how many were written. If a key appears twice, its last value wins.
    ///
    /// **This method is not atomic as a whole.** Keys are written in sorted order, in transactions of up to 1,000 keys
    /// or [`Limits::batch_ops`](crate::Limits::batch_ops), whichever is smaller. Each transaction uses at most half of
    /// [`Limits::batch_bytes`](crate::Limits::batch_bytes). For an all-or-nothing write, use [`KvdbExt::txn`].
    ///
    /// # Errors
    /// If a pair is invalid or too large, returns `InvalidArgument` or `TooLarge`, naming the key, before writing
    /// anything. If the store fails, earlier transactions remain committed, and it is safe to retry.
    ///
    /// # Cancel safety
    /// If you drop the future, transactions that have already committed remain in effect.
    fn put_many(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl IntoValue)>,
    ) -> impl Future<Output = Result<u64>> + Send {
        many::put(self, pairs.into_iter().map(|(key, value)| (key.as_ref().to_owned(), value.into_value())).collect())
    }

    /// Checks that the store responds within one second. Use this for readiness probes.
    ///
    /// The check is a read, which a cluster serves only while it has a quorum. It requires no key permissions, so it
    /// does not tell you whether the user may access your application's keys.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let ready = kv.check().await.is_ok();
    /// assert!(ready);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the error that is currently affecting all calls, such as `Unavailable`.
    #[doc(alias("health", "ping", "ready"))]
    fn check(&self) -> impl Future<Output = Result<()>> + Send {
        const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
        crate::engine::ready(self, REPLY_TIMEOUT)
    }

    /// Writes a key and returns the resulting key-value pair.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// kv.put("session/42", "here").ttl(Duration::from_secs(30)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If a condition you added does not hold, returns `Modified`, `ValueMismatch`, `NotFound` or `AlreadyExists`,
    /// depending on the condition. A fenced write fails if the lock has been lost. Returns `TooLarge` if the key or
    /// value exceeds the store's limit, or `TtlNotSupported` if the store cannot grant the requested TTL. On ZooKeeper,
    /// a put with a TTL returns `Unsupported`. See also the [errors common to all calls](crate::Kvdb).
    #[doc(alias("set", "insert"))]
    fn put<'a>(&'a self, key: &'a str, value: impl IntoValue) -> Put<'a, Self> {
        Put::new(self, key, Ok(value.into_value()))
    }

    /// Writes a key, serializing its value as JSON.
    ///
    /// A float is read back exactly.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let pair = kv.put_value("sizes", &[1, 2]).await?;
    /// assert_eq!(pair.text(), Some("[1,2]"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be serialized as JSON, which includes NaN and infinity.
    fn put_value<'a, T: Serialize + ?Sized>(&'a self, key: &'a str, value: &T) -> Put<'a, Self> {
        Put::new(self, key, to_json(value).map_err(|error| error.with_key(key)))
    }

    /// Creates a new key. This is shorthand for `put` with [`if_absent`](Put::if_absent).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.create("job", "mine").await?;
    /// assert!(kv.create("job", "yours").await.is_err_and(|error| error == ErrorKind::AlreadyExists));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `AlreadyExists` if the key exists. With a lease or a short TTL, returns `Recovering` during a recovery
    /// delay. See [`Kvdb::put_opts`] for the other errors.
    fn create<'a>(&'a self, key: &'a str, value: impl IntoValue) -> Put<'a, Self> {
        self.put(key, value).if_absent()
    }

    /// Overwrites an existing key. This is shorthand for `put` with [`if_present`](Put::if_present).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// assert!(kv.update("job", "mine").await.is_err_and(|error| error == ErrorKind::NotFound));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `NotFound` if the key does not exist. See [`Kvdb::put_opts`] for the other errors.
    fn update<'a>(&'a self, key: &'a str, value: impl IntoValue) -> Put<'a, Self> {
        self.put(key, value).if_present()
    }

    /// Deletes a key and returns the deleted pair.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("a", "1").await?;
    /// assert_eq!(kv.delete("a").await?.text(), Some("1"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `NotFound` if the key does not exist. In ZooKeeper's plain layout, returns `NotEmpty` if the key has keys
    /// below it. See [`Kvdb::delete_opts`] for the other errors.
    #[doc(alias = "remove")]
    fn delete<'a>(&'a self, key: &'a str) -> Delete<'a, Self> {
        Delete::new(self, key)
    }

    /// Deletes all keys under a prefix and returns how many were deleted. Pass `""` to clear the whole domain.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("config/a", "1").await?; kv.put("config/b", "2").await?;
    /// assert_eq!(kv.delete_tree("config").await?, 2); // config/a and config/b
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Can fail with the [errors common to all calls](crate::Kvdb). A deletion that exceeds the store's limit proceeds
    /// page by page, so a failure can leave it partly done.
    fn delete_tree<'a>(&'a self, prefix: &'a str) -> DeleteTree<'a, Self> {
        DeleteTree::new(self, Target::Tree(prefix))
    }

    /// Lists all pairs under a prefix, sorted by key. Pass `""` to list the whole domain.
    ///
    /// The prefix is treated as a directory: `config` matches `config/a`, but neither `config` itself nor `config2`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("config/a", "1").await?;
    /// for pair in kv.list("config").await? {
    ///     println!("{} = {:?}", pair.key, pair.text());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If you request a specific revision, returns `Compacted` if the store no longer retains it, `FutureRevision` if
    /// the store has not reached it yet, or `Unsupported` if the store lacks the `REVISION_READS` capability.
    ///
    /// Even without a revision, a list of several pages can fail with `Compacted` if the store is compacted before the
    /// last page is read, for example on etcd. In that case, list the prefix again. See also the
    /// [errors common to all calls](crate::Kvdb).
    #[doc(alias("scan", "enumerate"))]
    fn list<'a>(&'a self, prefix: &'a str) -> List<'a, Self> {
        List::new(self, Target::Tree(prefix))
    }

    /// Lists all pairs whose keys start with `text`, sorted by key.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # for key in ["vol-1", "vol-2", "volume"] { kv.put(key, "").await?; }
    /// assert_eq!(kv.list_text_prefix("vol-").names().await?, ["vol-1", "vol-2"]);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::list`].
    fn list_text_prefix<'a>(&'a self, text: &'a str) -> List<'a, Self> {
        List::new(self, Target::TextPrefix(text))
    }

    /// Lists all pairs whose keys lie between `start` and `end`, sorted by key.
    ///
    /// To paginate a web API, exclude the previous page's last key with `start`, and set a `limit`. Each such call
    /// reads the newest state.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// use std::ops::Bound::{Excluded, Included};
    ///
    /// # for key in ["2024-01", "2024-07", "2025-01"] { kv.put(key, "").await?; }
    /// assert_eq!(kv.list_range(Included("2024"), Excluded("2025")).await?.len(), 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::list`].
    fn list_range<'a>(&'a self, start: Bound<&'a str>, end: Bound<&'a str>) -> List<'a, Self> {
        List::new(self, Target::Range(start, end))
    }

    /// Counts the keys under a prefix. This downloads every key's name.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("config/a", "1").await?;
    /// assert_eq!(kv.count("config").await?, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Can fail with the [errors common to all calls](crate::Kvdb).
    fn count<'a>(&'a self, prefix: &'a str) -> impl Future<Output = Result<u64>> + Send + 'a {
        List::new(self, Target::Tree(prefix)).count()
    }

    /// Lists the names of the keys and directories directly under a prefix, sorted and without duplicates.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # for key in ["svc/db/port", "svc/web/host", "svc/web/port"] { kv.put(key, "").await?; }
    /// assert_eq!(kv.keys("svc").await?, ["db", "web"]); // of svc/db/port, svc/web/host, svc/web/port
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Can fail with the [errors common to all calls](crate::Kvdb).
    fn keys<'a>(&'a self, prefix: &'a str) -> Keys<'a, Self> {
        Keys::new(self, prefix)
    }

    /// Starts an etcd-style if/then/else transaction on any keys.
    ///
    /// Build its conditions and operations with the [`txn`](crate::txn) module. Prefer [`KvdbExt::run_transaction`]
    /// unless you know all conditions and writes without reading first.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let reply = kv
    ///     .txn()
    ///     .when(txn::absent("job"))
    ///     .then(txn::put("job", "mine"))
    ///     .then(txn::put("job/since", "now"))
    ///     .otherwise(txn::get("job"))
    ///     .await?;
    /// assert!(reply.succeeded);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a branch is invalid, for example if it writes a key twice, or `TooLarge` if the
    /// transaction exceeds the store's limits. A fenced transaction returns `LockLost` if the lock is no longer held.
    ///
    /// If the store lacks the `NATIVE_TXN` capability, returns `Contention` when conflicts persist until the timeout,
    /// or `Unsupported` when a branch lists or deletes a text prefix or range. See also the
    /// [errors common to all calls](crate::Kvdb).
    fn txn(&self) -> TxnBuilder<'_, Self> {
        TxnBuilder::new(self)
    }

    /// Starts a transaction ([`Tx`]) that you commit yourself.
    ///
    /// Prefer [`KvdbExt::run_transaction`] unless your code must not run twice.
    fn tx(&self) -> Tx<'_, Self> {
        Tx::new(self)
    }

    /// Runs `closure` in a transaction and commits it.
    ///
    /// If another writer has changed anything the closure read, the whole transaction is retried, for up to 10 seconds.
    /// Conflicting calls on the same handle [take turns](crate::contract#4.11).
    ///
    /// If the closure returns `Err`, the transaction aborts and nothing is written. Any `Ok` commits, including
    /// `Ok(Err(..))`. You can use your own error type. Name the error type once for the compiler, as in
    /// `anyhow::Ok(..)` or `Ok::<_, kvdb::Error>(..)`.
    ///
    /// Write the closure as `async |tx|`, without `move`. Because it may run several times, it borrows the variables it
    /// uses.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> anyhow::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let paid = kv.run_transaction(async |tx| {
    ///     tx.put("orders/7", "paid")?;
    ///     let balance: u64 = tx.get_value("balance").await?.unwrap_or(0);
    ///     anyhow::ensure!(balance >= 5, "the balance is too low");
    ///     tx.put_value("balance", &(balance - 5))?;
    ///     Ok(())
    /// });
    /// assert!(paid.await.is_err() && kv.get("orders/7").await?.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If the closure fails, returns its error after checking that its reads were consistent. Returns `Contention` if
    /// other writers kept changing what the closure read. If the reply to the commit was lost, the error's retry class
    /// is `Ambiguous`, and either everything or nothing was committed.
    ///
    /// # Cancel safety
    /// If you drop the future, the transaction commits either completely or not at all.
    #[doc(alias("transaction", "stm"))]
    fn run_transaction<'a, T, E, F, R>(&'a self, closure: F) -> Transact<'a, Self, F>
    where
        T: Send + 'a,
        E: From<Error> + Send + 'a,
        F: Fn(Tx<'a, Self>) -> R + Send + Sync + 'a,
        R: Future<Output = Result<T, E>> + Send + 'a,
    {
        Transact::new(self, closure)
    }

    /// Takes a snapshot, a read-only view of the given directories at a single revision.
    ///
    /// Pass an empty list to include the whole domain. Reading a key outside the included directories fails with
    /// `InvalidArgument`.
    ///
    /// On Consul, Redis and ZooKeeper, a snapshot of several directories reads one range that covers them all,
    /// including the keys between them.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("config/a", "old").await?;
    /// let snapshot = kv.snapshot(&["config"]).await?;
    /// kv.put("config/a", "new").await?;
    /// assert_eq!(snapshot.get("config/a").await?.unwrap().text(), Some("old"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Contention` if a consistent snapshot cannot be taken in time. See also the
    /// [errors common to all calls](crate::Kvdb).
    fn snapshot<'a>(&'a self, prefixes: &'a [&'a str]) -> impl Future<Output = Result<Snapshot>> + Send + 'a {
        self.snapshot_opts(prefixes, SnapshotOptions::default())
    }

    /// Exports the whole domain as JSON, with a format version and base64-encoded values.
    ///
    /// The dump reflects a single revision if the store has the `ATOMIC_LIST` capability.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("a", "1").await?;
    /// let dump = kv.serialize().await?;
    /// let copy = kvdb::connect("mem:").await?;
    /// copy.import(&copy.deserialize(&dump)?).await?;
    /// assert_eq!(copy.count("").await?, kv.count("").await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if listing the keys fails. A failed read never produces an empty dump.
    fn serialize(&self) -> impl Future<Output = Result<Vec<u8>>> + Send {
        dump::serialize(self)
    }

    /// Parses a dump produced by [`KvdbExt::serialize`] or portworx/kvdb.
    ///
    /// This does not modify the store. To write the pairs, use [`KvdbExt::import`].
    ///
    /// # Errors
    /// Returns `Serialization` if the dump is corrupt, truncated or in a newer format.
    fn deserialize(&self, dump: &[u8]) -> Result<Vec<KvPair>> {
        deserialize(dump)
    }

    /// Imports the given pairs and returns how many were written.
    ///
    /// The values are written as with [`KvdbExt::put_many`], and this store assigns its own revisions. Keys not in
    /// `pairs` are unchanged. See [`KvdbExt::serialize`] for an example.
    ///
    /// A key that had a lease or a TTL gets the time that is left until its [`expires_at`](KvPair::expires_at), and is
    /// left out if that has passed. To leave out all such keys or make them permanent, use [`KvdbExt::import_with`].
    ///
    /// # Errors
    /// Returns `InvalidArgument`, and writes nothing, if a leased key's expiry is unknown or the store cannot make it
    /// expire. If a transaction fails, the earlier ones remain committed, and it is safe to import again.
    fn import<'a>(&'a self, pairs: &'a [KvPair]) -> impl Future<Output = Result<u64>> + Send + 'a {
        self.import_with(pairs, LeasedKeys::Expire)
    }

    /// Like [`KvdbExt::import`], but lets you choose what happens to the keys that had a lease or a TTL.
    ///
    /// # Errors
    /// Returns the same errors as [`KvdbExt::import`].
    fn import_with<'a>(
        &'a self,
        pairs: &'a [KvPair],
        leased: LeasedKeys,
    ) -> impl Future<Output = Result<u64>> + Send + 'a {
        many::import(self, pairs, leased, writer::Expected::Anything)
    }

    /// Watches a single key, which does not have to exist yet.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut watch = kv.watch_key("leader").await?;
    /// kv.put("leader", "me").await?;
    /// assert!(matches!(watch.next().await, Some(Ok(Event::Put(_)))));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Starting the watch can fail with the [errors common to all calls](crate::Kvdb). If the history that the watch
    /// needs is gone, the watch fails with `Compacted` (or `FutureRevision` after a restore), unless it is set to
    /// resynchronize. Resynchronizing is the default on stores without the `WATCH_RESUME` capability.
    fn watch_key<'a>(&'a self, key: &'a str) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::Key(key))
    }

    /// Watches all keys under a prefix.
    ///
    /// ```no_run
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut watch = kv.watch_tree("config").current().await?; // first the current keys, then all changes
    /// while let Some(event) = watch.next().await.transpose()? {
    ///     println!("{event:?}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::watch_key`].
    #[doc(alias = "subscribe")]
    fn watch_tree<'a>(&'a self, prefix: &'a str) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::Tree(prefix))
    }

    /// Watches all keys that start with `text`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let watch = kv.watch_text_prefix("vol-").await?;
    /// # drop(watch); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::watch_key`].
    fn watch_text_prefix<'a>(&'a self, text: &'a str) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::TextPrefix(text))
    }

    /// Watches all keys between `start` and `end`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// use std::ops::Bound::{Excluded, Included};
    ///
    /// let watch = kv.watch_range(Included("2024"), Excluded("2025")).await?;
    /// # drop(watch); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::watch_key`].
    fn watch_range<'a>(&'a self, start: Bound<&'a str>, end: Bound<&'a str>) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::Range(start, end))
    }

    /// Acquires a lock, waiting up to 300 seconds if it is already held. Use [`Lock::wait`] to change this limit.
    ///
    /// To hold the lock while a closure runs, use [`Lock::run`]. Otherwise, call
    /// [`LockGuard::release`](crate::LockGuard::release) when you are done. Dropping the guard releases the lock in the
    /// background, but only if your program keeps running.
    ///
    /// To make a write fail if the lock has been lost, use [`fenced_by`](Put::fenced_by).
    ///
    /// Once the call has joined the lock's queue, it [waits through outages](Lock::wait).
    ///
    /// Locks are not reentrant: if you request a lock that you already hold, you wait for yourself. Pass the guard or
    /// the fence to the code that needs it instead.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// let lock = kv.lock("job").id("worker-7").wait(Duration::from_secs(5)).await?;
    /// kv.put("job/result", "42").fenced_by(&lock).await?;
    /// lock.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `LockTimeout` with the holder's ID if the lock does not become free in time, and a transient error if the
    /// store is down when the call starts or when its wait ends. Returns `LockLost` if the store reports that the
    /// waiter's lease or key is gone. See [`Kvdb::lock_opts`] for the other errors.
    #[doc(alias = "mutex")]
    fn lock<'a>(&'a self, name: &'a str) -> Lock<'a, Self> {
        Lock::new(self, name)
    }

    /// Attempts to acquire a lock without waiting.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// match kv.try_lock("job").await {
    ///     // No holder is known, as in the recovery delay after a restart of Redis.
    ///     Err(error) if error == (ErrorKind::LockTimeout { holder: None }) => println!("try again later: {error}"),
    ///     Err(error) if error.is_lock_busy() => println!("somebody else does the job"),
    ///     lock => lock?.release().await?,
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `LockTimeout` with the holder's ID, if known, when the lock is not free. See [`Error::is_lock_busy`].
    fn try_lock<'a>(&'a self, name: &'a str) -> Lock<'a, Self> {
        self.lock(name).wait(Duration::ZERO)
    }

    /// Returns a lock's current holder, if any.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let lock = kv.lock("job").id("worker-7").await?;
    /// assert_eq!(kv.lock_holder("job").await?.unwrap().id, "worker-7");
    /// # drop(lock); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Can fail with the [errors common to all calls](crate::Kvdb).
    fn lock_holder<'a>(&'a self, name: &'a str) -> impl Future<Output = Result<Option<LockHolder>>> + Send + 'a {
        self.lock_holder_opts(name, CallOptions::default())
    }

    /// Grants a lease. When the lease ends, all keys attached to it are deleted.
    ///
    /// Writing a key doesn't renew its lease. Closing the handle revokes the lease.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// let lease = kv.lease(Duration::from_secs(30)).await?;
    /// kv.put("workers/7", "10.0.0.7").lease(&lease).await?;
    /// kv.keep_alive(&lease).await?; // call it again before 30 s have passed
    /// # Ok(()) }
    /// ```
    ///
    /// To renew the lease in the background, use [`Grant::keep_alive`].
    ///
    /// # Errors
    /// Returns `TtlNotSupported` if the store cannot grant the requested TTL. See also the
    /// [errors common to all calls](crate::Kvdb).
    fn lease(&self, ttl: Duration) -> Grant<'_, Self> {
        Grant::new(self, ttl)
    }

    /// Renews a lease by resetting its time to live (TTL), and returns that TTL.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the lease has already ended.
    fn keep_alive<'a>(&'a self, lease: &'a LeaseId) -> impl Future<Output = Result<Duration>> + Send + 'a {
        self.lease_keep_alive(lease, CallOptions::default())
    }

    /// Revokes a lease and deletes the keys attached to it.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let lease = kv.lease(std::time::Duration::from_secs(30)).await?;
    /// kv.revoke(&lease).await?;
    /// assert!(kv.keep_alive(&lease).await.is_err_and(|error| error == ErrorKind::LeaseNotFound));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the lease has already ended.
    fn revoke<'a>(&'a self, lease: &'a LeaseId) -> impl Future<Output = Result<()>> + Send + 'a {
        self.lease_revoke(lease, CallOptions::default())
    }

    /// Discards the history before a revision. Succeeds even if that history has already been discarded.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let pair = kv.put("a", "1").await?;
    /// kv.compact(pair.modified_index).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`Kvdb::compact_opts`].
    fn compact<'a>(&'a self, before: impl Into<Revision>) -> impl Future<Output = Result<()>> + Send + 'a {
        self.compact_opts(before.into(), CallOptions::default())
    }

    /// Backs up the whole store, including history and leases, to a new file.
    ///
    /// The store remains usable during the backup. Only file-based stores support this method. For other stores, use
    /// [`KvdbExt::serialize`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> anyhow::Result<()> {
    /// # use kvdb::prelude::*; let directory = tempfile::tempdir()?; std::env::set_current_dir(&directory)?;
    /// let kv = kvdb::connect("redb:app.redb").await?;
    /// kv.put("color", "red").await?;
    /// kv.backup("copy.redb").await?;
    /// assert!(kvdb::connect("redb:copy.redb").await?.get("color").await?.is_some());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the file already exists, or `Unsupported` if the store lacks the `BACKUP`
    /// capability. Disk errors, such as `StorageFull`, are also returned. A failed backup leaves no new file behind.
    /// The handle's timeout does not apply to a backup.
    fn backup<'a>(&'a self, path: impl AsRef<Path>) -> impl Future<Output = Result<()>> + Send + 'a {
        let path = path.as_ref().to_owned();
        async move { self.admin_opts(AdminRequest::Backup { path }, CallOptions::default()).await.map(drop) }
    }

    /// Hands a shared file over to the other processes using it. Does nothing on any other store.
    ///
    /// Call this just before your process is suspended, for example by Ctrl-Z, because a suspended owner blocks all the
    /// other processes. kvdb does not install a signal handler.
    ///
    /// If this handle owns the file, it finishes any calls in progress and closes the file. It does not reclaim the
    /// file for one second, during which its calls either go to a new owner or wait. The handle's locks, leases and
    /// watches remain active, and its snapshots work as long as the store retains their history.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> anyhow::Result<()> {
    /// # use kvdb::prelude::*; fn stop_this_process() {}
    /// # let directory = tempfile::tempdir()?; std::env::set_current_dir(&directory)?;
    /// let kv = kvdb::connect("redb:app.redb?shared=true").await?;
    /// // After the app has received the signal TSTP:
    /// kv.hand_over().await?;
    /// stop_this_process();
    /// # kvdb::connect("redb:app.redb").await?; // this fails while another handle owns the file
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Timeout` if the file is not closed in time. The file will still be closed later.
    fn hand_over(&self) -> impl Future<Output = Result<()>> + Send + '_ {
        async move {
            if self.capabilities().contains(AdminRequest::HandOver.needs()) {
                self.admin_opts(AdminRequest::HandOver, CallOptions::default()).await?;
            }
            Ok(())
        }
    }

    /// Manages users and cluster members.
    ///
    /// ```no_run
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*;
    /// # let kv = kvdb::connect("etcd://h1:2379").await?;
    /// if let kvdb::AdminReply::Members(members) = kv.admin(kvdb::AdminRequest::ListMembers { within: None }).await? {
    ///     println!("{} members", members.len());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Unsupported` if the store does not support the request, `PermissionDenied` if the user may not make it,
    /// or `MemberNotFound` if you try to update an unknown member. See also the
    /// [errors common to all calls](crate::Kvdb).
    fn admin<'a>(&'a self, request: AdminRequest) -> impl Future<Output = Result<AdminReply>> + Send + 'a {
        self.admin_opts(request, CallOptions::default())
    }

    /// Writes `pair.value` if the conditions given by `flags` and `previous` hold, as in portworx/kvdb.
    ///
    /// If `KvFlags::TTL` is set, the key expires after `pair.ttl`, or stays on `pair.lease` if the pair has no TTL.
    /// That fails with `LeaseNotFound` if the lease has ended. Without the flag, the key never expires. In new code, use [`if_unchanged`](Put::if_unchanged).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut pair = kv.put("a", "1").await?;
    /// pair.value = "2".into();
    /// kv.compare_and_set(&pair, kvdb::KvFlags::MODIFIED_INDEX, None).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Modified`, `ValueMismatch`, `NotFound` or `AlreadyExists`, depending on which condition fails.
    fn compare_and_set<'a>(
        &'a self,
        pair: &'a KvPair,
        flags: crate::KvFlags,
        previous: Option<crate::Bytes>,
    ) -> Put<'a, Self> {
        Put::compare(self, pair, flags, previous)
    }

    /// Deletes a key if the conditions given by `flags` hold, as in portworx/kvdb.
    ///
    /// If no flag is set, the key's value must equal `pair.value`. In new code, use
    /// [`if_unchanged`](Delete::if_unchanged).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let pair = kv.put("a", "1").await?;
    /// kv.compare_and_delete(&pair, kvdb::KvFlags::MODIFIED_INDEX).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Modified`, `ValueMismatch` or `NotFound`, depending on which condition fails.
    fn compare_and_delete<'a>(&'a self, pair: &'a KvPair, flags: crate::KvFlags) -> Delete<'a, Self> {
        Delete::compare(self, pair, flags)
    }
}

impl<K: Kvdb + ?Sized> KvdbExt for K {}
