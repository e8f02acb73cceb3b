//! The calls that apps use: short forms of [`Kvdb`].

use std::ops::Bound;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::types::to_json;
use crate::{
    AdminReply, AdminRequest, CallOptions, Error, ErrorKind, GetOptions, IntoValue, KvPair, Kvdb, LeaseId, LockHolder,
    Operation, Result, Revision, Snapshot, SnapshotOptions, Target,
};

pub mod builders;
mod dump;
mod kept_lease;
mod many;
mod transact;
mod tx;

use builders::{Delete, DeleteTree, Get, Grant, Keys, List, Lock, Put, Transact, TxnBuilder, WatchBuilder};

pub(crate) use dump::serialize_for_go;
pub use dump::{DumpWriter, deserialize, deserialize_from};
pub use kept_lease::KeptLease;
pub use tx::{Tx, TxPut};

/// The calls that apps use, on every store.
///
/// Most of them return a builder: add conditions and options, then await it.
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
/// A builder is not a `Future`. Where one is needed, as in `try_join_all` or `FuturesUnordered`, add `.into_future()`:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// futures_util::future::try_join_all(["a", "b"].map(|key| kv.create(key, "1").into_future())).await?;
/// # Ok(()) }
/// ```
///
/// Import either this trait or [`Portworx`](crate::portworx::Portworx): some of their methods have the same names.
pub trait KvdbExt: Kvdb {
    /// Reads a key. Returns `None` if it does not exist.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("a", "1").await?;
    /// let value = kv.get("a").await?.map(|pair| pair.value);
    /// assert_eq!(value.as_deref(), Some(&b"1"[..]));
    /// # Ok(()) }
    /// ```
    fn get<'a>(&'a self, key: &'a str) -> Get<'a, Self> {
        Get::new(self, key)
    }

    /// Reads a key and decodes its value as JSON. Returns `None` if the key does not exist.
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
    /// `Serialization` with the key if the value is not JSON of this type.
    fn get_value<T: DeserializeOwned>(&self, key: &str) -> impl Future<Output = Result<Option<T>>> + Send {
        async move {
            let decoded = self.get_opts(key, GetOptions::default()).await?.map(|pair| pair.json()).transpose();
            decoded.map_err(|error| error.with_operation(Operation::Get).with_backend(self.info().backend))
        }
    }

    /// Reads many keys. The result has one item for each key, in the same order.
    ///
    /// The keys are read in transactions of up to 1,000, or [`Limits::batch_ops`](crate::Limits::batch_ops) if that is less,
    /// and of fewer if keys or values are large. Each transaction shows one revision. For one revision of any number of
    /// keys, take a [snapshot](KvdbExt::snapshot).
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
    /// The errors of a transaction.
    fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Future<Output = Result<Vec<Option<KvPair>>>> + Send {
        many::get(self, keys.into_iter().map(|key| key.as_ref().to_owned()).collect())
    }

