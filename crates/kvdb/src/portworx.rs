//! The API of the Go library `github.com/portworx/kvdb`, including the functions that open a store.
//!
//! Import this module instead of the prelude. [`kvdb_core::portworx`] describes the types, constants and methods.
//!
//! # Open a store
//!
//! Set the `compat=portworx` option to make prefixes, dumps, locks and znodes work as they do in the Go library.
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! use std::sync::Arc;
//!
//! let fatal: FatalErrorCB = Arc::new(|error| eprintln!("{error}"));
//! set_instance(new("kv-mem", "app", &[], Options::new().set("compat", "portworx"), Some(fatal)).await?);
//!
//! let Some(kv) = instance() else { unreachable!() };
//! assert_eq!(kv.string(), "kv-mem");
//! # Ok(()) }
//! ```
//!
//! # Keys
//!
//! TTLs are in seconds, and 0 means no TTL. You can compare an [`Error`] with the Go library's error names.
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! # let kv = new("kv-mem", "app", &[], Options::new(), None).await?;
//! kv.put("volume/1", "sda", 0).await?;
//! assert_eq!(kv.get("volume/1").await?.value, "sda");
//! assert!(kv.create("volume/1", "sdb", 0).await.is_err_and(|error| error == ErrExist));
//!
//! kv.put("volume/1/size", 10, 60).await?; // not text or bytes: stored as JSON
//! let mut size = 0;
//! kv.get_val("volume/1/size", &mut size).await?;
//! assert_eq!(size, 10);
//!
//! kv.delete("volume/1").await?;
//! assert!(kv.get("volume/1").await.is_err_and(|error| error == ErrNotFound));
//! # Ok(()) }
//! ```
//!
//! # Enumerate
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! # let kv = new("kv-mem", "app", &[], Options::new(), None).await?;
//! for key in ["volume/1/name", "volume/1/size", "volume/2/name"] {
//!     kv.put(key, "x", 0).await?;
//! }
//! assert_eq!(kv.enumerate("volume/1").await?.len(), 2);
//! assert_eq!(kv.keys("volume", "").await?, ["1", "2"]);
//! kv.delete_tree("volume/1").await?;
//! assert_eq!(kv.keys("volume", DefaultSeparator).await?, ["2"]);
//! # Ok(()) }
//! ```
//!
//! # Compare and set
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! # let kv = new("kv-mem", "app", &[], Options::new(), None).await?;
//! // A new pair has index 0, so the key must not exist.
//! let mut pair = kv.compare_and_set(&KVPair::new("leader", "me"), KVModifiedIndex, None).await?;
//! kv.put("leader", "you", 0).await?;
//! pair.value = "me again".into();
//! let late = kv.compare_and_set(&pair, KVModifiedIndex, None).await;
//! assert!(late.is_err_and(|error| error == ErrModified));
//!
//! kv.compare_and_set(&pair, KVFlags::empty(), Some(b"you")).await?;
//! kv.compare_and_delete(&pair, KVFlags::empty()).await?;
//! # Ok(()) }
//! ```
//!
//! # Watch
//!
//! The callback receives the changes after the given index, or from now on if the index is 0. To stop the watch, return
//! an error from the callback.
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! # let kv = new("kv-mem", "app", &[], Options::new(), None).await?;
//! let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
//! let watch = kv.watch_tree("volume", 0, "opaque", move |prefix, opaque, change| {
//!     let pair = change?;
//!     let _ = sender.send(format!("{prefix}, {opaque}: {} {:?}", pair.key, pair.action));
//!     Ok(())
//! });
//! let watch = watch.await?;
//! kv.put("volume/1", "sda", 0).await?;
//! assert_eq!(receiver.recv().await.as_deref(), Some("volume, opaque: volume/1 Create"));
//! watch.cancel();
//! # Ok(()) }
//! ```
//!
//! # Locks
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! # let kv = new("kv-mem", "app", &[], Options::new(), None).await?;
//! use std::time::Duration;
//!
//! let lock = kv.lock_with_id("volume/1", "node-7").await?;
//! assert_eq!(kv.is_key_locked("volume/1").await?, (true, "node-7".to_owned()));
//! let (no_wait, no_limit) = (Duration::ZERO, Duration::ZERO);
//! assert!(kv.lock_with_timeout("volume/1", "node-8", no_wait, no_limit).await.is_err());
//! kv.unlock(&lock).await?;
//! # Ok(()) }
//! ```
//!
//! # Snapshot
//!
//! To replay the changes made after a snapshot, start a collector at the snapshot's index.
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! # let kv = new("kv-mem", "app", &[], Options::new(), None).await?;
//! kv.put("volume/1", "sda", 0).await?;
//! let (snapshot, index) = kv.snapshot(&["volume"], true).await?;
//! let collector = new_updates_collector(&kv, "volume", index).await?;
//! kv.delete("volume/1").await?;
//! assert_eq!(snapshot.get("volume/1").await?.value, "sda");
//! # drop(collector);
//! # Ok(()) }
//! ```
//!
//! # Transactions
//!
//! ```
//! # #[tokio::main] async fn main() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//! # let kv = new("kv-mem", "app", &[], Options::new(), None).await?;
//! kv.put("free", 10, 0).await?;
//! let tx = kv.tx_new()?;
//! let mut free = 0;
//! tx.get_val("free", &mut free).await?;
//! tx.put("free", free - 3, 0).await?;
//! tx.put("volume/1", 3, 0).await?;
//! tx.commit().await?; // both or none; `ErrModified` if somebody changed `free`
//! # Ok(()) }
//! ```
//!
//! # Users and members
//!
//! These methods work on etcd. Other stores return `ErrNotSupported`, but Consul and ZooKeeper can list their members.
//!
//! ```no_run
//! # async fn administer() -> kvdb::Result<()> {
//! use kvdb::portworx::*;
//!
//! let root = [(UsernameKey, "root"), (PasswordKey, "secret")].into_iter().collect();
//! let kv = new("etcdv3-kv", "app", &["http://10.0.0.1:2379"], root, None).await?;
//! kv.add_user("node", "word").await?;
//! kv.grant_user_access("node", ReadWritePermission, "volume/*").await?;
//!
//! kv.add_member("10.0.0.4", PeerPort, "four").await?;
//! for (id, member) in kv.list_members().await? {
//!     println!("{id:x} {} is healthy: {}", member.name, member.healthy);
//! }
//! kv.remove_member("four", "10.0.0.4").await?;
//! # Ok(())
//! # }
//! ```

pub use kvdb_core::portworx::*;

pub use crate::{Version, instance, set_instance, version};

/// Opens a store, as [`crate::new`] does. `fatal_error_cb` is called for failures that no call can report.
///
/// You can collect `options` from a map that uses either the Go library's option names or kvdb's.
///
/// On etcd and Consul, `lock_layout` defaults to `portworx`, so that locks exclude Go processes too. Such a lock takes
/// the Go library's key. Lists show that key while the lock is held. If your data uses the same key, the lock or the
/// call on that key fails, and you need `lock_layout=kvdb`. So does the holder's deletion of a tree with that key.
///
/// # Errors
/// Returns the same errors as [`crate::new`].
///
/// # Cancel safety
/// As with [`crate::new`], nothing is left open if you drop the future.
pub async fn new(
    name: &str,
    domain: &str,
    machines: &[&str],
    options: Options,
    fatal_error_cb: Option<FatalErrorCB>,
) -> Result<Handle> {
    let options = match fatal_error_cb {
        Some(callback) => options.on_fatal(move |error| callback(error)),
        None => options,
    };
    crate::new(name, domain, machines, kvdb_core::internal::for_portworx(options)).await
}
