//! A synchronous API, in which every call blocks the current thread until it completes.
//!
//! ```
//! let kv = kvdb::blocking::connect("mem:")?;
//! kv.put("greeting", "hello")?;
//! // All other calls and options of the async API, with `wait`:
//! let pair = kv.wait(|kv| async move { use kvdb::prelude::*; kv.create("job", "1").await })?;
//! assert_eq!(pair.key, "job");
//! # Ok::<(), kvdb::Error>(())
//! ```
//!
//! Each [`Store`] has its own runtime with two worker threads, so you can use it from any thread, including in
//! `spawn_blocking`. It also works in async code, but blocks the executor's thread, so prefer the async API there.
//!
//! Calls have the same timeouts as in the async API, and [`Store::lock`] waits for as long as you specify. Watch and
//! `on_fatal` callbacks run on the store's runtime. Calling a [`Store`] method from a callback blocks one of that
//! runtime's threads, so hand such work to your own thread.

use std::mem::DropGuard;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use kvdb_core::internal::panic_text;
use kvdb_core::{
    Error, ErrorKind, Event, Handle, IntoValue, KvPair, Kvdb as _, KvdbExt, LockGuard, Options, Result, Snapshot,
    Target, WatchOptions,
};
use tokio::runtime::{Builder, Runtime};

use crate::StoreConfig;

/// Two threads: one can continue while the other one waits in a callback.
const WORKERS: usize = 2;

/// A blocking handle to an open store. Clones are cheap and share the same handle.
///
/// Dropping the last clone releases the handle's locks, waiting up to 5 seconds for the store, and then shuts down the
/// runtime. Other leases remain until their TTL expires. Call [`Store::close`] to revoke them as well.
///
/// ```
/// # use std::time::Duration;
/// let kv = kvdb::blocking::connect("mem:")?;
/// kv.handle().set_lock_hold_duration(Duration::from_secs(60)); // settings are those of the async handle
/// for key in ["jobs/1", "jobs/2", "jobs/3"] {
///     kv.put(key, "queued")?;
/// }
/// kv.delete("jobs/1")?;
/// assert_eq!(kv.keys("jobs")?, ["2", "3"]);
/// assert_eq!(kv.delete_tree("jobs")?, 2);
/// kv.close()?;
/// # Ok::<(), kvdb::Error>(())
/// ```
#[derive(Clone, derive_more::Debug)]
#[debug("{handle:?}")]
pub struct Store {
    handle: Handle,
    runtime: Arc<Owner>,
}

/// How long a drop waits for the release of locks. If the store is out of reach, they end with their TTL.
const RELEASE_WAIT: Duration = Duration::from_secs(5);

/// Releases the locks of a handle before its runtime ends.
struct Owner {
    handle: Handle,
    threads: Threads,
}

impl Drop for Owner {
    fn drop(&mut self) {
        let kv = self.handle.clone();
        if !kv.engine().is_closed() {
            let (released, waiting) = mpsc::sync_channel(1);
            self.threads.0.spawn(async move {
                kvdb_core::internal::release_locks(&kv).await;
                released.send(())
            });
            // No timer of the runtime: this may be one of its threads.
            let _ = waiting.recv_timeout(RELEASE_WAIT);
        }
    }
}

/// The threads of the runtime. They are dropped without waiting, so that a drop inside of async code does not panic.
struct Threads(DropGuard<Runtime, fn(Runtime)>);

impl Threads {
    fn start() -> Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(WORKERS).thread_name("kvdb-blocking").enable_all().build();
        Ok(Self(DropGuard::new(runtime.map_err(no_threads)?, Runtime::shutdown_background)))
    }

    fn wait<T: Send + 'static>(&self, future: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
        let (result, waiting) = mpsc::sync_channel(1);
        self.0.spawn(async move {
            // The caller waits below until this is sent.
            let _ = result.send(future.await);
        });
        waiting
            .recv()
            .map_err(|_| Error::new(ErrorKind::Internal, "the call ended without a result; please report this"))?
    }

    /// Runs a future that may block. It gets a new thread, because the workers renew leases, and because `block_on` panics
    /// if the caller's thread is in a runtime.
    fn wait_on_new_thread<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let runtime = self.0.handle().clone();
        let future = Box::pin(future);
        let thread = std::thread::Builder::new().name("kvdb-wait".to_owned()).spawn(move || runtime.block_on(future));
        thread.map_err(no_threads)?.join().unwrap_or_else(|panic| {
            let message = format!("the future passed to `wait` panicked: {}", panic_text(&*panic));
            Err(Error::new(ErrorKind::Internal, message))
        })
    }
}

fn no_threads(source: std::io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, "cannot start threads for the store").with_source(source)
}

/// Opens a store by backend name. See [`crate::new`] for the arguments.
///
/// ```
/// let kv = kvdb::blocking::new("mem", "app", &[], kvdb::Options::new())?;
/// # Ok::<(), kvdb::Error>(())
/// ```
///
/// # Errors
/// Fails for the same reasons as [`crate::new`], or with `Unavailable` if the runtime cannot be started.
pub fn new(name: &str, domain: &str, endpoints: &[&str], options: Options) -> Result<Store> {
    let (name, domain) = (name.to_owned(), domain.to_owned());
    let endpoints: Vec<String> = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
    start(async move { crate::connect::open(&name, &domain, endpoints, options).await })
}

