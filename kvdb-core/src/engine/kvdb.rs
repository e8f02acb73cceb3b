//! The calls on an open store. The engine, snapshots and wrappers implement this trait; a store implements
//! [`Backend`](crate::Backend).

use std::any::Any;
use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::{LockGuard, Pages, Snapshot, Watch, WatchOptions};
use crate::{
    AdminReply, AdminRequest, CallOptions, Capabilities, DeleteOptions, Deleted, GetOptions, Info, KvPair, Lease,
    LeaseId, LeaseInfo, Limits, ListOptions, LockHolder, LockOptions, PutOptions, Result, Revision, SnapshotOptions,
    Target, Txn, TxnReply,
};

/// A store: every call in its full form, with all options.
///
/// Apps mostly use the short forms of [`KvdbExt`](crate::KvdbExt), such as `kv.get("a")`. An app holds a
/// [`Handle`](crate::Handle), which the [recipes](crate::recipes) take. An `Arc<dyn Kvdb>` can also hold a snapshot;
/// [`Handle::of`](crate::Handle::of) returns the handle in it.
///
/// Every call ends after its timeout (10 s unless set; [contract 10.1](crate::contract#10.1)). Every call is cancel safe: if
/// its future is dropped, either nothing was written or the whole write ([10.2](crate::contract#10.2)).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # let kv = kvdb::connect("mem:").await?;
/// use kvdb::prelude::*;
///
/// async fn visits(kv: &dyn Kvdb) -> kvdb::Result<u64> {
///     Ok(kv.get_value("visits").await?.unwrap_or(0))
/// }
/// assert_eq!(visits(&kv).await?, 0);
/// # Ok(()) }
/// ```
///
/// Wrappers implement this trait, too. No method has a default body, so a wrapper cannot forget one.
#[async_trait]
pub trait Kvdb: Any + fmt::Debug + Send + Sync + 'static {
    /// Returns which store this is.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*;
    /// let kv = kvdb::connect("mem:?domain=app").await?;
    /// assert_eq!((kv.info().backend, &*kv.info().domain), ("mem", "app"));
    /// # Ok(()) }
    /// ```
    fn info(&self) -> Info;

    /// Returns what the store can do.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// if !kv.capabilities().contains(Capabilities::TTL) {
    ///     println!("attach keys to a lease instead");
    /// }
    /// # Ok(()) }
    /// ```
    fn capabilities(&self) -> Capabilities;

    /// Returns the largest keys, values and batches that the store takes, and the TTLs that it grants.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// assert_eq!(kv.limits().value_bytes, 16 << 20);
    /// # Ok(()) }
    /// ```
    fn limits(&self) -> Limits;

    /// Reads a key. Short form: [`KvdbExt::get`](crate::KvdbExt::get).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut options = kvdb::GetOptions::default();
    /// options.consistency = Consistency::Stale;
    /// assert_eq!(kv.get_opts("a", options).await?, None);
    /// # Ok(()) }
    /// ```
    async fn get_opts(&self, key: &str, options: GetOptions) -> Result<Option<KvPair>>;

    /// Lists keys, page by page. All pages show one revision if the store has ATOMIC_LIST. Short form:
    /// [`KvdbExt::list`](crate::KvdbExt::list).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut pages = kv.list_opts(Target::Tree("config"), kvdb::ListOptions::default()).await?;
    /// while let Some(page) = pages.next().await.transpose()? {
    ///     println!("{} pairs at revision {}", page.pairs.len(), page.revision);
    /// }
    /// # Ok(()) }
    /// ```
    async fn list_opts(&self, target: Target<'_>, options: ListOptions) -> Result<Pages>;

    /// Writes a key and returns the pair as this write left it. Short form: [`KvdbExt::put`](crate::KvdbExt::put).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut options = kvdb::PutOptions::default();
    /// options.ttl = Some(std::time::Duration::from_secs(60));
    /// let pair = kv.put_opts("session/42", "here".into(), options).await?;
    /// assert_eq!(pair.version, Some(1));
    /// # Ok(()) }
    /// ```
    async fn put_opts(&self, key: &str, value: Bytes, options: PutOptions) -> Result<KvPair>;

    /// Deletes a key, a directory or a range. Short forms: [`KvdbExt::delete`](crate::KvdbExt::delete) and
    /// [`KvdbExt::delete_tree`](crate::KvdbExt::delete_tree).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("config/a", "1").await?;
    /// let deleted = kv.delete_opts(Target::Tree("config"), kvdb::DeleteOptions::default()).await?;
    /// assert_eq!(deleted.removed, 1);
    /// # Ok(()) }
    /// ```
    async fn delete_opts(&self, target: Target<'_>, options: DeleteOptions) -> Result<Deleted>;

    /// Runs a transaction: one branch if all conditions hold, the other one if not, in one atomic step. Short form:
    /// [`KvdbExt::txn`](crate::KvdbExt::txn).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut transaction = kvdb::Txn::default();
    /// transaction.when.push(txn::absent("a"));
    /// transaction.then.push(txn::put("a", "1"));
    /// assert!(kv.txn_opts(transaction, CallOptions::default()).await?.succeeded);
    /// # Ok(()) }
    /// ```
    async fn txn_opts(&self, txn: Txn, options: CallOptions) -> Result<TxnReply>;

    /// Takes a snapshot: a read-only store that shows some directories at one revision. Short form:
    /// [`KvdbExt::snapshot`](crate::KvdbExt::snapshot).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut options = kvdb::SnapshotOptions::default();
    /// options.consistent = false; // may be cheaper, and may show several revisions
    /// let snapshot = kv.snapshot_opts(&["config"], options).await?;
    /// assert_eq!(snapshot.count("config").await?, 0);
    /// # Ok(()) }
    /// ```
    async fn snapshot_opts(&self, prefixes: &[&str], options: SnapshotOptions) -> Result<Snapshot>;

    /// Watches a key, a directory or a range. It covers all writes after this call has returned. Consul and ZooKeeper can
    /// merge quick changes of a key; the other stores deliver each one, or report a gap. Short forms:
    /// [`KvdbExt::watch_key`](crate::KvdbExt::watch_key) and [`KvdbExt::watch_tree`](crate::KvdbExt::watch_tree).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut watch = kv.watch_opts(Target::Key("a"), kvdb::WatchOptions::default()).await?;
    /// kv.put("a", "1").await?;
    /// assert!(matches!(watch.next().await, Some(Ok(Event::Put(pair))) if pair.text() == Some("1")));
    /// # Ok(()) }
    /// ```
    async fn watch_opts(&self, target: Target<'_>, options: WatchOptions) -> Result<Watch>;

    /// Takes a lock. Short form: [`KvdbExt::lock`](crate::KvdbExt::lock).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut options = kvdb::LockOptions::default();
    /// options.id = Some("worker-7".to_owned());
    /// let lock = kv.lock_opts("job", options).await?;
    /// kv.unlock_opts(&lock, CallOptions::default()).await?;
    /// # Ok(()) }
    /// ```
    async fn lock_opts(&self, name: &str, options: LockOptions) -> Result<LockGuard>;

    /// Releases a lock, as [`LockGuard::release`] does. It is Ok to release a lock twice, or one that was lost: the next
    /// holder keeps it.
    async fn unlock_opts(&self, guard: &LockGuard, options: CallOptions) -> Result<()>;

    /// Returns who holds a lock. Short form: [`KvdbExt::lock_holder`](crate::KvdbExt::lock_holder).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut options = CallOptions::default();
    /// options.timeout = Some(std::time::Duration::from_secs(1));
    /// assert_eq!(kv.lock_holder_opts("job", options).await?, None);
    /// # Ok(()) }
    /// ```
    async fn lock_holder_opts(&self, name: &str, options: CallOptions) -> Result<Option<LockHolder>>;

    /// Grants a lease. It ends after `ttl` unless [`Kvdb::lease_keep_alive`] is called. Short form:
    /// [`KvdbExt::lease`](crate::KvdbExt::lease).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let options = CallOptions::default();
    /// let lease = kv.lease_grant(std::time::Duration::from_secs(30), options.clone()).await?;
    /// assert_eq!(kv.lease_keep_alive(&lease, options.clone()).await?, lease.ttl);
    /// kv.lease_revoke(&lease, options).await?;
    /// # Ok(()) }
    /// ```
    async fn lease_grant(&self, ttl: Duration, options: CallOptions) -> Result<Lease>;

    /// Restarts the time to live of a lease and returns it. Short form:
    /// [`KvdbExt::keep_alive`](crate::KvdbExt::keep_alive).
    async fn lease_keep_alive(&self, lease: &LeaseId, options: CallOptions) -> Result<Duration>;

    /// Ends a lease and deletes its keys. Short form: [`KvdbExt::revoke`](crate::KvdbExt::revoke).
    async fn lease_revoke(&self, lease: &LeaseId, options: CallOptions) -> Result<()>;

    /// Returns the remaining time of a lease, and its keys.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let lease = kv.lease(std::time::Duration::from_secs(60)).await?;
    /// kv.put("session/42", "here").lease(&lease).await?;
    /// let info = kv.lease_info(&lease, CallOptions::default()).await?;
    /// assert_eq!(info.keys, ["session/42"]);
    /// # Ok(()) }
    /// ```
    async fn lease_info(&self, lease: &LeaseId, options: CallOptions) -> Result<LeaseInfo>;

    /// Deletes the history before a revision. It is Ok if that is done already. Short form:
    /// [`KvdbExt::compact`](crate::KvdbExt::compact).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let pair = kv.put("a", "1").await?;
    /// kv.compact_opts(pair.modified_index, CallOptions::default()).await?;
    /// # Ok(()) }
    /// ```
    async fn compact_opts(&self, before: Revision, options: CallOptions) -> Result<()>;

    /// Administers users and cluster members. Short form: [`KvdbExt::admin`](crate::KvdbExt::admin).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let refused = kv.admin_opts(kvdb::AdminRequest::Endpoints, CallOptions::default()).await;
    /// assert_eq!(refused.unwrap_err(), ErrorKind::Unsupported(Capabilities::MEMBERS)); // a store in memory has none
    /// # Ok(()) }
    /// ```
    async fn admin_opts(&self, request: AdminRequest, options: CallOptions) -> Result<AdminReply>;

    /// Closes this handle: releases its leases and locks and ends its watches, so nothing else needs to be released before.
    /// Later calls return `Closed`, also a second `close`. Other handles of the same store stay open.
    ///
    /// It ends within twice the option `timeout`, so 20 s unless set, also if the store does not reply. Leases and locks
    /// that could not be released then end when their time to live is over.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.close().await?;
    /// assert!(kv.get("a").await.is_err_and(|error| error == ErrorKind::Closed));
    /// # Ok(()) }
    /// ```
    async fn close(&self) -> Result<()>;
}
