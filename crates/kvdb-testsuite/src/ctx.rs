use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Backend, Capabilities, Handle, Key, KeyRange, Limits, LockLayout, Options, Result};

use crate::decorate::{LastCall, Noted, Without};
use crate::help::SOON;
use crate::{Fixture, Store, Test};

/// The context of a test: its fixture and its domain. Clones share them.
#[derive(Clone, Debug)]
pub struct Ctx {
    inner: Arc<Inner>,
}

struct Inner {
    store: Arc<dyn Store>,
    fixture: Box<dyn Fixture>,
    domain: String,
    lacks: Capabilities,
    last: LastCall,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {:?} in {}", self.store.name(), self.fixture, self.domain)
    }
}

impl Ctx {
    pub(crate) async fn new(store: Arc<dyn Store>, test: &Test, last: LastCall) -> Result<Self> {
        let fixture = if test.needs_its_own() { store.exclusive_fixture().await? } else { store.fixture().await? };
        let domain = format!("test-{:016x}", rand::random::<u64>());
        Ok(Self { inner: Arc::new(Inner { store, fixture, domain, lacks: test.lacks, last }) })
    }

    /// The store under test.
    #[must_use]
    pub fn store(&self) -> &dyn Store {
        &*self.inner.store
    }

    /// The capabilities of the store.
    #[must_use]
    pub fn capabilities(&self) -> Capabilities {
        self.inner.store.capabilities() - self.inner.lacks
    }

    /// Whether the store has this capability.
    #[must_use]
    pub fn has(&self, capability: Capabilities) -> bool {
        self.capabilities().contains(capability)
    }

    /// The limits of the store.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.inner.store.limits()
    }

    /// A TTL of about this length that the store grants.
    #[must_use]
    pub fn ttl(&self, wanted: Duration) -> Duration {
        self.limits().nearest_ttl(wanted)
    }

    /// A TTL that is short enough to wait for its end. A lease with it survives if a busy machine stalls for two seconds.
    #[must_use]
    pub fn short_ttl(&self) -> Duration {
        self.ttl(Duration::from_secs(4))
    }

    /// The test's domain. Nothing else uses it or a domain below it.
    #[must_use]
    pub fn domain(&self) -> &str {
        &self.inner.domain
    }

    /// The absolute key that a backend sees for a key of the test's domain.
    #[must_use]
    pub fn absolute(&self, key: &str) -> Key {
        Key::from(format!("{}/{key}", self.inner.domain))
    }

    /// The absolute keys of the waiters of a lock.
    #[must_use]
    pub fn lock_keys(&self, name: &str) -> KeyRange {
        let directory = match self.inner.store.lock_layout() {
            LockLayout::Etcd => format!("{name}/"),
            _ => format!("_kvdb/lock/{name}/"),
        };
        KeyRange::prefix(self.absolute(&directory).as_bytes())
    }

    /// Opens a handle on the test's domain. Each handle is a separate client with its own engine and backend.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn open(&self) -> Result<Handle> {
        self.open_with(Options::new()).await
    }

    /// Opens a handle on the test's domain with options.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn open_with(&self, options: Options) -> Result<Handle> {
        self.handle(self.backend().await?, &self.inner.domain, options)
    }

    /// Opens a handle on another domain of the same store.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn open_in(&self, domain: &str) -> Result<Handle> {
        self.handle(self.backend().await?, domain, Options::new())
    }

    /// Opens a handle on the test's domain over a decorated backend. `decorate` gets the store's own backend and
    /// returns the one that the handle uses.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn open_over<B: Backend>(
        &self,
        options: Options,
        decorate: impl FnOnce(Arc<dyn Backend>) -> B,
    ) -> Result<Handle> {
        let backend = self.backend().await?;
        self.handle(Arc::new(decorate(backend)), &self.inner.domain, options)
    }

    /// Opens a handle over any backend. Unless `options` sets a timeout, the handle gets one that is long enough for a
    /// busy machine.
    ///
    /// # Errors
    /// Fails if the domain or the options are invalid.
    pub fn handle(&self, backend: Arc<dyn Backend>, domain: &str, options: Options) -> Result<Handle> {
        let options = if options.get("timeout").is_none() { options.timeout(SOON) } else { options };
        let options = match self.inner.store.lock_layout() {
            LockLayout::Kvdb => options,
            layout => options.lock_layout(layout),
        };
        let kv = Handle::open(self.inner.store.name(), backend, domain, &options)?;
        self.inner.store.wrap(&kv)?;
        Ok(kv)
    }

    /// Opens another client of the store as a bare backend, without an engine.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn backend(&self) -> Result<Arc<dyn Backend>> {
        let backend = self.connect(&Options::new()).await?;
        if self.inner.lacks.is_empty() { Ok(backend) } else { Ok(Arc::new(Without::new(backend, self.inner.lacks))) }
    }

    /// Opens a bare backend, passing `options` in the form that the backend's factory receives.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        let backend = self.inner.fixture.connect(options).await?;
        Ok(Arc::new(Noted::new(backend, self.inner.last.clone())))
    }

    /// Opens three handles for a race, each a client of its own. With one client, its engine could serialize the calls
    /// and so hide a bug of the store.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn racers(&self) -> Result<[Handle; 3]> {
        self.racers_with(&self.open().await?).await
    }

    /// Like [`Ctx::racers`], with `kv` as the first one.
    pub(crate) async fn racers_with(&self, kv: &Handle) -> Result<[Handle; 3]> {
        Ok([kv.clone(), self.open().await?, self.open().await?])
    }

    /// Breaks every connection of the store's clients. They may connect again at once. See [`Fixture::cut`].
    ///
    /// # Errors
    /// Fails if the fixture cannot break the connections.
    pub async fn cut(&self) -> Result<bool> {
        self.inner.fixture.cut().await
    }

    /// Closes the store, so that the next `open` opens it again (DURABLE). Close or drop all handles first.
    ///
    /// # Errors
    /// Fails if the store cannot be restarted.
    pub async fn restart(&self) -> Result<()> {
        self.inner.fixture.restart().await
    }
}