/// Opens a store by its URI. See [`crate::connect`].
///
/// ```
/// let kv = kvdb::blocking::connect("mem:?domain=app")?;
/// # Ok::<(), kvdb::Error>(())
/// ```
///
/// # Errors
/// Fails for the same reasons as [`crate::connect`], or with `Unavailable` if the runtime cannot be started.
pub fn connect(uri: &str) -> Result<Store> {
    let uri = uri.to_owned();
    start(async move { crate::connect(&uri).await })
}

/// Opens the store that a [`StoreConfig`] describes.
///
/// # Errors
/// Fails for the same reasons as [`StoreConfig::open`], or with `Unavailable` if the runtime cannot be started.
pub fn open(config: &StoreConfig) -> Result<Store> {
    let config = config.clone();
    start(async move { config.open().await })
}

fn start(opening: impl Future<Output = Result<Handle>> + Send + 'static) -> Result<Store> {
    let threads = Threads::start()?;
    let handle = threads.wait(opening)?;
    Ok(Store { handle: handle.clone(), runtime: Arc::new(Owner { handle, threads }) })
}

impl Store {
    /// Runs a future that uses the async API, and blocks until it completes.
    ///
    /// The future runs on its own thread, so it can block or call this `Store` without delaying lease renewal. kvdb
    /// cannot cancel code that is blocking, even if its lock has been lost, so fence your writes. Spawned tasks and a
    /// watch's `decode` function run on the store's two worker threads, and must not block.
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// let number = kv.wait(|kv| async move { use kvdb::prelude::*; kv.count("config").await })?;
    /// assert_eq!(number, 0);
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns the future's error. If the future panics, returns `Internal` with the panic's message. Returns
    /// `Unavailable` if the thread cannot be started.
    pub fn wait<T, F, R>(&self, call: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(Handle) -> R,
        R: Future<Output = Result<T>> + Send + 'static,
    {
        self.runtime.threads.wait_on_new_thread(call(self.handle.clone()))
    }

    /// Runs a built-in call. It does not block, so it needs no thread.
    fn call<T, R>(&self, call: impl FnOnce(Handle) -> R) -> Result<T>
    where
        T: Send + 'static,
        R: Future<Output = Result<T>> + Send + 'static,
    {
        self.runtime.threads.wait(call(self.handle.clone()))
    }

    /// Returns the underlying async handle, which you can use to configure wrappers, callbacks and settings.
    #[must_use]
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Reads a key. Returns `None` if it does not exist.
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// kv.put("a", "1")?;
    /// assert_eq!(kv.get("a")?.unwrap().text(), Some("1"));
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the read fails.
    pub fn get(&self, key: &str) -> Result<Option<KvPair>> {
        let key = key.to_owned();
        self.call(|kv| async move { kv.get(&key).await })
    }

    /// Writes a key and returns the resulting key-value pair.
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the write fails.
    pub fn put(&self, key: &str, value: impl IntoValue) -> Result<KvPair> {
        let (key, value) = (key.to_owned(), value.into_value());
        self.call(|kv| async move { kv.put(&key, value).await })
    }

    /// Deletes a key and returns the deleted pair.
    ///
    /// # Errors
    /// Returns `NotFound` if the key does not exist. In ZooKeeper's plain layout, returns `NotEmpty` if the key has
    /// keys below it. See also the [common errors](crate::Kvdb#errors).
    pub fn delete(&self, key: &str) -> Result<KvPair> {
        let key = key.to_owned();
        self.call(|kv| async move { kv.delete(&key).await })
    }

    /// Deletes all keys below a prefix and returns how many were deleted.
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::delete_tree`]. A large directory is deleted in several writes, so an
    /// error can leave it partially deleted.
    pub fn delete_tree(&self, prefix: &str) -> Result<u64> {
        let prefix = prefix.to_owned();
        self.call(|kv| async move { kv.delete_tree(&prefix).await })
    }

    /// Lists all pairs below a prefix, sorted by key.
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// for pair in kv.list("config")? {
    ///     println!("{} = {:?}", pair.key, pair.text());
    /// }
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::list`].
    pub fn list(&self, prefix: &str) -> Result<Vec<KvPair>> {
        let prefix = prefix.to_owned();
        self.call(|kv| async move { kv.list(&prefix).await })
    }

