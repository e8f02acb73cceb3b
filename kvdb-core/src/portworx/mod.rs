//! The API of the Go library `github.com/portworx/kvdb`, for programs that you port from it.
//!
//! Import this module instead of the prelude, because some methods have the same names but take different arguments.
//! Types, constants and methods keep their Go names, in `snake_case` where Rust requires it. A Go `error` becomes an
//! [`Error`], which you can compare with the Go error names: `error == ErrNotFound`. Each call behaves as specified in
//! the [`contract`](crate::contract).
//!
//! Keys are stored as the Go library stores them. On Consul, repeated slashes are collapsed and leading slashes are
//! removed. On ZooKeeper, leading and trailing slashes are removed. The other stores use key names unchanged.
//!
//! **Open the store with the `compat=portworx` option** to get the Go library's behaviour
//! ([contract 13.19](crate::contract#13.19)):
//!
//! | | with the option | without it |
//! |---|---|---|
//! | a prefix in `enumerate`, `watch_tree`, `snapshot` and a collector | a string prefix: `a` matches `a` and `ab/c` (on ZooKeeper, a directory) | a directory |
//! | hidden keys, such as `a/_b` | left out of `enumerate` and `serialize`, except on ZooKeeper | listed |
//! | the action of an expired key in a watch or a collector | `KVDelete` | `KVExpire` on memory, a file, PostgreSQL and Redis |
//! | `serialize` | the array that Go's `Deserialize` reads | kvdb's own dump format |
//! | locks on etcd and Consul | exclude Go processes | exclude them if `kvdb::portworx::new` has opened the store |
//! | znodes | the Go library's layout (`layout=plain`) | kvdb's own layout, so Go's data appears to be missing |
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
//! If both APIs are in scope, the compiler rejects calls as ambiguous:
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
//! On etcd and Consul, `kvdb::portworx::new` and `compat=portworx` default to `lock_layout=portworx`
//! ([`crate::LockLayout::Portworx`]), in which each lock also holds the Go library's key. Go processes with the same
//! domain and lock names then share your locks. If you open the store in another way, set that option yourself.
//!
//! 1. Replace the Go processes one by one.
//! 2. When no Go process is left, you can restart the new ones one by one with `lock_layout=kvdb`, which is faster.
//!
//! A lock has at most one holder throughout the upgrade, because processes with either layout also exclude
//! each other. However, you lose the lock if the Go library's key is deleted, which happens when a Go process unlocks a
//! lock that it has already lost. A Go process polls for a free lock once a second, so it may wait a long time if other
//! processes keep reacquiring the lock immediately.
//!
//! # Go names
//!
//! The second column also names the counterparts outside this module, which you may prefer in new code.
//!
//! | portworx/kvdb | Rust |
//! |---|---|
//! | `New` | `portworx::new`, or `kvdb::new` and `Options::on_fatal` |
//! | `Register`, `DatastoreInit`, `DatastoreVersion` | `registry::register`, `BackendFactory { connect, version }`. Linked backends register themselves. |
//! | `RegisterWrapper`, `WrapperInit` | `register_wrapper`, `WrapperFactory` |
//! | `AddWrapper`, `RemoveWrapper`, `WrapperName`, `Wrapper_None`, `Wrapper_Log`, `Wrapper_NoQuorum` | `Handle::add_wrapper`, `remove_wrapper`, `wrappers`. Changes apply to all clones of the handle. The wrappers are named `log` and `no-quorum`. |
//! | `KvdbWrapper`, `WrappedKvdb`, `SetWrappedKvdb`, `Removed` | Use `wrapped_kvdb` and the `Wrapper` and `Interceptor` traits. `SetWrappedKvdb` has no equivalent: the handle reapplies all its wrappers after each change. |
//! | `SetInstance`, `Instance` | `set_instance`, `instance` |
//! | `Version` | `version` returns two things: the Go library's name for the API, and the server's version. It also accepts the name `etcd-kv`. |
//! | `FatalErrorCB`, `SetFatalCb`, `LogFatalErrorCB` | Use `set_fatal_cb`. `LogFatalErrorCB` terminates the process, as in Go. The default callback only logs. |
//! | `SetLockHoldDuration`, `GetLockHoldDuration`, `GetLockTryDuration` | `Handle::set_lock_hold_duration`, `lock_hold_duration`, `lock_try_duration`, plus `set_lock_try_duration` |
//! | `KVPair`, `KVPairs` | `KvPair`, `Vec<KvPair>`. A pair's `Lock` becomes a `LockGuard`. |
//! | `KVAction`, `KVFlags` | `KvAction` and `KvFlags` keep the same numeric values. |
//! | `Capabilities`, `KVCapabilityOrderedUpdates` | `capabilities()`, `Capabilities::ORDERED_UPDATES` |
//! | `Get` | `get`. The prelude's version returns an `Option`. |
//! | `Put`, `Create`, `Update` | `put`, `put_value`, `create`, `update`. A TTL is a number of seconds in `portworx` and a `Duration` elsewhere. |
//! | `Delete`, `DeleteTree` | `delete`, `delete_tree` |
//! | `GetVal`, `GetWithCopy`, `CopySelect` | Use `get_value`, or the `portworx` equivalents, which work on every store. |
//! | `EnumerateWithSelect`, `EnumerateKVPWithSelect`, `EnumerateSelect`, `EnumerateKVPSelect`, `CopyKVPSelect` | `portworx` provides these on every store. |
//! | `Enumerate`, `Keys` | `enumerate` in `portworx` and `list` elsewhere, `keys` |
//! | `CompareAndSet`, `CompareAndDelete` | These keep their names. With the prelude, use `.if_unchanged(&pair)`. To create a key only if it doesn't exist, call `compare_and_set` with `KVModifiedIndex` and a pair whose `modified_index` is 0. |
//! | `WatchKey`, `WatchTree`, `WatchCB` | Watches use callbacks in `portworx` and streams elsewhere. |
//! | `Snapshot`, `SnapPut` | `snapshot` works on every store. `snap_put` works only on snapshots. |
//! | `TxNew`, `Tx`, `Prepare`, `Commit`, `Abort` | Use `run_transaction`, or `tx` for individual steps. Both work on every store. |
//! | `NewUpdatesCollector`, `UpdatesCollector`, `ReplayUpdates`, `ReplayCb` | `recipes::UpdatesCollector`, `Replay` |
//! | `Lock`, `LockWithID`, `LockWithTimeout`, `IsKeyLocked`, `Unlock` | Use `lock` (with `id`, `wait` and `hold`), `lock_holder` and `release`. Locks are fenced and granted in FIFO order. |
//! | `Serialize`, `Deserialize` | These keep their names. `deserialize` also reads the Go library's dumps, and `import` loads a dump into a store. |
//! | `ErrNotSupported`, `ErrWatchStopped`, `ErrNotFound`, `ErrExist`, `ErrUnmarshal`, `ErrIllegal`, `ErrValueMismatch`, `ErrEmptyValue`, `ErrModified`, `ErrSetTTLFailed`, `ErrTTLNotSupported`, `ErrInvalidLock`, `ErrNoPassword`, `ErrAuthNotSupported`, `ErrNoCertificate`, `ErrUnknownPermission`, `ErrMemberDoesNotExist`, `ErrWatchRevisionCompacted`, `ErrLockRefreshFailed`, `ErrLockHoldTimeoutTriggered`, `ErrNoConnection`, `ErrNoQuorum`, `ErrSnap`, `ErrSnapWithInterfaceNotSupported`, `ErrIllegalSelect` | These keep their names in `portworx`: `error == ErrNotFound`. Elsewhere, use `ErrorKind`. |
//! | `Compact` | `compact` |
//! | `AddUser`, `RemoveUser`, `GrantUserAccess`, `RevokeUsersAccess`, `PermissionType` | Use `admin`, or the same names in `portworx`. These work on etcd. |
//! | `Controller`, `AddMember`, `AddLearner`, `RemoveMember`, `RemoveMemberByID`, `UpdateMember`, `ListMembers`, `SetEndpoints`, `GetEndpoints`, `Defragment`, `MemberInfo`, `ControllerNotSupported`, `PeerPort`, `ClientPort` | Use `admin`, or the same names in `portworx`. kvdb adds `promote_member`. `MemberInfo`'s fields `IsHealthy`, `HasStarted` and `IsLearner` become `healthy`, `started` and `learner`. All these calls work on etcd. `ListMembers`, `SetEndpoints` and `GetEndpoints` also work on Consul and ZooKeeper. `ControllerNotSupported` has no equivalent: other stores return `ErrNotSupported`. |
//! | `Username`, `Password`, `CAFile`, `CertFile`, `CertKeyFile`, `TrustedCAFile`, `ClientCertAuth`, `RetryCount`, `ACLToken`, `CAAuthAddress`, `InsecureSkipVerify`, `TransportScheme`, `LogPathOption` | Use these option names or their `snake_case` forms. |
//!
//! # Go options
//!
//! An option with a Go name is ignored if its value is empty or the store doesn't use it. Names in `snake_case` and
//! misspelled names are never ignored. Only etcd uses `ClientCertAuth`, and only Consul uses `CAAuthAddress`. The other
//! servers ignore these two options with a warning, without enabling TLS.
//!
//! A server that can't use your credentials rejects them with `ErrAuthNotSupported`, which also equals
//! `ErrNotSupported`. Combining TLS files with `http://` endpoints is an error. On ZooKeeper, kvdb uses the credentials
//! and TLS files, although the Go library ignores them.
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::types::Requeue;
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

