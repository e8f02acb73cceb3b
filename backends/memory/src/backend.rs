//! The [`Backend`] methods of the memory store.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::details;
use kvdb_core::backend::{
    AtOnce, Backend, BackendFactory, Batch, BoxStream, Capabilities, Error, ErrorKind, Feed, Fetched, Gate, Key,
    KeyRange, LeaseId, LeaseInfo, Limits, NativeReply, NativeTxn, Options, Outcome, Page, Pin, Read, Registration,
    Result, Revision, Scan, WatchSpec, async_trait, check_batch, check_txn, inventory,
};
use kvdb_mvcc::{CAPABILITIES, Clock, SystemClock};

use crate::config::MemoryConfig;
use crate::store::MemoryStore;

/// The memory store's entry in the backend registry.
pub static FACTORY: BackendFactory = BackendFactory {
    name: "mem",
    aliases: &["memory", "memv1", "kv-mem"],
    api: "memv1",
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    capabilities: CAPABILITIES,
    limits: || kvdb_mvcc::limits(MemoryConfig::default().max_value_bytes),
    connect: |endpoints, options| Box::pin(async move { connect(&endpoints, &options) }),
    version: |_, _| Box::pin(async { Ok(concat!("memv1 ", env!("CARGO_PKG_VERSION")).to_owned()) }),
};

inventory::submit! { Registration(&FACTORY) }

fn connect(endpoints: &[String], options: &Options) -> Result<Arc<dyn Backend>> {
    let config: MemoryConfig = options.for_local_use().backend_config()?;
    match endpoints {
        [] => Ok(Arc::new(MemoryBackend::new(&config))),
        [name] if name.is_empty() => Ok(Arc::new(MemoryBackend::new(&config))),
        [name] => {
            kvdb_core::internal::check_is_no_uri(&FACTORY, name)?;
            Ok(Arc::new(MemoryBackend::named(name, &config)))
        }
        _ => Err(Error::new(ErrorKind::InvalidConfig, "a memory store has one name or none")),
    }
}

/// A handle to a memory store.
///
/// Handles that are opened with the same name in one process share a store. The data is lost when the last handle is
/// dropped, unless the `keep` option is set. Every write is applied atomically under a single lock, and increases the
/// revision by exactly one.
#[derive(Debug)]
pub struct MemoryBackend {
    store: Arc<MemoryStore>,
    gate: Arc<Gate>,
}

impl MemoryBackend {
    /// Opens a private store.
    #[must_use]
    pub fn new(config: &MemoryConfig) -> Self {
        Self::with_clock(config, Arc::new(SystemClock::default()))
    }

    /// Opens a private store that uses `clock`.
    #[must_use]
    pub fn with_clock(config: &MemoryConfig, clock: Arc<dyn Clock>) -> Self {
        Self { store: MemoryStore::new(config, clock), gate: Arc::default() }
    }

    /// Opens the store with this name, which is shared within the process. If it doesn't exist, it is created from `config`.
    #[must_use]
    pub fn named(name: &str, config: &MemoryConfig) -> Self {
        Self { store: MemoryStore::named(name, config), gate: Arc::default() }
    }
}

impl Drop for MemoryBackend {
    fn drop(&mut self) {
        self.gate.close();
    }
}

#[async_trait]
impl Backend for MemoryBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn limits(&self) -> Limits {
        self.store.limits.clone()
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.gate.check()?;
        kvdb_mvcc::get(&*self.store, key, read)
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        kvdb_mvcc::list(Arc::clone(&self.store), Arc::clone(&self.gate), range, scan)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.gate.check()?;
        check_batch(batch, &self.store.limits)?;
        self.store.commit(batch)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        kvdb_mvcc::watch(&self.store, &self.gate, spec)
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.gate.check()?;
        let granted = self.store.write(|stage| stage.grant(ttl))?;
        self.store.watch_deadlines()?;
        Ok(granted)
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.gate.check()?;
        self.store.write(|stage| stage.keep_alive(lease))
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.gate.check()?;
        self.store.write(|stage| stage.revoke(lease))
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        self.gate.check()?;
        kvdb_mvcc::lease_info(&*self.store, lease)
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        self.gate.check()?;
        check_txn(txn, &self.store.limits)?;
        self.store.write(|stage| stage.txn(txn))
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        self.gate.check()?;
        self.store.compact(before)
    }

    fn pin(&self) -> Option<Pin> {
        kvdb_mvcc::pin(&*self.store)
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        Some(self)
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![(details::STORE, format!("{:016x}", self.store.id))]
    }

    /// Closes this handle and ends its watches. Other handles of a shared store stay open.
    async fn close(&self) -> Result<()> {
        self.gate.close();
        Ok(())
    }
}

impl AtOnce for MemoryBackend {
    fn get(&self, key: &Key, read: &Read) -> Option<Result<Fetched>> {
        Some(self.gate.check().and_then(|()| kvdb_mvcc::get(&*self.store, key, read)))
    }

    fn commit(&self, batch: &Batch) -> Option<Result<Outcome>> {
        let checked = self.gate.check().and_then(|()| check_batch(batch, &self.store.limits));
        Some(checked.and_then(|()| self.store.commit(batch)))
    }
}
