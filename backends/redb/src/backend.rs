//! The [`Backend`] methods of the file store.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::thread::JoinHandle;
use std::time::Duration;

use kvdb_core::backend::{
    AdminReply, AdminRequest, AtOnce, Backend, BackendFactory, Batch, BoxStream, Capabilities, Error, ErrorKind, Feed,
    Fetched, Gate, Key, KeyRange, LeaseId, LeaseInfo, Limits, NativeReply, NativeTxn, Options, Outcome, Page, Pin,
    Read, Registration, Result, Revision, Scan, WatchSpec, async_trait, check_batch, check_txn, inventory,
};
use kvdb_mvcc::{Clock, SystemClock};
use parking_lot::Mutex;

use crate::backup;
use crate::config::RedbConfig;
use crate::error::Failure;
use crate::file::{self, Opened};
use crate::history::HistoryLimits;
use crate::journal::Storage;
use crate::request::WriterRequest;
use crate::store::FileStore;
use crate::writer;

pub(crate) const CAPABILITIES: Capabilities =
    kvdb_mvcc::CAPABILITIES.union(Capabilities::BACKUP).union(Capabilities::DURABLE);

pub(crate) const DEFAULT_PATH: &str = "./kvdb.redb";

/// The entry of this store in the registry.
pub static FACTORY: BackendFactory = BackendFactory {
    name: "redb",
    aliases: &["file", "boltv1", "bolt-kv"],
    api: "boltv1",
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    capabilities: CAPABILITIES,
    limits: || RedbConfig::default().limits(),
    connect: |endpoints, options| Box::pin(connect(endpoints, options)),
    version: |_, _| Box::pin(async { Ok(concat!("boltv1 ", env!("CARGO_PKG_VERSION")).to_owned()) }),
};

inventory::submit! { Registration(&FACTORY) }

async fn connect(endpoints: Vec<String>, options: Options) -> Result<Arc<dyn Backend>> {
    let mut config: RedbConfig = options.for_local_use().backend_config()?;
    // The engine rejects an invalid value.
    let timeout = options.get("timeout").and_then(|text| kvdb_core::options::duration::parse(text).ok());
    config.timeout = timeout.unwrap_or(config.timeout);
    let path = match endpoints.as_slice() {
        [] => DEFAULT_PATH,
        [path] if path.is_empty() => DEFAULT_PATH,
        [path] => path,
        _ => return Err(Error::new(ErrorKind::InvalidConfig, "a file store has one path")),
    };
    kvdb_core::internal::check_is_no_uri(&FACTORY, path)?;
    config.open(path).await
}

impl RedbConfig {
    /// Opens a backend for the file at `path` with these options, for [`Handle::open`](kvdb_core::Handle::open).
    ///
    /// # Errors
    /// Same as [`RedbBackend::open`], except that `shared` is allowed.
    pub async fn open(&self, path: impl AsRef<Path>) -> Result<Arc<dyn Backend>> {
        #[cfg(unix)]
        if self.is_shared()? {
            return Ok(Arc::new(crate::shared::SharedBackend::open(path.as_ref(), self.clone()).await?));
        }
        Ok(Arc::new(RedbBackend::open(path, self.clone()).await?))
    }
}

/// Fails if the options ask for sharing, which a [`RedbBackend`] cannot do.
fn check_exclusive(config: &RedbConfig) -> Result<()> {
    if config.is_shared()? {
        let message = "a `RedbBackend` does not share its file: use `RedbConfig::open`, or turn off `shared`";
        return Err(Error::new(ErrorKind::InvalidConfig, message));
    }
    Ok(())
}

/// An exclusive handle to a file store. To share the file between handles, set `shared` and call [`RedbConfig::open`].
///
/// A single writer thread combines all queued requests into one transaction (group commit). Each write takes exactly the
/// next revision, and is on disk before it is acknowledged or visible to readers and watches. Keys are kept in memory, and
/// values are read from the file. After a disk error, every call fails until the store is reopened.
///
/// When the handle is dropped, the thread finishes the waiting requests and closes the file; [`Backend::close`] waits
/// for that.
#[derive(Debug)]
pub struct RedbBackend {
    pub(crate) store: Arc<FileStore>,
    pub(crate) gate: Arc<Gate>,
    /// The writer thread, until it is asked to end.
    writer: Mutex<Option<JoinHandle<()>>>,
    /// See [`RedbConfig::copy`].
    is_copy: bool,
    history_limits: HistoryLimits,
    first_write: Once,
}

impl RedbBackend {
    /// Opens the store at `path`. Unless [`RedbConfig::create`] is off, a missing file is created, and on Unix made readable
    /// only by the current user. Its directory must exist.
    ///
    /// # Errors
    /// `InvalidConfig` if `shared` is on, which needs [`RedbConfig::open`]. The other errors name the file:
    ///
    /// * `StoreNotFound`: there is no store at `path`, and `create` is off.
    /// * `AlreadyOpen`: another handle or process has the file open.
    /// * `Corrupt`: the file is damaged or of another program. It is left as it is.
    /// * `Unavailable`: the file cannot be locked. See [`RedbConfig::require_lock`].
    /// * `InvalidConfig`, `PermissionDenied`, `StorageFull` and `Unavailable`: errors of the system.
    pub async fn open(path: impl AsRef<Path>, config: RedbConfig) -> Result<Self> {
        Self::open_with_clock(path, config, Arc::new(SystemClock::default())).await
    }

