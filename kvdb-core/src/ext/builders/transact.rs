use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use crate::ext::transact::transact;
use crate::{Error, Fence, Kvdb, LockGuard, Result, Tx};

/// Runs a closure in a transaction. Returned by [`KvdbExt::run_transaction`](crate::KvdbExt::run_transaction).
#[must_use = "a builder does nothing until it is awaited"]
pub struct Transact<'a, K: ?Sized, F> {
    kv: &'a K,
    closure: F,
    fence: Option<Fence>,
    timeout: Option<Duration>,
}

impl<'a, K: Kvdb + ?Sized, F> Transact<'a, K, F> {
    pub(in crate::ext) fn new(kv: &'a K, closure: F) -> Self {
        Self { kv, closure, fence: None, timeout: None }
    }

    /// Like [`Self::fenced_by`], but only for the guard of a lock.
    #[deprecated(since = "0.1.3", note = "use `fenced_by`")]
    pub fn fence(self, lock: &LockGuard) -> Self {
        self.fenced_by(lock)
    }

    /// Fails with `LockLost` if the lock of this fence is no longer held when the transaction is committed. The commit
    /// checks every fence, including those that the closure adds with [`Tx::fenced_by`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let leader = kv.lock("leader").await?;
    /// let fence = leader.fence();
    /// leader.release().await?; // or it was lost
    /// let late = kv.run_transaction(async |tx| tx.put("schedule", "12:00")).fenced_by(fence).await;
    /// assert_eq!(late.unwrap_err(), ErrorKind::LockLost);
    /// # Ok(()) }
    /// ```
    pub fn fenced_by(mut self, fence: impl Into<Fence>) -> Self {
        fence.into().add_to(&mut self.fence);
        self
    }

    /// Sets how long the closure is retried after conflicts, including the wait behind other calls of this handle. The
    /// default is 10 s after that wait, independent of the option `timeout`. The calls inside have their own time limit.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}

impl<'a, K, T, E, F, R> IntoFuture for Transact<'a, K, F>
where
    K: Kvdb + ?Sized,
    T: Send + 'a,
    E: From<Error> + Send + 'a,
    F: Fn(Tx<'a, K>) -> R + Send + Sync + 'a,
    R: Future<Output = Result<T, E>> + Send + 'a,
{
    type Output = Result<T, E>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(transact(self.kv, self.closure, self.fence, self.timeout))
    }
}

impl<K: ?Sized, F> fmt::Debug for Transact<'_, K, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transact").field("fence", &self.fence).field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
