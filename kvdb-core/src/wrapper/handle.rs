use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;

use super::registry::find;
use super::{Placement, Wrapper};
use crate::backend::observed;
use crate::engine::Engine;
use crate::outage::Outages;
use crate::registry::BackendFactory;
use crate::types::{Mutex, present_runtime};
use crate::{Backend, Error, FatalCallback, GetOptions, Kvdb, Options, Result};

/// An open store. `kvdb::connect` and `kvdb::new` return it.
///
/// A clone is cheap and is the same handle: if a wrapper is added to one clone, all clones have it. If the last clone is
/// dropped without [`Kvdb::close`], its locks are released in the background, and its leases end when their time to live is
/// over.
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
    /// The store with all wrappers. Read without a lock, changed under `changing`.
    stack: ArcSwap<Stack>,
    changing: Mutex<()>,
}

/// The wrappers in the order in which they were added, and the engine with all of them around it.
#[derive(Debug)]
pub(super) struct Stack {
    pub(super) kvdb: Arc<dyn Kvdb>,
    wrappers: Vec<Arc<dyn Wrapper>>,
}

impl Stack {
    fn fold(base: &Arc<Engine>, wrappers: Vec<Arc<dyn Wrapper>>) -> Self {
        let mut order = wrappers.clone();
        order.sort_by_key(|wrapper| wrapper.placement());
        let kvdb = order.into_iter().fold(Arc::clone(base) as Arc<dyn Kvdb>, |inner, wrapper| wrapper.wrap(inner));
        Self { kvdb, wrappers }
    }

    /// Returns the names of the wrappers. The first one is the nearest to the store.
    pub(super) fn names(&self) -> Vec<&'static str> {
        let mut wrappers: Vec<_> = self.wrappers.iter().collect();
        wrappers.sort_by_key(|wrapper| wrapper.placement());
        wrappers.into_iter().map(|wrapper| wrapper.name()).collect()
    }
}

