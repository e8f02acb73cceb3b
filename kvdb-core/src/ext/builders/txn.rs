use std::fmt;
use std::time::Duration;

use crate::{CallOptions, Compare, Fence, Kvdb, LockGuard, Result, Txn, TxnOp, TxnReply};

/// A transaction that is being built. Returned by [`KvdbExt::txn`](crate::KvdbExt::txn).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let reply = kv.txn().when(txn::present("a")).then(txn::delete("a")).otherwise(txn::put("a", "1")).await?;
/// assert!(!reply.succeeded && kv.get("a").await?.is_some());
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until it is awaited"]
pub struct TxnBuilder<'a, K: ?Sized> {
    kv: &'a K,
    txn: Txn,
    options: CallOptions,
}

impl<'a, K: Kvdb + ?Sized> TxnBuilder<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K) -> Self {
        Self { kv, txn: Txn::default(), options: CallOptions::default() }
    }

    /// Adds a condition. The operations of `then` run if all conditions hold.
    pub fn when(mut self, compare: impl Into<Compare>) -> Self {
        self.txn.when.push(compare.into());
        self
    }

    /// Adds an operation for the case that all conditions hold.
    pub fn then(mut self, op: TxnOp) -> Self {
        self.txn.then.push(op);
        self
    }

    /// Adds an operation for the case that a condition does not hold.
    pub fn otherwise(mut self, op: TxnOp) -> Self {
        self.txn.otherwise.push(op);
        self
    }

    /// Like [`Self::fenced_by`], but only for the guard of a lock.
    #[deprecated(since = "0.1.3", note = "use `fenced_by`")]
    pub fn fence(self, lock: &LockGuard) -> Self {
        self.fenced_by(lock)
    }

    /// Fails with `LockLost` if the lock of this fence is no longer held. Then neither branch runs. If you call this several
    /// times, all of the locks must be held.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let lock = kv.lock("stock").await?;
    /// kv.txn().fenced_by(&lock).then(txn::delete("shelf/1")).then(txn::put("shelf/2", "apples")).await?.or_err()?;
    /// # lock.release().await }
    /// ```
    pub fn fenced_by(mut self, fence: impl Into<Fence>) -> Self {
        fence.into().add_to(&mut self.txn.fence);
        self
    }

    timeout!();
}

awaited!(TxnBuilder, TxnReply, |txn| txn.kv.txn_opts(txn.txn, txn.options));

impl<K: ?Sized> fmt::Debug for TxnBuilder<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TxnBuilder").field("txn", &self.txn).finish_non_exhaustive()
    }
}