    /// Lists the names of a prefix's immediate children, in sorted order.
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::keys`].
    pub fn keys(&self, prefix: &str) -> Result<Vec<String>> {
        let prefix = prefix.to_owned();
        self.call(|kv| async move { kv.keys(&prefix).await })
    }

    /// Takes a snapshot of the given directories. The snapshot's methods are async, so call them in [`Store::wait`].
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// let snapshot = kv.snapshot(&["config"])?;
    /// kv.put("config/a", "1")?;
    /// assert_eq!(kv.wait(|_| async move { use kvdb::prelude::*; snapshot.count("config").await })?, 0);
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`KvdbExt::snapshot`].
    pub fn snapshot(&self, prefixes: &[&str]) -> Result<Snapshot> {
        let prefixes: Vec<String> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        self.call(|kv| async move {
            let prefixes: Vec<&str> = prefixes.iter().map(String::as_str).collect();
            kv.snapshot(&prefixes).await
        })
    }

    /// Acquires a lock, waiting up to `wait` for it to become available.
    ///
    /// If you drop the returned [`Lock`], it is released in the background, at the latest when the last clone of this
    /// [`Store`] is dropped.
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// let lock = kv.lock("job", std::time::Duration::from_secs(5))?;
    /// lock.release()?;
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns `LockTimeout` if the lock does not become available within `wait`. The error includes the holder's ID,
    /// if known. See [`KvdbExt::lock`] for the other errors.
    pub fn lock(&self, name: &str, wait: Duration) -> Result<Lock> {
        let name = name.to_owned();
        let guard = self.call(|kv| async move { kv.lock(&name).wait(wait).await })?;
        Ok(Lock { guard: Arc::new(guard), store: self.clone() })
    }

    /// Watches for future changes to keys below a prefix. Returns an iterator that blocks until the next event.
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// let mut events = kv.watch_tree("config")?;
    /// kv.put("config/a", "1")?;
    /// assert!(matches!(events.next(), Some(Ok(kvdb::Event::Put(_)))));
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the watch cannot be started.
    pub fn watch_tree(&self, prefix: &str) -> Result<Watch> {
        let prefix = prefix.to_owned();
        let watch =
            self.call(|kv| async move { kv.watch_opts(Target::Tree(&prefix), WatchOptions::default()).await })?;
        Ok(Watch { watch: Arc::new(tokio::sync::Mutex::new(watch)), store: self.clone() })
    }

    /// Closes the handle, which revokes its leases, releases its locks and ends its watches.
    ///
    /// # Errors
    /// Returns `Closed` if the handle has already been closed, as do other calls on a closed handle. If a lease cannot
    /// be revoked, returns one of the [common errors](crate::Kvdb#errors), but the handle is still closed.
    pub fn close(&self) -> Result<()> {
        self.call(|kv| async move { kv.close().await })
    }
}

/// A lock acquired with [`Store::lock`]. Dropping it releases the lock.
///
/// ```
/// # use std::time::Duration;
/// # let kv = kvdb::blocking::connect("mem:")?;
/// let lock = kv.lock("job", Duration::from_secs(5))?;
/// let fence = lock.guard().fence();
/// kv.wait(|kv| async move { use kvdb::prelude::*; kv.put("job/result", "42").fenced_by(fence).await })?;
/// lock.release()?;
/// # Ok::<(), kvdb::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    guard: Arc<LockGuard>,
    store: Store,
}

impl Lock {
    /// Returns the underlying guard, which provides the fence and the fencing token.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the release fails. kvdb then releases the lock in the
    /// background once the store is reachable, unless the lock's lease expires first.
    #[doc(alias = "unlock")]
    pub fn release(&self) -> Result<()> {
        let guard = Arc::clone(&self.guard);
        self.store.call(|_| async move { guard.release().await })
    }
}

/// A blocking iterator over the changes below a prefix. If the watch fails, the error is the last item.
#[derive(Debug)]
pub struct Watch {
    watch: Arc<tokio::sync::Mutex<kvdb_core::Watch>>,
    store: Store,
}

impl Iterator for Watch {
    type Item = Result<Event>;

    fn next(&mut self) -> Option<Self::Item> {
        let watch = Arc::clone(&self.watch);
        self.store.call(|_| async move { watch.lock().await.next().await.transpose() }).transpose()
    }
}

#[cfg(all(test, feature = "memory"))]
mod tests {
    use super::*;

    #[test]
    fn it_works_on_a_plain_thread() {
        let kv = connect("mem:").unwrap();
        let mut watch = kv.watch_tree("a").unwrap();
        kv.put("a/b", "1").unwrap();
        assert!(matches!(watch.next(), Some(Ok(Event::Put(pair))) if pair.key == "a/b"));
        let lock = kv.lock("job", Duration::ZERO).unwrap();
        let refused = kv.lock("job", Duration::ZERO).unwrap_err();
        assert!(matches!(refused.kind(), ErrorKind::LockTimeout { .. }));
        lock.release().unwrap();
        let view = kv.snapshot(&[]).unwrap();
        assert_eq!(kv.delete_tree("").unwrap(), 1);
        assert_eq!(kv.wait(|_| async move { view.count("").await }).unwrap(), 1);
        kv.close().unwrap();
        assert_eq!(*kv.get("a").unwrap_err().kind(), ErrorKind::Closed);
    }

    #[tokio::test]
    async fn it_works_inside_async_code_and_on_its_blocking_threads() {
        let kv = connect("mem:").unwrap();
        kv.put("a", "1").unwrap();
        let other = kv.clone();
        tokio::task::spawn_blocking(move || other.put("b", "2").unwrap()).await.unwrap();
        assert_eq!(kv.keys("").unwrap(), ["a", "b"]);
        drop(kv);
    }
}
