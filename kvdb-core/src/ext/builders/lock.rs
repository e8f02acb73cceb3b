use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt as _;

use crate::{Error, Fence, IntoValue, Kvdb, LockGuard, LockLayout, LockMode, LockOptions, Result};

/// Takes a lock. Returned by [`KvdbExt::lock`](crate::KvdbExt::lock). Awaiting it returns a [`LockGuard`].
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use std::time::Duration;
/// let lock = kv
///     .lock("job")
///     .id("worker-7")
///     .value("10.0.0.7")
///     .ttl(Duration::from_secs(5)) // how long others wait if this process crashes
///     .hold(Duration::from_secs(60)) // a longer hold is reported to `on_fatal`
///     .await?;
/// assert_eq!(kv.lock_holder("job").await?.unwrap().value, "10.0.0.7");
/// # lock.release().await }
/// ```
#[must_use = "a builder does nothing until it is awaited"]
pub struct Lock<'a, K: ?Sized> {
    kv: &'a K,
    name: &'a str,
    pub(super) options: LockOptions,
}

impl<'a, K: Kvdb + ?Sized> Lock<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K, name: &'a str) -> Self {
        Self { kv, name, options: LockOptions::default() }
    }

    /// Sets the id that others see while the lock is held. Default: a random one.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.options.id = Some(id.into());
        self
    }

    /// Sets how long to wait for the lock. Default: 300 s. Zero tries once. Then the error is `LockTimeout`.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.options.wait = Some(wait);
        self
    }

    /// Sets how long the lock outlives a crash of this process.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
    }

    /// Sets how long the lock may be held before the fatal callback is called.
    pub fn hold(mut self, hold: Duration) -> Self {
        self.options.hold = Some(hold);
        self
    }

    /// Allows several holders. Use [`crate::recipes::RwLock`] and [`crate::recipes::Semaphore`] instead: they set it.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// use kvdb::LockMode::Shared;
    ///
    /// let (one, other) = (kv.lock("index").mode(Shared).await?, kv.lock("index").mode(Shared).await?);
    /// assert!(one.is_held() && other.is_held());
    /// # Ok(()) }
    /// ```
    pub fn mode(mut self, mode: LockMode) -> Self {
        self.options.mode = mode;
        self
    }

    /// Sets which other programs the lock excludes, see [`LockLayout`].
    pub fn layout(mut self, layout: LockLayout) -> Self {
        self.options.layout = Some(layout);
        self
    }

    /// Sets a value that others see beside the id, see [`crate::LockHolder`]. With [`LockLayout::Etcd`], a value replaces the id.
    pub fn value(mut self, value: impl IntoValue) -> Self {
        self.options.value = value.into_value();
        self
    }

    timeout! {
        /// Sets how long each round trip to the store may take. It does not limit the wait for the lock: [`Lock::wait`] does.
    }

    /// Takes the lock, runs `work` with its fence, and releases the lock: also after an error or a panic of `work`.
    ///
    /// `work` is dropped as soon as the lock is lost; tasks that it has started are not stopped. Its error can be the app's
    /// own type. The compiler needs that type once, as in `anyhow::Ok(..)` or `Ok::<_, kvdb::Error>(..)`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> anyhow::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let report = kv.lock("report").run(async |fence| {
    ///     let jobs = kv.count("jobs").await?;
    ///     anyhow::ensure!(jobs < 1_000, "too many jobs");
    ///     kv.put_value("report", &jobs).fenced_by(&fence).await?;
    ///     Ok(jobs)
    /// });
    /// assert_eq!(report.await?, 0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of taking the lock, those of `work`, and `LockLost`: also if `work` succeeded after its TTL was over, because
    /// it had blocked the runtime. A release that fails does not replace the result: it is logged, and repeated in the
    /// background.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lock is released in the background. Call `close` if the program ends then.
    pub async fn run<T, E, W>(self, work: impl FnOnce(Fence) -> W) -> Result<T, E>
    where
        E: From<Error>,
        W: IntoFuture<Output = Result<T, E>>,
    {
        let lock = self.await?;
        let working = AssertUnwindSafe(async { work(lock.fence()).await }).catch_unwind();
        let done = lock.while_held(working).await.unwrap_or_else(|lost| Ok(Err(lost.into())));
        // Work that blocks the runtime also blocks the task that reports the loss.
        let done = done.map(|done| done.and_then(|value| Ok(lock.ensure_held().map(|()| value)?)));
        if let Err(error) = lock.release().await {
            tracing::warn!(%error, "the lock stays held until the store is back, or until its TTL is over");
        }
        done.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

awaited!(Lock, LockGuard, |lock| lock.kv.lock_opts(lock.name, lock.options));
