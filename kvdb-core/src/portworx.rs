//! The API of the Go library `github.com/portworx/kvdb`, for programs that are ported from it.
//!
//! Import this module instead of the prelude: some methods have the same name but other arguments. All types, constants
//! and methods have the names of the Go library, in `snake_case` where Rust needs it. A Go `error` is an [`Error`],
//! which can be compared with the Go names: `error == ErrNotFound`. The meaning of each call is that of
//! [`contract`](crate::contract).
//!
//! Keys are stored as the Go library stores them. On Consul, repeated slashes become one, and slashes at the start are
//! removed. On ZooKeeper, slashes at both ends are removed. On other stores, every name is a key of its own.
//!
//! **Open the store with the option `compat=portworx`** to get the behaviour of the Go library
//! ([contract 13.19](crate::contract#13.19)):
//!
//! | | with the option | without it |
//! |---|---|---|
//! | a prefix in `enumerate`, `watch_tree`, `snapshot` and a collector | a text: `a` covers `a` and `ab/c`. On ZooKeeper a directory | a directory |
//! | hidden keys, such as `a/_b` | left out of `enumerate` and `serialize`, except on ZooKeeper | listed |
//! | the action of an expired key in a watch or a collector | `KVDelete` | `KVExpire` on memory, a file, PostgreSQL and Redis |
//! | `serialize` | the array that Go's `Deserialize` reads | the dump of kvdb |
//! | locks on etcd and Consul | exclude Go processes | do not exclude them |
//! | znodes | those of the Go library (`layout=plain`) | others, so Go's data seems to be missing |
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//!
//! # let kv = kvdb::connect("mem:").await?;
//! kv.put("volume/1", "sda", 0).await?; // 0 seconds: no TTL
//! let mut pair = kv.get("volume/1").await?;
//! pair.value = "sdb".into();
//! match kv.compare_and_set(&pair, KVModifiedIndex, None).await {
//!     Err(error) if error == ErrModified => println!("somebody else was faster"),
//!     written => println!("written at index {}", written?.modified_index),
//! }
//! # Ok(()) }
//! ```
//!
//! With both APIs in scope, the compiler cannot decide between them:
//!
//! ```compile_fail,E0034
//! use kvdb::portworx::*;
//! use kvdb::{Kvdb, KvdbExt};
//!
//! async fn both(kv: &dyn Kvdb) {
//!     let _ = kv.get("a").await;
//! }
//! ```
//!
//! # Rolling upgrade
//!
//! By default, locks of this library do not exclude those of the Go library: they use other keys. While Go processes run,
//! open the store with `lock_layout=portworx` ([`crate::LockLayout::Portworx`]), on etcd or Consul, with the same domain and
//! lock names. Then a lock also holds the key of the Go library. `compat=portworx` sets this option, and `lock_layout=kvdb`
//! beside it takes it back.
//!
//! 1. Replace the Go processes one by one. Start each new one with the option.
//! 2. When no Go process is left, restart the new ones one by one without the option.
//!
//! A lock has one holder at any time, because processes with and without the option exclude each other, too. If the key of
//! the Go library is deleted, the lock is lost. A Go process does this if it unlocks after it has lost its own lock. A Go
//! process checks for a free lock once a second, so it may wait long if others take the lock again at once.
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::{
    CallOptions, GetOptions, ListOptions, LockOptions, Operation, PutOptions, SnapshotOptions, Target, ext::KvdbExt,
};

mod admin;
mod collector;
mod dialect;
mod handle;
mod key;
mod names;
mod tx;
mod value;
mod watch;

use dialect::Dialect;
use key::stored;
use watch::watch;

