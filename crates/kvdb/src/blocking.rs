//! The API without async: every call blocks its thread until it has the result.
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
//! A store has a small runtime of its own. So it works on any thread, in `spawn_blocking`, and inside of async code. There it
//! blocks a worker thread, so use the async API instead.
//!
//! Every call has the same timeout as in the async API; a lock has the wait that you pass. Callbacks (of watches and
//! `on_fatal`) run on the two threads of the store. A call of [`Store`] inside of a callback blocks one of them, so do such
//! work on your own thread.

use std::fmt;
use std::future::Future;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use kvdb_core::{
    Error, ErrorKind, Event, Handle, IntoValue, KvPair, Kvdb as _, KvdbExt, LockGuard, Options, Result, Snapshot,
    Target, WatchOptions,
};
use tokio::runtime::{Builder, Runtime};

use crate::StoreConfig;

/// Two threads: one can continue while the other one waits in a callback.
const WORKERS: usize = 2;

/// An open store. A clone is cheap and is the same handle. The runtime ends with the last clone.
///
/// Dropping the last clone releases its locks, and waits up to 5 s for the store. Other leases stay until their TTL is over;
/// [`Store::close`] ends them, too.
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
#[derive(Clone)]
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
        let (kv, (released, waiting)) = (self.handle.clone(), mpsc::sync_channel(1));
        if let Some(runtime) = self.threads.0.as_ref().filter(|_| !kv.engine().is_closed()) {
            runtime.spawn(async move {
                kv.engine().release_locks().await;
                released.send(())
            });
            // No timer of the runtime: this may be one of its threads.
            let _ = waiting.recv_timeout(RELEASE_WAIT);
        }
    }
}

/// The threads of the runtime. They are dropped without waiting, so that a drop inside of async code does not panic.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Threads {
    fn start() -> Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(WORKERS).thread_name("kvdb-blocking").enable_all().build();
        runtime.map(|runtime| Self(Some(runtime))).map_err(no_threads)
    }

    fn wait<T: Send + 'static>(&self, future: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
        let (result, waiting) = mpsc::sync_channel(1);
        let runtime = self.0.as_ref().ok_or_else(gone)?;
        runtime.spawn(async move {
            // The caller waits below until this is sent.
            let _ = result.send(future.await);
        });
        waiting.recv().map_err(|_| gone())?
    }

    /// Runs a future that may block. It gets a new thread, because the workers renew leases, and because `block_on` panics
    /// if the caller's thread is in a runtime.
    fn wait_on_new_thread<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let runtime = self.0.as_ref().ok_or_else(gone)?.handle().clone();
        let future = Box::pin(future);
        let thread = std::thread::Builder::new().name("kvdb-wait".to_owned()).spawn(move || runtime.block_on(future));
        thread.map_err(no_threads)?.join().unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
            let message = format!("the future passed to `wait` panicked: {}", text.unwrap_or("no message"));
            Err(Error::new(ErrorKind::Internal, message))
        })
    }
}

fn gone() -> Error {
    Error::new(ErrorKind::Internal, "the call ended without a result; please report this")
}

fn no_threads(source: std::io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, "cannot start threads for the store").with_source(source)
}

/// Opens a store by name. See [`crate::new`] for the arguments.
///
/// ```
/// let kv = kvdb::blocking::new("mem", "app", &[], kvdb::Options::new())?;
/// # Ok::<(), kvdb::Error>(())
/// ```
///
/// # Errors
/// As [`crate::new`].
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
/// As [`crate::connect`].
pub fn connect(uri: &str) -> Result<Store> {
    let uri = uri.to_owned();
    start(async move { crate::connect(&uri).await })
}