    /// Like [`RedbBackend::open`], but with a custom clock.
    ///
    /// # Errors
    /// Same as [`RedbBackend::open`].
    pub async fn open_with_clock(path: impl AsRef<Path>, config: RedbConfig, clock: Arc<dyn Clock>) -> Result<Self> {
        check_exclusive(&config)?;
        let path = path.as_ref().to_owned();
        let at = path.clone();
        let open = move |config: &RedbConfig| {
            if config.copy {
                backup::open_copy(&at, config.cache_bytes).map_err(|error| Failure::of_error(&error))
            } else {
                file::open(&at, config)
            }
        };
        Self::start(open, Some(path), config, clock).await
    }

    /// Opens the store on custom storage instead of a file, for example to inject faults in a test.
    ///
    /// # Errors
    /// Same as [`RedbBackend::open`].
    pub async fn open_with(storage: impl Storage, config: RedbConfig, clock: Arc<dyn Clock>) -> Result<Self> {
        check_exclusive(&config)?;
        Self::start(|config| file::open_with(storage, config.cache_bytes), None, config, clock).await
    }

    async fn start(
        open: impl FnOnce(&RedbConfig) -> Result<Opened, Failure> + Send + 'static,
        path: Option<PathBuf>,
        config: RedbConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Self> {
        let history_limits = config.history_limits();
        let is_copy = config.copy && path.is_some();
        let (store, thread) = writer::start(open, path, config, clock).await?;
        let writer = Mutex::new(Some(thread));
        Ok(Self { store, gate: Arc::default(), writer, is_copy, history_limits, first_write: Once::new() })
    }

    /// Fails if the handle is closed or is a read-only copy.
    fn check_write(&self) -> Result<()> {
        self.gate.check()?;
        if self.is_copy {
            return Err(Error::new(ErrorKind::ReadOnly, "it is a copy: open the store without `copy` to write"));
        }
        Ok(())
    }

    /// Queues this handle's history limits ahead of its first write. A peer's write must not call this.
    fn announce_write(&self) {
        if self.history_limits != HistoryLimits::default() {
            self.first_write.call_once(|| _ = self.store.queue.send(WriterRequest::DeferLimits(self.history_limits)));
        }
    }

    /// Asks the writer thread to end. A later open of the same file in this process waits for that.
    fn end_writer(&self) -> Option<JoinHandle<()>> {
        let thread = self.writer.lock().take()?;
        self.store.queue.send(WriterRequest::Close);
        Some(thread)
    }

    /// Ends the writer thread, and waits until it has closed the file.
    pub(crate) async fn join_writer(&self) -> Result<()> {
        if let Some(handle) = self.end_writer() {
            let joined = tokio::task::spawn_blocking(move || handle.join()).await;
            if !matches!(joined, Ok(Ok(()))) {
                return Err(Error::new(ErrorKind::Internal, "the writer thread broke off: report this"));
            }
        }
        Ok(())
    }

    /// Opens a shared file; see [`file::open_once`]. Sharing implies `require_lock`, so this fails if the file system has no
    /// locks, where every handle would become the owner.
    #[cfg(unix)]
    pub(crate) async fn open_if_free(
        path: &Path,
        config: RedbConfig,
        when_locked: impl FnOnce(&std::fs::File) -> Result<(), Failure> + Send + 'static,
    ) -> Result<Self> {
        let at = path.to_owned();
        let open = move |config: &RedbConfig| file::open_once(&at, config, when_locked);
        Self::start(open, Some(path.to_owned()), config, Arc::new(SystemClock::default())).await
    }
}

impl Drop for RedbBackend {
    fn drop(&mut self) {
        self.gate.close();
        // The thread is not joined, because a drop must not wait for the disk.
        drop(self.end_writer());
    }
}

#[async_trait]
impl Backend for RedbBackend {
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
        if batch.ops.is_empty() { self.gate.check() } else { self.check_write() }?;
        check_batch(batch, &self.store.limits)?;
        if !batch.ops.is_empty() {
            self.announce_write();
        }
        self.store.commit(batch).await
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        kvdb_mvcc::watch(&self.store, &self.gate, spec)
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.check_write()?;
        self.announce_write();
        self.store.change_lease(move |stage| stage.grant(ttl)).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.check_write()?;
        self.announce_write();
        let lease = lease.clone();
        self.store.change_lease(move |stage| stage.keep_alive(&lease)).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.check_write()?;
        self.announce_write();
        let lease = lease.clone();
        self.store.change_lease(move |stage| stage.revoke(&lease)).await
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        self.gate.check()?;
        kvdb_mvcc::lease_info(&*self.store, lease)
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        if txn.has_write() { self.check_write() } else { self.gate.check() }?;
        check_txn(txn, &self.store.limits)?;
        if txn.has_write() {
            self.announce_write();
        }
        self.store.txn(txn).await
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        self.check_write()?;
        self.store.ask(|reply| WriterRequest::Compact(before, reply)).await
    }

    fn pin(&self) -> Option<Pin> {
        kvdb_mvcc::pin(&*self.store)
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        Some(self)
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        self.gate.check()?;
        let AdminRequest::Backup { path } = request else { return Err(Error::unsupported(request.needs())) };
        let (store, path) = (Arc::clone(&self.store), path.clone());
        let written = tokio::task::spawn_blocking(move || backup::write(&store, &path)).await;
        written.map_err(backup::broke_off)??;
        Ok(AdminReply::Done)
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        self.store.facts.details()
    }

    /// Finishes the waiting requests and closes the file.
    async fn close(&self) -> Result<()> {
        self.gate.close();
        self.join_writer().await
    }
}

impl AtOnce for RedbBackend {
    fn get(&self, key: &Key, read: &Read) -> Option<Result<Fetched>> {
        Some(self.gate.check().and_then(|()| kvdb_mvcc::get(&*self.store, key, read)))
    }

    /// Always `None`: a write waits for the disk.
    fn commit(&self, _batch: &Batch) -> Option<Result<Outcome>> {
        None
    }
}