/// Shows the store, the domain and the wrappers, so that a log distinguishes two handles.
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
    /// Opens a store with the given backend. Apps use `kvdb::connect` or `kvdb::new`.
    ///
    /// # Errors
    /// The errors of the backend for its options and endpoints, and those of [`Handle::open`].
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing stays open.
    pub async fn connect(
        factory: &BackendFactory,
        endpoints: Vec<String>,
        domain: &str,
        options: &Options,
    ) -> Result<Self> {
        // Without a runtime, a client of a network store would panic.
        present_runtime()?;
        Engine::check_options(factory.name, domain, options)?;
        let outages = options.detect_outages(factory.name);
        let connecting = (factory.connect)(endpoints, options.clone().observed(Arc::clone(&outages)));
        // Reading a large file takes a while, which is no outage for the log.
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

    /// Returns the version of the store behind one endpoint. Apps use `kvdb::version`.
    ///
    /// # Errors
    /// `InvalidConfig` outside of a tokio runtime; those of the backend.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing is left.
    pub async fn version_of(factory: &BackendFactory, endpoint: &str, options: Options) -> Result<String> {
        // Without a runtime, a client of a network store would panic.
        present_runtime()?;
        let version = (factory.version)(endpoint.to_owned(), options.clone()).await;
        version.map_err(|error| error.with_password_hint(options.password_file()))
    }

    /// Makes a handle of a connected backend. `name` is the name of the backend, for messages.
    ///
    /// # Errors
    /// `InvalidConfig` for wrong options, or outside of a tokio runtime; `InvalidArgument` for a domain that cannot be
    /// part of a key.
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
        let backend = observed(backend, Arc::clone(&outages));
        let base = Arc::new(Engine::open(name, backend, domain, options)?);
        let _ = outages.monitor.set(Arc::clone(base.monitor()));
        let store = Arc::downgrade(&base);
        let runtime = present_runtime()?;
        outages.set_probe(move || drop(runtime.spawn(until_reachable(Weak::clone(&store)))));
        let stack = ArcSwap::from_pointee(Stack::fold(&base, Vec::new()));
        Ok(Self { inner: Arc::new(Inner { outages, base, stack, changing: Mutex::new(()) }) })
    }

    pub(crate) fn is_in_outage(&self) -> bool {
        self.inner.outages.is_ongoing()
    }

    /// Returns the handle that is behind a `dyn Kvdb`, for the recipes. `None` for anything else, such as a snapshot.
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

    /// Adds a wrapper by name, with its options. It applies to the next call of every clone of this handle. Held locks
    /// and open watches stay.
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
    /// `UnknownWrapper` with the known names; `InvalidArgument` if the handle has it already; errors of its options.
    pub fn add_wrapper(&self, name: &str, options: &Options) -> Result<()> {
        let factory = find(name)?;
        let wrapper = (factory.make)(options, &self.base())?;
        self.wrap(wrapper)
    }

    /// Adds any wrapper, such as one of your own.
    ///
    /// # Errors
    /// `InvalidArgument` if the handle has a wrapper with this name already.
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

    /// Removes a wrapper. The next call of every clone runs without it, and calls that it delays continue. It is Ok if
    /// the handle does not have it.
    ///
    /// # Errors
    /// `UnknownWrapper` if there is no wrapper with this name.
    pub fn remove_wrapper(&self, name: &str) -> Result<()> {
        let _changing = self.inner.changing.lock();
        let mut wrappers = self.top().wrappers.clone();
        let place = match wrappers.iter().position(|present| present.name() == name) {
            Some(place) => Some(place),
            None => {
                let name = find(name)?.name;
                wrappers.iter().position(|present| present.name() == name)
            }
        };
        if let Some(place) = place {
            let removed = wrappers.remove(place);
            self.inner.stack.store(Arc::new(Stack::fold(&self.inner.base, wrappers)));
            removed.removed();
        }
        Ok(())
    }

    /// Returns the store without wrappers.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.add_wrapper("log", &Options::new())?;
    /// kv.base().put("a", "1").await?; // is not logged
    /// assert!(kv.base().wrappers().is_empty());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn base(&self) -> Arc<dyn Kvdb> {
        Arc::clone(&self.inner.base) as Arc<dyn Kvdb>
    }

    /// Sets the callback for failures that no call can report, see [`Options::on_fatal`].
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
    /// All settings of locks that can change while the handle is open:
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

    /// Returns how long a lock outlives a crash of its holder by default.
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

    /// Returns the engine below all wrappers, for authors of recipes.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.inner.base
    }

    /// Returns a handle of the same engine without the outermost wrapper; `None` if there is no wrapper.
    pub(crate) fn below_outermost(&self) -> Option<Self> {
        let mut wrappers = self.top().wrappers.clone();
        wrappers.sort_by_key(|wrapper| wrapper.placement());
        wrappers.pop()?;
        let base = Arc::clone(&self.inner.base);
        let stack = ArcSwap::from_pointee(Stack::fold(&base, wrappers));
        let outages = Arc::clone(&self.inner.outages);
        Some(Self { inner: Arc::new(Inner { outages, base, stack, changing: Mutex::new(()) }) })
    }

    /// Returns the engine if there are no wrappers.
    pub(super) fn bare(&self) -> Option<&Engine> {
        self.inner.stack.load().wrappers.is_empty().then_some(&*self.inner.base)
    }

    pub(super) fn top(&self) -> Arc<Stack> {
        self.inner.stack.load_full()
    }

    /// Returns the store with its present wrappers, unless one of them changes what is stored. Such a wrapper would miss the values
    /// inside a [`TxnOp::Nested`](crate::TxnOp::Nested), which the reference does not document.
    pub(crate) fn for_nested_txns(&self) -> Option<Arc<dyn Kvdb>> {
        let stack = self.inner.stack.load();
        let transforms = stack.wrappers.iter().any(|wrapper| wrapper.placement() == Placement::Transform);
        (!transforms).then(|| Arc::clone(&stack.kvdb))
    }
}

/// Probes the store until it replies. The probe reports the end of the outage, as any other call does.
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