/// Opens the store of an app's configuration. See [`StoreConfig`].
///
/// # Errors
/// As [`StoreConfig::open`].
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
    /// Runs any call of the async API and waits for its result.
    ///
    /// The future runs on its own thread, so it can block or call this `Store` without delaying the renewal of leases. kvdb
    /// cannot cancel work while it blocks, even if its lock has been lost, so fence its writes. Tasks that it spawns and the
    /// `decode` function of a watch run on the store's two threads, and must not block.
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// let number = kv.wait(|kv| async move { use kvdb::prelude::*; kv.count("config").await })?;
    /// assert_eq!(number, 0);
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns the future's error. If the future panics, returns `Internal` with the panic's message.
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

    /// Returns the async handle, for its wrappers, callbacks and settings.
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
    /// The errors of a read.
    pub fn get(&self, key: &str) -> Result<Option<KvPair>> {
        let key = key.to_owned();
        self.call(|kv| async move { kv.get(&key).await })
    }

    /// Writes a key.
    ///
    /// # Errors
    /// The errors of a write.
    pub fn put(&self, key: &str, value: impl IntoValue) -> Result<KvPair> {
        let (key, value) = (key.to_owned(), value.into_value());
        self.call(|kv| async move { kv.put(&key, value).await })
    }

    /// Deletes a key and returns the deleted pair.
    ///
    /// # Errors
    /// `NotFound` if the key does not exist; those of a write.
    pub fn delete(&self, key: &str) -> Result<KvPair> {
        let key = key.to_owned();
        self.call(|kv| async move { kv.delete(&key).await })
    }

    /// Deletes all keys below a prefix and returns their number.
    ///
    /// # Errors
    /// The errors of a write.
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
    /// The errors of a list.
    pub fn list(&self, prefix: &str) -> Result<Vec<KvPair>> {
        let prefix = prefix.to_owned();
        self.call(|kv| async move { kv.list(&prefix).await })
    }

    /// Lists the names of the first level below a prefix, sorted.
    ///
    /// # Errors
    /// The errors of a list.
    pub fn keys(&self, prefix: &str) -> Result<Vec<String>> {
        let prefix = prefix.to_owned();
        self.call(|kv| async move { kv.keys(&prefix).await })
    }

    /// Takes a snapshot of these directories. Read it with [`Store::wait`].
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
    /// The errors of a list.
    pub fn snapshot(&self, prefixes: &[&str]) -> Result<Snapshot> {
        let prefixes: Vec<String> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        self.call(|kv| async move {
            let prefixes: Vec<&str> = prefixes.iter().map(String::as_str).collect();
            kv.snapshot(&prefixes).await
        })
    }

    /// Takes a lock. Waits at most `wait`. If the result is dropped, the lock is released in the background, at the latest
    /// when the last [`Store`] is dropped.
    ///
    /// ```
    /// # let kv = kvdb::blocking::connect("mem:")?;
    /// let lock = kv.lock("job", std::time::Duration::from_secs(5))?;
    /// lock.release()?;
    /// # Ok::<(), kvdb::Error>(())
    /// ```
    ///
    /// # Errors
    /// `LockTimeout` with the id of the holder; those of a write.
    pub fn lock(&self, name: &str, wait: Duration) -> Result<Lock> {
        let name = name.to_owned();
        let guard = self.call(|kv| async move { kv.lock(&name).wait(wait).await })?;
        Ok(Lock { guard: Arc::new(guard), store: self.clone() })
    }

    /// Watches all keys below a prefix from now on. Returns an iterator that blocks until the next event.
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
    /// The errors of a watch.
    pub fn watch_tree(&self, prefix: &str) -> Result<Watch> {
        let prefix = prefix.to_owned();
        let watch =
            self.call(|kv| async move { kv.watch_opts(Target::Tree(&prefix), WatchOptions::default()).await })?;
        Ok(Watch { watch: Arc::new(tokio::sync::Mutex::new(watch)), store: self.clone() })
    }

    /// Closes the handle: releases its leases and locks and ends its watches. Later calls return `Closed`.
    ///
    /// # Errors
    /// The errors of ending the leases.
    pub fn close(&self) -> Result<()> {
        self.call(|kv| async move { kv.close().await })
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.fmt(f)
    }
}

/// A held lock.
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
    /// Returns the guard, with the fencing token and the fence.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// If the store cannot be reached. The lock is then released when it is back, or ends with its lease.
    #[doc(alias = "unlock")]
    pub fn release(&self) -> Result<()> {
        let guard = Arc::clone(&self.guard);
        self.store.call(|_| async move { guard.release().await })
    }
}

/// The changes below a prefix. The iterator ends with the error that ended the watch.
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
