use std::pin::Pin;
use std::time::Duration;

use crate::ext::transact::transact;
use crate::{Error, Fence, Kvdb, Result, Tx};

/// A builder for running a closure in a transaction, returned by
/// [`KvdbExt::run_transaction`](crate::KvdbExt::run_transaction).
#[derive(derive_more::Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct Transact<'a, K: ?Sized, F> {
    #[debug(skip)]
    kv: &'a K,
    #[debug(skip)]
    closure: F,
    fence: Option<Fence>,
    timeout: Option<Duration>,
}

impl<'a, K: Kvdb + ?Sized, F> Transact<'a, K, F> {
    pub(in crate::ext) fn new(kv: &'a K, closure: F) -> Self {
        Self { kv, closure, fence: None, timeout: None }
    }

    /// Commits the transaction only if the fence's lock is still held. Otherwise, the call fails with `LockLost`.
    ///
    /// The commit checks every fence, including any that the closure adds with [`Tx::fenced_by`].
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

    /// Sets how long to keep retrying the closure after conflicts, including time spent waiting behind other calls on
    /// this handle.
    ///
    /// By default, the limit is 10 seconds and excludes that wait, regardless of the handle's `timeout` option. Calls
    /// inside the closure have their own timeouts.
    ///
    /// A call never waits for its turn longer than this limit. Quick calls can therefore starve a slow one if their
    /// limit is shorter than the time its closure takes.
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