pub use crate::CallbackWatch;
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

/// The Go library's methods, implemented for every [`Kvdb`].
///
/// TTLs are in whole seconds, and 0 means no TTL. Every call uses the handle's timeout.
///
/// # Cancel safety
/// As with [`Kvdb`], if you drop a future, the write is applied either completely or not at all. The exception is
/// `delete_tree`, which can leave a large directory partially deleted.
pub trait Portworx: Kvdb {
    /// Returns the Go library's name for the store, such as `etcdv3-kv`.
    fn string(&self) -> &'static str {
        names::store_name(self.info().backend)
    }

    /// Returns the Go library's names for the active wrappers, such as [`Wrapper_Log`], innermost first.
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
    /// Returns `NotFound` if the key does not exist. See also the [common errors](crate::Kvdb#errors).
    fn get(&self, key: &str) -> impl Future<Output = Result<KvPair>> + Send {
        async move {
            let found = self.get_opts(&stored(self, key), GetOptions::default()).await?;
            let missing = || Error::new(ErrorKind::NotFound, "").with_operation(Operation::Get).with_key(key);
            found.ok_or_else(|| missing().with_backend(self.info().backend))
        }
    }

    /// Reads a key and decodes its value as JSON into `value`. If this fails, `value` is left unchanged.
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
    /// Fails like [`Portworx::get`], or with `Serialization`, naming the key, if the value cannot be decoded as a `T`.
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

    /// Reads a key, passes its value to `copy`, and returns the result.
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
    /// Returns `NotFound` without calling `copy` if the key does not exist. See also the
    /// [common errors](crate::Kvdb#errors).
    fn get_with_copy<T>(
        &self,
        key: &str,
        copy: impl FnOnce(&Bytes) -> T + Send,
    ) -> impl Future<Output = Result<T>> + Send {
        async move { Ok(copy(&Portworx::get(self, key).await?.value)) }
    }

    /// Writes a key. Strings and bytes are stored as they are, and any other value is encoded as JSON.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("session/42", "here", 60).await?; // deleted after 60 seconds
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be encoded as JSON, or `TtlNotSupported`, with the supported range,
    /// if the store cannot grant `ttl`. ZooKeeper has no TTLs on keys, so it returns `Unsupported` instead. See also
    /// the [common errors](crate::Kvdb#errors).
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
    /// Returns `AlreadyExists` if the key exists, or `Recovering` if you set a short TTL during a recovery delay. It
    /// can also fail like [`Portworx::put`].
    fn create(&self, key: &str, value: impl Into<Value>, ttl: u64) -> impl Future<Output = Result<KvPair>> + Send {
        let when = crate::Precondition::absent();
        write(self, key, value.into(), ttl, PutOptions { when, ..PutOptions::default() })
    }

    /// Writes a key that must already exist.
    ///
    /// # Errors
    /// Returns `NotFound` if the key does not exist. It can also fail like [`Portworx::put`].
    fn update(&self, key: &str, value: impl Into<Value>, ttl: u64) -> impl Future<Output = Result<KvPair>> + Send {
        let when = crate::Precondition::present();
        write(self, key, value.into(), ttl, PutOptions { when, ..PutOptions::default() })
    }

    /// Returns all pairs below a prefix, sorted by key. `""` means the whole domain.
    /// With `compat=portworx`, `prefix` is a string prefix and hidden keys are omitted, except on ZooKeeper.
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

    /// Filters the values below a prefix with `select`, maps them with `copy`, and returns the results in key order.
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

    /// Filters the pairs below a prefix with `select`, maps them with `copy`, and returns the results in key order.
    /// Both functions receive the pair and its value.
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
    /// Returns `NotFound` if the key does not exist. In ZooKeeper's plain layout, returns `NotEmpty` if the key has
    /// keys below it. See also the [common errors](crate::Kvdb#errors).
    fn delete(&self, key: &str) -> impl Future<Output = Result<KvPair>> + Send {
        async move { KvdbExt::delete(self, &stored(self, key)).await }
    }

    /// Deletes all keys below a prefix, and succeeds even if there are none. `""` means the whole domain.
    fn delete_tree(&self, prefix: &str) -> impl Future<Output = Result<()>> + Send {
        async move { KvdbExt::delete_tree(self, &stored(self, prefix)).await.map(drop) }
    }

    /// Returns the distinct names one level below a prefix, in sorted order. An empty `sep` means [`DefaultSeparator`].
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

    /// Atomically writes `pair.value` if the conditions given by `flags` and `prev_value` hold.
    ///
    /// With [`KVTTL`], the key expires after `pair.ttl`. If that is `None`, the key stays on `pair.lease`, and expires
    /// when it would have before. Without the flag, the key becomes permanent.
    ///
    /// To create a key, pass a pair whose `modified_index` is 0, such as a new pair. Either set [`KVModifiedIndex`], in
    /// which case `prev_value` is ignored, or pass neither a condition flag nor a `prev_value`.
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
    /// Returns `Modified`, `ValueMismatch`, `NotFound` or `AlreadyExists`, depending on which condition does not hold.
    /// Returns `InvalidArgument` if the conditions contradict each other, or if there are none and `modified_index` is
    /// not 0. See [`Kvdb::put_opts`] for other errors.
    fn compare_and_set(
        &self,
        pair: &KvPair,
        flags: KVFlags,
        prev_value: Option<&[u8]>,
    ) -> impl Future<Output = Result<KvPair>> + Send {
        let no_condition = (flags - KVTTL).is_empty() && prev_value.is_none();
        let creates = pair.modified_index == Revision::ZERO && (flags.contains(KVModifiedIndex) || no_condition);
        let flags = if creates { flags | KVModifiedIndex } else { flags };
        let prev_value = prev_value.filter(|_| !creates);
        async move {
            let pair = KvPair { key: stored(self, &pair.key).into_owned(), ..pair.clone() };
            KvdbExt::compare_and_set(self, &pair, flags, prev_value.map(Bytes::copy_from_slice)).await
        }
    }

    /// Deletes a key if the conditions given by `flags` hold, and returns the deleted pair. If you pass no flags, the
    /// key's value must equal `pair.value`.
    ///
    /// # Errors
    /// Returns `Modified`, `ValueMismatch` or `NotFound`, depending on which condition does not hold, or
    /// `InvalidArgument` if the conditions contradict each other. It can also fail like [`Portworx::delete`].
    fn compare_and_delete(&self, pair: &KvPair, flags: KVFlags) -> impl Future<Output = Result<KvPair>> + Send {
        async move {
            let pair = KvPair { key: stored(self, &pair.key).into_owned(), ..pair.clone() };
            KvdbExt::compare_and_delete(self, &pair, flags).await
        }
    }

    /// Calls `callback(key, &opaque, change)` for each change to a key after `wait_index`, or from now on if it is 0.
    ///
    /// The watch covers all writes made after this method returns. See [`crate::call_back`] for how it ends.
    /// With `compat=portworx` on etcd and Consul, the callback's first argument includes the domain.
    ///
    /// Consul and ZooKeeper keep no history, so they may coalesce rapid changes to a key. Take `wait_index` from an
    /// `enumerate` or `snapshot` of this handle. With any other index, the callback gets `Compacted` if it may have
    /// missed a deletion.
    ///
    /// # Errors
    /// Fails if the watch cannot be started, for example with `Compacted` if the history after `wait_index` is gone, or
    /// with `InvalidArgument` outside a tokio runtime. Later errors are passed to the callback. See also the
    /// [common errors](crate::Kvdb#errors).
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

    /// Like [`Portworx::watch_key`], but watches all keys below `prefix` as well as the key `prefix` itself.
    ///
    /// The callback's first argument is the prefix. To watch only the keys below the prefix, end it with a slash. With
    /// `compat=portworx`, `prefix` is a string prefix. The trailing slash is ignored on ZooKeeper, where `prefix` is
    /// always a directory, and if you set `trim_slashes` without `compat=portworx`.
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
    /// Returns the same errors as [`Portworx::watch_key`].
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

    /// Acquires a lock, waiting up to the handle's `lock_wait`, which defaults to 300 seconds.
    ///
    /// Unlike [`KvdbExt::lock`], this method keeps retrying during an outage until the wait is over
    /// ([contract 8.3](crate::contract#8.3)). If it loses its place in the lock's queue, it queues again at the end. If
    /// `self` is not a [`Handle`], such as your own implementation of [`Kvdb`], the wait is unknown, so only
    /// [`Portworx::lock_with_timeout`] retries.
    ///
    /// # Errors
    /// Returns `LockTimeout`, with the holder's id if it is known, if the lock does not become available in time. If
    /// the wait ends during an outage, returns the last attempt's error, such as `Unavailable` or `LockLost`.
    ///
    /// Permanent errors and `Closed` are not retried, and neither is `NoQuorum` while the `no-quorum` wrapper is active.
    /// A read-only PostgreSQL server counts as an outage, which that wrapper doesn't detect.
    /// See [`Kvdb::lock_opts`] for other errors.
    fn lock(&self, key: &str) -> impl Future<Output = Result<LockGuard>> + Send {
        acquire(self, key, LockOptions::default())
    }

    /// Like [`Portworx::lock`], but uses `locker_id` to identify the holder to other processes.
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
    /// Returns the same errors as [`Portworx::lock`].
    fn lock_with_id(&self, key: &str, locker_id: &str) -> impl Future<Output = Result<LockGuard>> + Send {
        acquire(self, key, LockOptions { id: Some(locker_id.to_owned()), ..LockOptions::default() })
    }

    /// Acquires a lock, waiting at most `lock_try_duration`. If you hold the lock for longer than `lock_hold_duration`,
    /// kvdb calls the fatal callback. A hold duration of zero means no limit, regardless of the handle's setting.
    ///
    /// Like [`Portworx::lock`], this method keeps retrying during an outage. If `lock_try_duration` is zero, it tries
    /// only once.
    ///
    /// # Errors
    /// Returns the same errors as [`Portworx::lock`].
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
        acquire(self, key, options)
    }

    /// Returns whether a lock is held, along with the holder's id, which is empty if the lock is free.
    fn is_key_locked(&self, key: &str) -> impl Future<Output = Result<(bool, String)>> + Send {
        async move {
            let holder = self.lock_holder_opts(&stored(self, key), CallOptions::default()).await?;
            Ok(holder.map_or_else(|| (false, String::new()), |holder| (true, holder.id)))
        }
    }

    /// Releases a lock. If you have already released or lost it, this succeeds without affecting the next holder.
    ///
    /// # Errors
    /// Returns `InvalidLock` if the guard belongs to another store or handle. See also the
    /// [common errors](crate::Kvdb#errors).
    fn unlock(&self, guard: &LockGuard) -> impl Future<Output = Result<()>> + Send {
        async move { self.unlock_opts(guard, CallOptions::default()).await }
    }

    /// Takes a snapshot of the given directories and returns it along with its index.
    ///
    /// The snapshot also includes any key with the same name as one of the directories. An empty list means the whole
    /// domain. With `compat=portworx`, `prefixes` are string prefixes, except on ZooKeeper. If `consistent` is false,
    /// the snapshot may be cheaper to take but may mix data from several indexes. [`Snapshot::snap_put`] is available
    /// only on snapshots.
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
    /// Returns `Contention` if concurrent writes prevent the snapshot from completing before the timeout. See also the
    /// [common errors](crate::Kvdb#errors).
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
            Ok((snapshot.like_portworx(), index))
        }
    }

    /// Starts a [`Tx`], a transaction that buffers its writes. In new code, use [`KvdbExt::run_transaction`].
    ///
    /// # Errors
    /// This method never fails. It returns a `Result` to match the Go library's signature.
    fn tx_new(&self) -> Result<Tx<'_, Self>> {
        Ok(Tx::new(self))
    }

    /// Serializes the whole domain as JSON. If the store supports `ATOMIC_LIST`, the dump reflects a single index. With
    /// `compat=portworx`, the dump is the array that the Go library reads, and it omits hidden keys as `enumerate`
    /// does.
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the keys cannot be listed. A failed read never
    /// produces an empty dump.
    fn serialize(&self) -> impl Future<Output = Result<Vec<u8>>> + Send {
        async move {
            if Dialect::of(self).is_go() {
                crate::ext::serialize_for_go(Portworx::enumerate(self, "").await?)
            } else {
                KvdbExt::serialize(self).await
            }
        }
    }

    /// Parses a dump produced by [`Portworx::serialize`] or by the Go library. This does not write to the store.
    ///
    /// # Errors
    /// Returns `Serialization` if the dump is corrupt, truncated or in a newer format.
    fn deserialize(&self, dump: &[u8]) -> Result<KVPairs> {
        KvdbExt::deserialize(self, dump)
    }

    /// Discards the history before an index. This succeeds even if that history has already been discarded.
    ///
    /// # Errors
    /// Returns `FutureRevision` if the store has not reached `index` yet, or `Unsupported` if it lacks the `COMPACT`
    /// capability. See also the [common errors](crate::Kvdb#errors).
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

/// Acquires a lock. Like the Go library, it queues again after an outage or a lost place in the queue, until the wait is over.
async fn acquire<K: Kvdb + ?Sized>(kv: &K, key: &str, options: LockOptions) -> Result<LockGuard> {
    kv.lock_opts(&stored(kv, key), LockOptions { requeue: Some(Requeue::UnlessFailingFast), ..options }).await
}

/// Lists the pairs below a prefix and applies `pick` to each. It reads page by page, so only the selected data stays in memory.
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
