use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::registry::find;
use super::{Placement, Wrapper};
use crate::backend::{observed, paced};
use crate::engine::Engine;
use crate::outage::Outages;
use crate::registry::BackendFactory;
use crate::types::present_runtime;
use crate::{Backend, Error, FatalCallback, GetOptions, Kvdb, Options, Result};

/// A handle to an open store, returned by `kvdb::connect` and `kvdb::new`.
///
/// Most operations are methods of [`KvdbExt`](crate::KvdbExt). Clones are cheap and share the same state, so a wrapper
/// that you add to one clone applies to all of them.
///
/// If you drop the last clone without calling [`Kvdb::close`], the handle's locks are released in the background, and
/// its leases remain until their time to live (TTL) expires.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// use kvdb::prelude::*;
///
/// let kv: Handle = kvdb::connect("mem:").await?;
/// let for_a_task = kv.clone();
/// tokio::spawn(async move { for_a_task.put("a", "1").await }).await.unwrap()?;
/// kv.close().await
/// # }
/// ```
#[derive(Clone)]
pub struct Handle {
    inner: Arc<Inner>,
}

struct Inner {
    outages: Arc<Outages>,
    base: Arc<Engine>,
    /// The store with all its wrappers. Readers take no lock, and writers must hold `changing`.
    stack: ArcSwap<Stack>,
    changing: Mutex<()>,
}

/// The engine wrapped in all of the handle's wrappers, and the list of those wrappers, starting with the one closest to the store.
#[derive(Debug)]
pub(super) struct Stack {
    pub(super) kvdb: Arc<dyn Kvdb>,
    pub(super) wrappers: Vec<Arc<dyn Wrapper>>,
}

impl Stack {
    fn fold(base: &Arc<Engine>, mut wrappers: Vec<Arc<dyn Wrapper>>) -> Self {
        // The sort is stable, so wrappers with the same placement stay in the order in which they were added.
        wrappers.sort_by_key(|wrapper| wrapper.placement());
        let kvdb =
            wrappers.iter().cloned().fold(Arc::clone(base) as Arc<dyn Kvdb>, |inner, wrapper| wrapper.wrap(inner));
        Self { kvdb, wrappers }
    }

    /// Returns the wrappers' names, starting with the one closest to the store.
    pub(super) fn names(&self) -> Vec<&'static str> {
        self.wrappers.iter().map(|wrapper| wrapper.name()).collect()
    }
}

/// Shows the backend, domain and wrappers, so that you can tell handles apart in logs.
impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let info = self.inner.base.info();
        f.debug_struct("Handle")
            .field("backend", &info.backend)
            .field("domain", &info.domain)
            .field("wrappers", &self.top().names())
            .finish_non_exhaustive()
    }
}

impl Handle {
    /// Opens a store with the given backend. Applications normally use `kvdb::connect` or `kvdb::new` instead.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Handle::open`], or if the backend rejects its options or endpoints. Returns
    /// `AlreadyOpen` if the store is a file that is already open and cannot be shared. See also the
    /// [common errors](crate::Kvdb#errors).
    ///
    /// # Cancel safety
    /// This function is cancel safe. If you drop the future, no connection or file is left open.
    pub async fn connect(
        factory: &BackendFactory,
        endpoints: Vec<String>,
        domain: &str,
        options: &Options,
    ) -> Result<Self> {
        // A network store's client would panic without a runtime.
        present_runtime()?;
        Engine::check_options(factory.name, domain, options)?;
        let outages = options.detect_outages(factory.name);
        let mut for_backend = options.clone();
        for_backend.outages = Some(Arc::clone(&outages));
        let connecting = (factory.connect)(endpoints, for_backend);
        // Opening a large file can take a while, which must not be logged as an outage. Observe the connect only if there
        // is a callback.
        let backend = match options.outage_callback() {
            Some(_) => outages.connecting(connecting).await,
            None => connecting.await,
        };
        let backend = backend.map_err(|error| error.with_password_hint(options.password_file()))?;
        let kv = Self::observed(factory.name, backend, outages, domain, options)?;
        if let Some(wait) = options.common()?.connect_wait {
            crate::engine::ready(&kv, wait).await?;
        }
        Ok(kv)
    }

    /// Returns the version of the store at `endpoint`. Applications normally use `kvdb::version` instead.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if there is no tokio runtime, or if the backend rejects the endpoint or an option.
    /// Returns one of the [common errors](crate::Kvdb#errors) if the request to the server fails.
    ///
    /// # Cancel safety
    /// This function is cancel safe. If you drop the future, no connection is left open.
    pub async fn version_of(factory: &BackendFactory, endpoint: &str, options: Options) -> Result<String> {
        // A network store's client would panic without a runtime.
        present_runtime()?;
        let version = (factory.version)(endpoint.to_owned(), options.clone()).await;
        version.map_err(|error| error.with_password_hint(options.password_file()))
    }