pub use crate::recipes::CallbackWatch;
pub use crate::registry::register;
pub use crate::wrapper::register_wrapper;
pub use crate::{
    Error, ErrorKind, Handle, KvPair, Kvdb, LockGuard, MemberInfo, Options, PermissionType, Result, Revision, Snapshot,
};
pub use admin::{Controller, Users};
pub use collector::{ReplayCb, UpdatesCollector, WatchCB, new_updates_collector};
pub use handle::{LogFatalErrorCB, Settings, add_wrapper, remove_wrapper, wrapped_kvdb};
pub use names::*;
pub use tx::Tx;
pub use value::Value;

/// The methods of the Go library, for every [`Kvdb`]. A TTL is in whole seconds; 0 means none. Every call has the timeout of
/// the handle.
///
/// # Cancel safety
/// As [`Kvdb`]: if a future is dropped, either nothing was written or the whole write.
pub trait Portworx: Kvdb {
    /// Returns the name of the store in the Go library, such as `etcdv3-kv`.
    fn string(&self) -> &'static str {
        names::store_name(self.info().backend)
    }

    /// Returns the names of the active wrappers in the Go library, such as [`Wrapper_Log`]. The first one is the nearest to
    /// the store.
    fn wrappers(&self) -> Vec<WrapperName> {
        self.info().wrappers.into_iter().map(names::wrapper_name).collect()
    }

    /// Returns the capability bits of the Go library: [`KVCapabilityOrderedUpdates`] or 0. [`Kvdb::capabilities`] returns
    /// all capabilities.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// assert_eq!(kv.capabilities_number(), KVCapabilityOrderedUpdates);
    /// # Ok(()) }
    /// ```
    fn capabilities_number(&self) -> u32 {
        self.capabilities().bits() & KVCapabilityOrderedUpdates
    }

    /// Reads a key.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("volume/1", "sda", 0).await?;
    /// assert_eq!(kv.get("volume/1").await?.value, "sda");
    /// assert!(kv.get("volume/2").await.is_err_and(|error| error == ErrNotFound));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `NotFound` if the key does not exist.
    fn get(&self, key: &str) -> impl Future<Output = Result<KvPair>> + Send {
        async move {
            self.get_opts(&stored(self, key), GetOptions::default()).await?.ok_or_else(|| {
                Error::new(ErrorKind::NotFound, "")
                    .with_operation(Operation::Get)
                    .with_key(key)
                    .with_backend(self.info().backend)
            })
        }
    }

    /// Reads a key and decodes its value as JSON into `value`. After an error, `value` is unchanged.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("volume/1/size", 10, 0).await?; // not text or bytes: stored as JSON
    /// let mut size = 0;
    /// kv.get_val("volume/1/size", &mut size).await?;
    /// assert_eq!(size, 10);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `NotFound`; `Serialization` with the key if the value is not JSON of this type.
    fn get_val<T: DeserializeOwned + Send>(
        &self,
        key: &str,
        value: &mut T,
    ) -> impl Future<Output = Result<KvPair>> + Send {
        async move {
            let pair = Portworx::get(self, key).await?;
            *value = pair.json()?;
            Ok(pair)
        }
    }

    /// Reads a key and returns the result of `copy` for its value.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("volume/1", "sda", 0).await?;
    /// assert_eq!(kv.get_with_copy("volume/1", |value| value.len()).await?, 3);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `NotFound`. Then `copy` is not called.
    fn get_with_copy<T>(
        &self,
        key: &str,
        copy: impl FnOnce(&Bytes) -> T + Send,
    ) -> impl Future<Output = Result<T>> + Send {
        async move { Ok(copy(&Portworx::get(self, key).await?.value)) }
    }

    /// Writes a key. Text and bytes are stored without encoding, anything else as JSON.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("session/42", "here", 60).await?; // deleted after 60 seconds
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `TtlNotSupported` with the TTLs that the store grants; `Serialization` if the value cannot be written as JSON.
    fn put(&self, key: &str, value: impl Into<Value>, ttl: u64) -> impl Future<Output = Result<KvPair>> + Send {
        write(self, key, value.into(), ttl, PutOptions::default())
    }

    /// Writes a key that must not exist yet.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.create("volume/1", "sda", 0).await?;
    /// assert!(kv.create("volume/1", "sdb", 0).await.is_err_and(|error| error == ErrExist));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `AlreadyExists`; those of [`Portworx::put`].
    fn create(&self, key: &str, value: impl Into<Value>, ttl: u64) -> impl Future<Output = Result<KvPair>> + Send {
        let when = crate::Precondition::absent();
        write(self, key, value.into(), ttl, PutOptions { when, ..PutOptions::default() })
    }

    /// Writes a key that must exist already.
    ///
    /// # Errors
    /// `NotFound`; those of [`Portworx::put`].
    fn update(&self, key: &str, value: impl Into<Value>, ttl: u64) -> impl Future<Output = Result<KvPair>> + Send {
        let when = crate::Precondition::present();
        write(self, key, value.into(), ttl, PutOptions { when, ..PutOptions::default() })
    }

    /// Returns all pairs below a prefix, sorted by key. `""` means the whole domain.
    /// With `compat=portworx` the prefix is a text, and hidden keys are left out.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("volume/1", "sda", 0).await?;
    /// assert_eq!(kv.enumerate("volume").await?.len(), 1);
    /// # Ok(()) }
    /// ```
    fn enumerate(&self, prefix: &str) -> impl Future<Output = Result<KVPairs>> + Send {
        select_pairs(self, prefix, Some)
    }

    /// Returns the result of `copy` for every value below a prefix that `select` accepts, in the order of the keys.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("volume/1", "sda", 0).await?; kv.put("volume/2", "", 0).await?;
    /// let names = kv.enumerate_with_select("volume", |value| !value.is_empty(), |value| value.clone()).await?;
    /// assert_eq!(names, ["sda"]);
    /// # Ok(()) }
    /// ```
    fn enumerate_with_select<T: Send>(
        &self,
        prefix: &str,
        mut select: impl FnMut(&Bytes) -> bool + Send,
        mut copy: impl FnMut(&Bytes) -> T + Send,
    ) -> impl Future<Output = Result<Vec<T>>> + Send {
        select_pairs(self, prefix, move |pair| select(&pair.value).then(|| copy(&pair.value)))
    }

    /// Returns the result of `copy` for every pair below a prefix that `select` accepts, in the order of the keys. Both
    /// functions get the pair and its value.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("volume/1", "sda", 0).await?; kv.put("volume/2", "", 0).await?;
    /// let used = kv.enumerate_kvp_with_select("volume", |_, value| !value.is_empty(), |pair, _| pair.clone()).await?;
    /// assert_eq!(used[0].key, "volume/1");
    /// # Ok(()) }
    /// ```
    fn enumerate_kvp_with_select(
        &self,
        prefix: &str,
        mut select: impl FnMut(&KvPair, &Bytes) -> bool + Send,
        mut copy: impl FnMut(&KvPair, &Bytes) -> KvPair + Send,
    ) -> impl Future<Output = Result<KVPairs>> + Send {
        select_pairs(self, prefix, move |pair| select(&pair, &pair.value).then(|| copy(&pair, &pair.value)))
    }

    /// Deletes a key and returns the deleted pair.
    ///
    /// # Errors
    /// `NotFound` if the key does not exist.
    fn delete(&self, key: &str) -> impl Future<Output = Result<KvPair>> + Send {
        async move { KvdbExt::delete(self, &stored(self, key)).await }
    }

    /// Deletes all keys below a prefix. It is Ok if there are none. `""` means the whole domain.
    fn delete_tree(&self, prefix: &str) -> impl Future<Output = Result<()>> + Send {
        async move { KvdbExt::delete_tree(self, &stored(self, prefix)).await.map(drop) }
    }

    /// Returns the names of the first level below a prefix, sorted, each once. An empty `sep` means [`DefaultSeparator`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// # for key in ["volume/1/name", "volume/1/size", "volume/2/name"] { kv.put(key, "x", 0).await?; }
    /// assert_eq!(kv.keys("volume", "").await?, ["1", "2"]); // of volume/1/name, volume/1/size, volume/2/name
    /// # Ok(()) }
    /// ```
    fn keys(&self, prefix: &str, sep: &str) -> impl Future<Output = Result<Vec<String>>> + Send {
        async move { KvdbExt::keys(self, &stored(self, prefix)).separator(sep).await }
    }

    /// Writes `pair.value` under the conditions of `flags` and `prev_value`, in one atomic step. With [`KVTTL`] the key
    /// lives for `pair.ttl`, without it forever. A `get` returns no TTL on etcd, Consul and Redis, so set `pair.ttl` yourself,
    /// or the key becomes permanent.
    ///
    /// A pair with `modified_index` 0, such as a new one, creates the key: with [`KVModifiedIndex`] and any `prev_value`, or
    /// without both conditions and `prev_value`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// let mut pair = kv.compare_and_set(&KVPair::new("leader", "me"), KVModifiedIndex, None).await?;
    /// kv.put("leader", "you", 0).await?;
    /// pair.value = "me again".into();
    /// let late = kv.compare_and_set(&pair, KVModifiedIndex, None).await;
    /// assert!(late.is_err_and(|error| error == ErrModified));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Modified`, `ValueMismatch`, `NotFound` or `AlreadyExists`, depending on the condition that does not hold;
    /// `InvalidArgument` without a condition if the index is not 0.
    fn compare_and_set(
        &self,
        pair: &KvPair,
        flags: KVFlags,
        prev_value: Option<&[u8]>,
    ) -> impl Future<Output = Result<KvPair>> + Send {
        let no_condition = (flags - KVTTL).is_empty() && prev_value.is_none();
        let creates = pair.modified_index == Revision::ZERO && (flags.contains(KVModifiedIndex) || no_condition);
        let (flags, prev_value) = if creates { (flags | KVModifiedIndex, None) } else { (flags, prev_value) };
        async move {
            let pair = KvPair { key: stored(self, &pair.key).into_owned(), ..pair.clone() };
            KvdbExt::compare_and_set(self, &pair, flags, prev_value.map(Bytes::copy_from_slice)).await
        }
    }

    /// Deletes a key under the conditions of `flags`, and returns the deleted pair. Without a flag, the key must have the
    /// value `pair.value`.
    ///
    /// # Errors
    /// `Modified`, `ValueMismatch` or `NotFound`, depending on the condition that does not hold.
    fn compare_and_delete(&self, pair: &KvPair, flags: KVFlags) -> impl Future<Output = Result<KvPair>> + Send {
        async move {
            let pair = KvPair { key: stored(self, &pair.key).into_owned(), ..pair.clone() };
            KvdbExt::compare_and_delete(self, &pair, flags).await
        }
    }

    /// Calls `callback(key, &opaque, change)` for every change of a key after `wait_index`. 0 means from now on. Every write
    /// after this call has returned is delivered. [`crate::recipes::call_back`] describes how the watch ends.
    ///
    /// On Consul and ZooKeeper, which keep no history, deletions between `wait_index` and this call are not delivered.
    ///
    /// # Errors
    /// Errors at the start, such as `Compacted`. Later ones are passed to the callback.
    fn watch_key<O, C>(
        &self,
        key: &str,
        wait_index: impl Into<Revision> + Send,
        opaque: O,
        callback: C,
    ) -> impl Future<Output = Result<CallbackWatch>> + Send
    where
        O: Send + 'static,
        C: FnMut(&str, &O, Result<KvPair>) -> Result<()> + Send + 'static,
    {
        watch(self, Target::Key(key), wait_index.into(), opaque, callback)
    }

    /// Calls `callback` for every change of a key below a prefix, and of the key with this name, like
    /// [`Portworx::watch_key`]. Its first argument is the prefix. A prefix that ends with a slash means only the keys below.
    /// With `compat=portworx` the prefix is a text.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// let watch = kv.watch_tree("volume", 0, "opaque", |prefix, opaque, change| {
    ///     println!("{prefix}, {opaque}: {} was changed", change?.key);
    ///     Ok(())
    /// });
    /// watch.await?.cancel();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Portworx::watch_key`].
    fn watch_tree<O, C>(
        &self,
        prefix: &str,
        wait_index: impl Into<Revision> + Send,
        opaque: O,
        callback: C,
    ) -> impl Future<Output = Result<CallbackWatch>> + Send
    where
        O: Send + 'static,
        C: FnMut(&str, &O, Result<KvPair>) -> Result<()> + Send + 'static,
    {
        watch(self, Target::Tree(prefix), wait_index.into(), opaque, callback)
    }

    /// Takes a lock. Waits as long as the handle is configured to.
    ///
    /// # Errors
    /// `LockTimeout` with the id of the holder.
    fn lock(&self, key: &str) -> impl Future<Output = Result<LockGuard>> + Send {
        async move { self.lock_opts(&stored(self, key), LockOptions::default()).await }
    }

    /// Takes a lock with an id that others see.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// let lock = kv.lock_with_id("volume/1", "node-7").await?;
    /// assert_eq!(kv.is_key_locked("volume/1").await?, (true, "node-7".to_owned()));
    /// kv.unlock(&lock).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `LockTimeout` with the id of the holder.
    fn lock_with_id(&self, key: &str, locker_id: &str) -> impl Future<Output = Result<LockGuard>> + Send {
        async move {
            let options = LockOptions { id: Some(locker_id.to_owned()), ..LockOptions::default() };
            self.lock_opts(&stored(self, key), options).await
        }
    }

    /// Takes a lock. Waits at most `lock_try_duration`. If the lock is held longer than `lock_hold_duration`, the fatal
    /// callback is called. A hold duration of zero means no limit, whatever the setting of the handle is.
    ///
    /// # Errors
    /// `LockTimeout` with the id of the holder.
    fn lock_with_timeout(
        &self,
        key: &str,
        locker_id: &str,
        lock_try_duration: Duration,
        lock_hold_duration: Duration,
    ) -> impl Future<Output = Result<LockGuard>> + Send {
        let options = LockOptions {
            id: Some(locker_id.to_owned()),
            wait: Some(lock_try_duration),
            hold: Some(if lock_hold_duration.is_zero() { Duration::MAX } else { lock_hold_duration }),
            ..LockOptions::default()
        };
        async move { self.lock_opts(&stored(self, key), options).await }
    }

    /// Returns whether a lock is held, and the id of the holder.
    fn is_key_locked(&self, key: &str) -> impl Future<Output = Result<(bool, String)>> + Send {
        async move {
            let holder = self.lock_holder_opts(&stored(self, key), CallOptions::default()).await?;
            Ok(holder.map_or_else(|| (false, String::new()), |holder| (true, holder.id)))
        }
    }

    /// Releases a lock. It is Ok to release a lock twice, or one that was lost: the next holder keeps it.
    ///
    /// # Errors
    /// `InvalidLock` if the guard belongs to another store.
    fn unlock(&self, guard: &LockGuard) -> impl Future<Output = Result<()>> + Send {
        async move { self.unlock_opts(guard, CallOptions::default()).await }
    }

    /// Takes a snapshot of these directories, and of the keys with the same names, and returns it with its index. An empty
    /// list means the whole domain. If `consistent` is false, the snapshot may be cheaper and may show several indexes. Only
    /// a snapshot has [`Snapshot::snap_put`]. With `compat=portworx` the prefixes are texts.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("volume/1", "sda", 0).await?;
    /// let (snapshot, index) = kv.snapshot(&["volume"], true).await?;
    /// kv.delete("volume/1").await?;
    /// assert_eq!(snapshot.get("volume/1").await?.value, "sda");
    /// # let _ = index; Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Contention` if others kept writing until the timeout.
    fn snapshot(
        &self,
        prefixes: &[&str],
        consistent: bool,
    ) -> impl Future<Output = Result<(Snapshot, Revision)>> + Send {
        async move {
            let dialect = Dialect::of(self);
            let text_prefixes = dialect.has_text_prefixes();
            let options = SnapshotOptions { consistent, with_keys: true, text_prefixes, ..SnapshotOptions::default() };
            let prefixes: Vec<_> = prefixes.iter().map(|prefix| dialect.prefix(prefix)).collect();
            let snapshot = self.snapshot_opts(&prefixes.iter().map(AsRef::as_ref).collect::<Vec<_>>(), options).await?;
            let index = snapshot.revision();
            Ok((snapshot.with_go_keys(), index))
        }
    }

    /// Starts a transaction that buffers its writes, see [`Tx`]. In new code, use [`KvdbExt::run_transaction`].
    ///
    /// # Errors
    /// None. It returns a `Result` because the call of the Go library can fail.
    fn tx_new(&self) -> Result<Tx<'_, Self>> {
        Ok(Tx::new(self))
    }

    /// Returns the whole domain as JSON. It shows one index if the store has ATOMIC_LIST.
    /// With `compat=portworx` it is the array that the Go library reads, without hidden keys.
    ///
    /// # Errors
    /// The errors of a list. A failed read never returns an empty dump.
    fn serialize(&self) -> impl Future<Output = Result<Vec<u8>>> + Send {
        async move {
            if Dialect::of(self).is_go() {
                crate::ext::serialize_for_go(Portworx::enumerate(self, "").await?)
            } else {
                KvdbExt::serialize(self).await
            }
        }
    }

    /// Reads the output of [`Portworx::serialize`], or that of the Go library. Writes nothing to the store.
    ///
    /// # Errors
    /// `Serialization` if the dump is damaged, cut short or of a newer format.
    fn deserialize(&self, dump: &[u8]) -> Result<KVPairs> {
        KvdbExt::deserialize(self, dump)
    }

    /// Deletes the history before an index. It is Ok if that is done already.
    ///
    /// # Errors
    /// `FutureRevision` if the store has not reached the index; `Unsupported` without COMPACT.
    fn compact(&self, index: impl Into<Revision> + Send) -> impl Future<Output = Result<()>> + Send {
        async move { self.compact_opts(index.into(), CallOptions::default()).await }
    }
}

impl<K: Kvdb + ?Sized> Portworx for K {}

async fn write<K: Kvdb + ?Sized>(kv: &K, key: &str, value: Value, ttl: u64, options: PutOptions) -> Result<KvPair> {
    let value = value.into_bytes().map_err(|error| error.with_operation(options.operation()).with_key(key))?;
    let ttl = Some(ttl).filter(|ttl| *ttl > 0).map(Duration::from_secs);
    kv.put_opts(&stored(kv, key), value, PutOptions { ttl, ..options }).await
}

/// Reads page by page, so that only the selected data stays in memory.
async fn select_pairs<K: Kvdb + ?Sized, T>(
    kv: &K,
    prefix: &str,
    mut pick: impl FnMut(KvPair) -> Option<T>,
) -> Result<Vec<T>> {
    let dialect = Dialect::of(kv);
    let mut pages = kv.list_opts(dialect.target(&dialect.prefix(prefix)), ListOptions::default()).await?;
    let mut picked = Vec::new();
    while let Some(page) = pages.next().await {
        picked.extend(page?.pairs.into_iter().filter(|pair| !dialect.hides(&pair.key)).filter_map(&mut pick));
    }
    Ok(picked)
}