    /// Writes many keys and returns their number. If a key comes twice, its last value is written.
    ///
    /// **It is not atomic as a whole.** The keys are written in sorted order, in transactions of up to 1,000, or
    /// [`Limits::batch_ops`](crate::Limits::batch_ops) if that is less, and of up to half of
    /// [`Limits::batch_bytes`](crate::Limits::batch_bytes). For all or nothing, use [`KvdbExt::txn`].
    ///
    /// # Errors
    /// `InvalidArgument` or `TooLarge` with the key, before anything is written. After an error of the store, earlier
    /// transactions stay; it is safe to call it again.
    ///
    /// # Cancel safety
    /// If the future is dropped, the transactions that were committed stay.
    fn put_many(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl IntoValue)>,
    ) -> impl Future<Output = Result<u64>> + Send {
        many::put(self, pairs.into_iter().map(|(key, value)| (key.as_ref().to_owned(), value.into_value())).collect())
    }

    /// Checks that the store replies within a second: for a readiness probe.
    ///
    /// It is a read, which a cluster serves only with its quorum. It needs no permission on any key, so it does not show whether
    /// the user may use the keys of the app.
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
    /// The error that every call has now, such as `Unavailable`.
    #[doc(alias("health", "ping", "ready"))]
    fn check(&self) -> impl Future<Output = Result<()>> + Send {
        const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
        crate::engine::ready(self, REPLY_TIMEOUT)
    }

    /// Writes a key and returns the pair as this write left it.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// kv.put("session/42", "here").ttl(Duration::from_secs(30)).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("set", "insert"))]
    fn put<'a>(&'a self, key: &'a str, value: impl IntoValue) -> Put<'a, Self> {
        Put::new(self, key, Ok(value.into_value()))
    }

    /// Writes a value as JSON.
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
    /// `Serialization` if the value cannot be written as JSON.
    fn put_value<'a, T: Serialize + ?Sized>(&'a self, key: &'a str, value: &T) -> Put<'a, Self> {
        Put::new(self, key, to_json(value).map_err(|error| error.with_key(key)))
    }

    /// Writes a key that must not exist yet. It is short for `put` with [`if_absent`](Put::if_absent).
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
    /// `AlreadyExists` if the key exists.
    fn create<'a>(&'a self, key: &'a str, value: impl IntoValue) -> Put<'a, Self> {
        self.put(key, value).if_absent()
    }

    /// Writes a key that must exist already. It is short for `put` with [`if_present`](Put::if_present).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// assert!(kv.update("job", "mine").await.is_err_and(|error| error == ErrorKind::NotFound));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `NotFound` if the key does not exist.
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
    /// `NotFound` if the key does not exist.
    #[doc(alias = "remove")]
    fn delete<'a>(&'a self, key: &'a str) -> Delete<'a, Self> {
        Delete::new(self, key)
    }

    /// Deletes all keys below a prefix and returns their number. `""` means the whole domain.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("config/a", "1").await?; kv.put("config/b", "2").await?;
    /// assert_eq!(kv.delete_tree("config").await?, 2); // config/a and config/b
    /// # Ok(()) }
    /// ```
    fn delete_tree<'a>(&'a self, prefix: &'a str) -> DeleteTree<'a, Self> {
        DeleteTree::new(self, Target::Tree(prefix))
    }

    /// Lists all pairs below a prefix, sorted by key. `""` means the whole domain.
    ///
    /// A prefix is a directory: `config` covers `config/a`, but neither `config` itself nor `config2`.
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
    #[doc(alias = "scan")]
    fn list<'a>(&'a self, prefix: &'a str) -> List<'a, Self> {
        List::new(self, Target::Tree(prefix))
    }

    /// The same as [`KvdbExt::list`]. The name is that of portworx/kvdb.
    fn enumerate<'a>(&'a self, prefix: &'a str) -> List<'a, Self> {
        self.list(prefix)
    }

    /// Lists all pairs whose keys begin with a text, sorted by key.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # for key in ["vol-1", "vol-2", "volume"] { kv.put(key, "").await?; }
    /// assert_eq!(kv.list_text_prefix("vol-").names().await?, ["vol-1", "vol-2"]);
    /// # Ok(()) }
    /// ```
    fn list_text_prefix<'a>(&'a self, text: &'a str) -> List<'a, Self> {
        List::new(self, Target::TextPrefix(text))
    }

    /// Lists all pairs between two keys, sorted by key.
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
    fn list_range<'a>(&'a self, start: Bound<&'a str>, end: Bound<&'a str>) -> List<'a, Self> {
        List::new(self, Target::Range(start, end))
    }

    /// Returns the number of keys below a prefix. It downloads the name of each key.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("config/a", "1").await?;
    /// assert_eq!(kv.count("config").await?, 1);
    /// # Ok(()) }
    /// ```
    fn count<'a>(&'a self, prefix: &'a str) -> impl Future<Output = Result<u64>> + Send + 'a {
        List::new(self, Target::Tree(prefix)).count()
    }

    /// Lists the names of the first level below a prefix: keys and directories, sorted, each once.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # for key in ["svc/db/port", "svc/web/host", "svc/web/port"] { kv.put(key, "").await?; }
    /// assert_eq!(kv.keys("svc").await?, ["db", "web"]); // of svc/db/port, svc/web/host, svc/web/port
    /// # Ok(()) }
    /// ```
    fn keys<'a>(&'a self, prefix: &'a str) -> Keys<'a, Self> {
        Keys::new(self, prefix)
    }

    /// Writes `new` if the key has the value `old`. Returns whether it did. Prefer `put` with [`if_value`](Put::if_value).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("state", "idle").await?;
    /// assert!(kv.test_and_set("state", "idle", "busy").await?);
    /// assert!(!kv.test_and_set("state", "idle", "busy").await?);
    /// # Ok(()) }
    /// ```
    fn test_and_set(
        &self,
        key: &str,
        old: impl IntoValue + Send,
        new: impl IntoValue + Send,
    ) -> impl Future<Output = Result<bool>> + Send {
        let set = (old.into_value(), new.into_value());
        async move {
            match self.put(key, set.1).if_value(set.0).await {
                Ok(_) => Ok(true),
                Err(error) if matches!(error.kind(), ErrorKind::ValueMismatch | ErrorKind::NotFound) => Ok(false),
                Err(error) => Err(error),
            }
        }
    }

    /// Starts an if/then/else on any keys, as in etcd; [`txn`](crate::txn) makes its conditions and operations. Use
    /// [`KvdbExt::run_transaction`] unless you know all conditions and writes without a read.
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
    fn txn(&self) -> TxnBuilder<'_, Self> {
        TxnBuilder::new(self)
    }

    /// Starts a [`Tx`] that you commit yourself. Use [`KvdbExt::run_transaction`] unless the work must not run twice.
    fn tx(&self) -> Tx<'_, Self> {
        Tx::new(self)
    }

    /// Like [`KvdbExt::run_transaction`], but only for a closure that returns `kvdb::Result`.
    #[deprecated(since = "0.1.3", note = "use `run_transaction`; its closure may need `Ok::<_, kvdb::Error>(..)`")]
    fn transact<'a, T, F, R>(&'a self, closure: F) -> Transact<'a, Self, F>
    where
        T: Send + 'a,
        F: Fn(Tx<'a, Self>) -> R + Send + Sync + 'a,
        R: Future<Output = Result<T>> + Send + 'a,
    {
        Transact::new(self, closure)
    }

    /// Runs `closure` in a transaction and commits it. If another writer changed something that it read, everything runs
    /// again, for up to 10 s. Calls of one handle that conflict [take turns](crate::contract#4.11).
    ///
    /// An `Err` of the closure aborts: nothing is written. Every `Ok` commits, also `Ok(Err(..))`. The error can be the app's
    /// own type. The compiler needs that type once, as in `anyhow::Ok(..)` or `Ok::<_, kvdb::Error>(..)`.
    ///
    /// Write the closure as `async |tx|`, without `move`: it may run several times, so it borrows the variables that it uses.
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
    /// The error of the closure, after a check that what it read was consistent. `Contention` if others kept writing what
    /// it read. If the reply to the commit was lost, the error is `Ambiguous`: everything or nothing was committed.
    ///
    /// # Cancel safety
    /// If the future is dropped, either nothing or everything was committed.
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

    /// Takes a snapshot: a read-only store that shows these directories at one revision. An empty list means the whole
    /// domain.
    ///
    /// Keys outside of the directories are not in the snapshot: reading one returns `None`.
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
    fn snapshot<'a>(&'a self, prefixes: &'a [&'a str]) -> impl Future<Output = Result<Snapshot>> + Send + 'a {
        self.snapshot_opts(prefixes, SnapshotOptions::default())
    }

    /// Returns the whole domain as JSON, with a format version and base64 values. It shows one revision if the store has
    /// ATOMIC_LIST.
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
    /// The errors of a list. A failed read never returns an empty dump.
    fn serialize(&self) -> impl Future<Output = Result<Vec<u8>>> + Send {
        dump::serialize(self)
    }

    /// Reads the output of [`KvdbExt::serialize`], or that of portworx/kvdb. Writes nothing to the store; see
    /// [`KvdbExt::import`].
    ///
    /// # Errors
    /// `Serialization` if the dump is corrupt, truncated or of a newer format.
    fn deserialize(&self, dump: &[u8]) -> Result<Vec<KvPair>> {
        deserialize(dump)
    }

    /// Writes the values of these pairs and returns their number.
    ///
    /// It writes them by [`KvdbExt::put_many`]. Keys with a lease become
    /// permanent. Revisions are those of this store. Other keys stay as they are. See [`KvdbExt::serialize`] for an
    /// example.
    ///
    /// # Errors
    /// The errors of a transaction. Earlier transactions stay; it is safe to import again.
    fn import<'a>(&'a self, pairs: &'a [KvPair]) -> impl Future<Output = Result<u64>> + Send + 'a {
        self.put_many(pairs.iter().map(|pair| (&pair.key, &pair.value)))
    }

    /// Watches one key. It does not need to exist yet.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut watch = kv.watch_key("leader").await?;
    /// kv.put("leader", "me").await?;
    /// assert!(matches!(watch.next().await, Some(Ok(Event::Put(_)))));
    /// # Ok(()) }
    /// ```
    fn watch_key<'a>(&'a self, key: &'a str) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::Key(key))
    }

    /// Watches all keys below a prefix.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut watch = kv.watch_tree("config").current().await?; // first the current keys, then all changes
    /// while let Some(event) = watch.next().await.transpose()? {
    ///     println!("{event:?}");
    ///     # break;
    /// }
    /// # Ok(()) }
    /// ```
    #[doc(alias = "subscribe")]
    fn watch_tree<'a>(&'a self, prefix: &'a str) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::Tree(prefix))
    }

    /// Watches all keys that begin with a text.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let watch = kv.watch_text_prefix("vol-").await?;
    /// # drop(watch); Ok(()) }
    /// ```
    fn watch_text_prefix<'a>(&'a self, text: &'a str) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::TextPrefix(text))
    }

    /// Watches all keys between two bounds.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// use std::ops::Bound::{Excluded, Included};
    ///
    /// let watch = kv.watch_range(Included("2024"), Excluded("2025")).await?;
    /// # drop(watch); Ok(()) }
    /// ```
    fn watch_range<'a>(&'a self, start: Bound<&'a str>, end: Bound<&'a str>) -> WatchBuilder<'a, Self> {
        WatchBuilder::new(self, Target::Range(start, end))
    }

    /// Takes a lock. Waits up to 300 s if somebody else holds it; [`Lock::wait`] sets that time.
    ///
    /// [`Lock::run`] holds it for one closure. Otherwise call [`LockGuard::release`](crate::LockGuard::release): a dropped
    /// guard releases it in the background, which needs a program that keeps running. A write with
    /// [`fenced_by`](Put::fenced_by) fails if the lock was lost meanwhile.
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
    /// `LockTimeout` with the id of the holder if the lock did not become free in time.
    #[doc(alias = "mutex")]
    fn lock<'a>(&'a self, name: &'a str) -> Lock<'a, Self> {
        Lock::new(self, name)
    }

    /// Takes a lock if it is free. Does not wait.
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
    /// `LockTimeout` with the id of the holder if the lock is not free, see [`Error::is_lock_busy`].
    fn try_lock<'a>(&'a self, name: &'a str) -> Lock<'a, Self> {
        self.lock(name).wait(Duration::ZERO)
    }

    /// Returns who holds a lock.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let lock = kv.lock("job").id("worker-7").await?;
    /// assert_eq!(kv.lock_holder("job").await?.unwrap().id, "worker-7");
    /// # drop(lock); Ok(()) }
    /// ```
    fn lock_holder<'a>(&'a self, name: &'a str) -> impl Future<Output = Result<Option<LockHolder>>> + Send + 'a {
        self.lock_holder_opts(name, CallOptions::default())
    }

    /// Grants a lease. Keys that are attached to it are deleted when it ends.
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
    /// [`Grant::keep_alive`] renews the lease in the background.
    fn lease(&self, ttl: Duration) -> Grant<'_, Self> {
        Grant::new(self, ttl)
    }

    /// Restarts the time to live of a lease and returns it.
    ///
    /// # Errors
    /// `LeaseNotFound` if the lease has ended.
    fn keep_alive<'a>(&'a self, lease: &'a LeaseId) -> impl Future<Output = Result<Duration>> + Send + 'a {
        self.lease_keep_alive(lease, CallOptions::default())
    }

    /// Ends a lease and deletes its keys.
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
    /// `LeaseNotFound` if the lease has ended.
    fn revoke<'a>(&'a self, lease: &'a LeaseId) -> impl Future<Output = Result<()>> + Send + 'a {
        self.lease_revoke(lease, CallOptions::default())
    }

    /// Deletes the history before a revision. It is Ok if that is done already.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let pair = kv.put("a", "1").await?;
    /// kv.compact(pair.modified_index).await?;
    /// # Ok(()) }
    /// ```
    fn compact<'a>(&'a self, before: impl Into<Revision>) -> impl Future<Output = Result<()>> + Send + 'a {
        self.compact_opts(before.into(), CallOptions::default())
    }

    /// Returns the names of the active wrappers. The first one is the nearest to the store.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// assert!(!kv.wrappers().contains(&"log"));
    /// # Ok(()) }
    /// ```
    fn wrappers(&self) -> Vec<&'static str> {
        self.info().wrappers
    }

    /// Writes a copy of the whole store to a new file, including history and leases. The store can be used meanwhile.
    ///
    /// Only stores in a file can do this. For other stores, use [`KvdbExt::serialize`].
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
    /// `InvalidArgument` if the file exists already; `Unsupported` without BACKUP; `StorageFull` and other errors of the
    /// disk. After an error there is no file.
    fn backup<'a>(&'a self, path: impl AsRef<Path>) -> impl Future<Output = Result<()>> + Send + 'a {
        let path = path.as_ref().to_owned();
        async move { self.admin_opts(AdminRequest::Backup { path }, CallOptions::default()).await.map(drop) }
    }

    /// Leaves a shared file to the other processes. Call this right before the process stops, as for Ctrl-Z: an owner that is
    /// stopped blocks all of them. On every other store it does nothing.
    ///
    /// If this handle owns the file, it finishes the calls under way and closes the file. For the next second it does not take
    /// the file again; its calls go to a new owner, or wait. Its locks, leases and watches go on. Its snapshots work as long as
    /// the store keeps their history. The library installs no signal handler.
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
    /// `Timeout` if the file is not closed in time; it is still closed afterwards.
    fn hand_over(&self) -> impl Future<Output = Result<()>> + Send + '_ {
        async move {
            if self.capabilities().contains(AdminRequest::HandOver.needs()) {
                self.admin_opts(AdminRequest::HandOver, CallOptions::default()).await?;
            }
            Ok(())
        }
    }

    /// Administers users and cluster members.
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
    fn admin<'a>(&'a self, request: AdminRequest) -> impl Future<Output = Result<AdminReply>> + Send + 'a {
        self.admin_opts(request, CallOptions::default())
    }

    /// Writes `pair.value` under the conditions of `flags` and `previous`, as in portworx/kvdb.
    ///
    /// In new code, use [`if_unchanged`](Put::if_unchanged). With `KvFlags::TTL` the key lives for `pair.ttl`, without it forever.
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
    /// `Modified`, `ValueMismatch`, `NotFound` or `AlreadyExists`, depending on the condition that does not hold.
    fn compare_and_set<'a>(
        &'a self,
        pair: &'a KvPair,
        flags: crate::KvFlags,
        previous: Option<crate::Bytes>,
    ) -> Put<'a, Self> {
        Put::compare(self, pair, flags, previous)
    }

    /// Deletes a key under the conditions of `flags`, as in portworx/kvdb. Without a flag, the key must have the value
    /// `pair.value`. In new code, use [`if_unchanged`](Delete::if_unchanged).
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
    /// `Modified`, `ValueMismatch` or `NotFound`, depending on the condition that does not hold.
    fn compare_and_delete<'a>(&'a self, pair: &'a KvPair, flags: crate::KvFlags) -> Delete<'a, Self> {
        Delete::compare(self, pair, flags)
    }
}

impl<K: Kvdb + ?Sized> KvdbExt for K {}