    /// Creates a handle from a backend that is already connected. `name` identifies the backend in messages.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if a common option is invalid or there is no tokio runtime, `InvalidArgument` if
    /// `domain` is not a valid key prefix, or `Unsupported` if the store does not support the requested lock layout.
    pub fn open(name: &'static str, backend: Arc<dyn Backend>, domain: &str, options: &Options) -> Result<Self> {
        Self::observed(name, backend, options.detect_outages(name), domain, options)
    }

    fn observed(
        name: &'static str,
        backend: Arc<dyn Backend>,
        outages: Arc<Outages>,
        domain: &str,
        options: &Options,
    ) -> Result<Self> {
        let backend = paced(observed(backend, Arc::clone(&outages)));
        let base = Arc::new(Engine::open(name, backend, Arc::clone(&outages), domain, options)?);
        let _ = outages.monitor.set(Arc::clone(base.monitor()));
        let store = Arc::downgrade(&base);
        let runtime = present_runtime()?;
        outages.set_probe(move || drop(runtime.spawn(until_reachable(Weak::clone(&store)))));
        Ok(Self::new(outages, base, Vec::new()))
    }

    fn new(outages: Arc<Outages>, base: Arc<Engine>, wrappers: Vec<Arc<dyn Wrapper>>) -> Self {
        let stack = ArcSwap::from_pointee(Stack::fold(&base, wrappers));
        Self { inner: Arc::new(Inner { outages, base, stack, changing: Mutex::new(()) }) }
    }

    #[doc(hidden)]
    pub fn is_in_outage(&self) -> bool {
        self.inner.outages.is_ongoing()
    }

    /// Downcasts a `dyn Kvdb` to a handle, which recipes require. Returns `None` for other types, such as a snapshot.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::sync::Arc;
    /// let kv: Arc<dyn Kvdb> = Arc::new(kvdb::connect("mem:").await?);
    /// let handle = Handle::of(&*kv).expect("it was made of a handle");
    /// kvdb::recipes::Queue::new(handle, "mail").put("hello").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn of(kv: &dyn Kvdb) -> Option<&Self> {
        (kv as &dyn std::any::Any).downcast_ref()
    }

    /// Adds a registered wrapper by name, and configures it with `options`.
    ///
    /// The wrapper applies to subsequent calls on every clone of this handle. Held locks and open watches are kept.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.add_wrapper("log", &Options::new())?;
    /// kv.put("a", "1").await?; // writes a line to the log
    /// kv.remove_wrapper("log")?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `UnknownWrapper`, which lists the known names, if no wrapper is registered as `name`. Returns
    /// `InvalidArgument` if the handle already has this wrapper. If the wrapper rejects `options`, this method returns
    /// the wrapper's error, which is usually `InvalidConfig`.
    pub fn add_wrapper(&self, name: &str, options: &Options) -> Result<()> {
        let factory = find(name)?;
        let wrapper = (factory.make)(options, &self.base())?;
        self.wrap(wrapper)
    }

    /// Adds a wrapper that you have constructed yourself. The wrapper does not have to be registered.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the handle already has a wrapper with the same name.
    pub fn wrap(&self, wrapper: Arc<dyn Wrapper>) -> Result<()> {
        let _changing = self.inner.changing.lock();
        let mut wrappers = self.top().wrappers.clone();
        if wrappers.iter().any(|present| present.name() == wrapper.name()) {
            return Err(Error::invalid(format!("the wrapper `{}` is active already; remove it first", wrapper.name())));
        }
        wrappers.push(wrapper);
        self.inner.stack.store(Arc::new(Stack::fold(&self.inner.base, wrappers)));
        Ok(())
    }

    /// Removes a wrapper from this handle and all its clones.
    ///
    /// Subsequent calls run without the wrapper, and any calls that it is delaying resume. If the wrapper is registered
    /// but the handle is not using it, this method does nothing.
    ///
    /// # Errors
    /// Returns `UnknownWrapper` if `name` is neither one of the handle's wrappers nor a registered wrapper.
    pub fn remove_wrapper(&self, name: &str) -> Result<()> {
        let _changing = self.inner.changing.lock();
        let mut wrappers = self.top().wrappers.clone();
        let is_active = wrappers.iter().any(|present| present.name() == name);
        let name = if is_active { name } else { find(name)?.name };
        if let Some(place) = wrappers.iter().position(|present| present.name() == name) {
            let removed = wrappers.remove(place);
            self.inner.stack.store(Arc::new(Stack::fold(&self.inner.base, wrappers)));
            removed.removed();
        }
        Ok(())
    }

    /// Returns the underlying store, which lets you make calls that bypass all wrappers.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.add_wrapper("log", &Options::new())?;
    /// kv.base().put("a", "1").await?; // is not logged
    /// assert!(kv.base().info().wrappers.is_empty());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn base(&self) -> Arc<dyn Kvdb> {
        Arc::clone(&self.inner.base) as Arc<dyn Kvdb>
    }

    /// Sets the callback for failures that no method can return, such as a lost lock. See [`Options::on_fatal`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// let (sender, mut failures) = tokio::sync::mpsc::unbounded_channel();
    /// kv.set_fatal_callback(std::sync::Arc::new(move |error| drop(sender.send(error.to_string()))));
    /// let lock = kv.lock("job").hold(Duration::from_millis(1)).await?;
    /// assert!(failures.recv().await.unwrap().contains("lock held too long"));
    /// # lock.release().await }
    /// ```
    pub fn set_fatal_callback(&self, callback: FatalCallback) {
        self.inner.base.lock_settings().on_fatal = Some(callback);
    }

    /// Returns how long a lock may be held before the fatal callback is called. `None` means no limit.
    #[must_use]
    pub fn lock_hold_duration(&self) -> Option<Duration> {
        self.inner.base.lock_settings().hold
    }

    /// Sets how long a lock may be held before the fatal callback is called. `None` or zero means no limit. Locks that
    /// are already held keep their limit.
    ///
    /// This example shows both lock settings that you can change on an open handle:
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// kv.set_lock_hold_duration(Duration::from_secs(60));
    /// kv.set_lock_try_duration(Duration::from_secs(5));
    /// assert_eq!(kv.lock_hold_duration(), Some(Duration::from_secs(60)));
    /// assert_eq!(kv.lock_try_duration(), Duration::from_secs(5));
    /// assert_eq!(kv.lock_ttl(), Duration::from_secs(16)); // the option `lock_ttl`
    /// # Ok(()) }
    /// ```
    pub fn set_lock_hold_duration(&self, hold: impl Into<Option<Duration>>) {
        self.inner.base.lock_settings().hold = hold.into().filter(|hold| !hold.is_zero());
    }

    /// Returns the default lock TTL, which determines how long a lock stays held after its holder crashes.
    #[must_use]
    pub fn lock_ttl(&self) -> Duration {
        self.inner.base.lock_ttl()
    }

    /// Returns how long to wait for a lock by default.
    #[must_use]
    pub fn lock_try_duration(&self) -> Duration {
        self.inner.base.lock_settings().wait
    }

    /// Sets how long to wait for a lock by default.
    pub fn set_lock_try_duration(&self, wait: Duration) {
        self.inner.base.lock_settings().wait = wait;
    }

    /// Returns the underlying engine, which bypasses all wrappers. Use it to write your own recipes.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.inner.base
    }

    /// Returns the wall-clock time that recipes use.
    ///
    /// This is the system's time, or the simulated time if the handle comes from the simulator. Use it instead of
    /// `SystemTime::now()` in your own time logic, so that tests can control that logic too.
    #[must_use]
    pub fn now(&self) -> std::time::SystemTime {
        self.engine().now()
    }

    /// Returns a handle to the same engine without the outermost wrapper, or `None` if there is no wrapper.
    pub(crate) fn below_outermost(&self) -> Option<Self> {
        let mut wrappers = self.top().wrappers.clone();
        wrappers.pop()?;
        Some(Self::new(Arc::clone(&self.inner.outages), Arc::clone(&self.inner.base), wrappers))
    }

    /// Returns the engine if there are no wrappers.
    pub(super) fn bare(&self) -> Option<&Engine> {
        self.inner.stack.load().wrappers.is_empty().then_some(&*self.inner.base)
    }

    pub(super) fn top(&self) -> Arc<Stack> {
        self.inner.stack.load_full()
    }

    /// Returns the store with its current wrappers, or `None` if one of them transforms stored data. Such a wrapper may
    /// overlook the values inside a [`TxnOp::Nested`](crate::TxnOp::Nested), and jobs would then run with encoded values.
    #[doc(hidden)]
    pub fn for_nested_txns(&self) -> Option<Arc<dyn Kvdb>> {
        let stack = self.inner.stack.load();
        let transforms = stack.wrappers.iter().any(|wrapper| wrapper.placement() == Placement::Transform);
        (!transforms).then(|| Arc::clone(&stack.kvdb))
    }
}

/// Probes the store until it replies. Like any other call, a successful probe ends the outage.
async fn until_reachable(store: Weak<Engine>) {
    const INTERVAL: Duration = Duration::from_secs(1);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(store) = store.upgrade() else { return };
        let options = GetOptions { timeout: Some(INTERVAL), ..GetOptions::default() };
        if !store.get_opts("ready", options).await.is_err_and(|error| error.is_transient()) {
            return;
        }
    }
}
