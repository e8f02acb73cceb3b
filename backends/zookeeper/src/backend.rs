use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_core::stream::BoxStream;
use futures_util::future::join3;
use kvdb_core::backend::{Domains, Extras, Facts, LeaseLag, PortworxLocks, details};
use kvdb_core::registry::{BackendFactory, Registration};
use kvdb_core::{
    AdminReply, AdminRequest, Backend, Batch, Capabilities, Error, ErrorKind, Feed, Fetched, Key, KeyRange, LeaseId,
    Limits, Options, Outcome, Page, Read, Result, Retry, Scan, WatchSpec,
};
use kvdb_net::Gets;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::config::{REQUEST_BYTES, ZooKeeperConfig};
use crate::connection::{Settings, status};
use crate::keys::multi_read::reads_per_reply;
use crate::lock_queues::WaiterQueues;
use crate::state::Ensemble;
use crate::znode::layout::Layout;
use crate::{admin, lease, portworx, watch};

const CAPABILITIES: Capabilities = Capabilities::LEASES
    .union(Capabilities::ATOMIC_LIST)
    .union(Capabilities::LINEARIZABLE_READS)
    .union(Capabilities::SHARED)
    .union(Capabilities::DURABLE)
    .union(Capabilities::KEY_VERSION)
    .union(Capabilities::MEMBERS);

/// How long `version` waits for the server's reply if the option `timeout` is not set.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// This store's entry in the registry.
pub static FACTORY: BackendFactory = BackendFactory {
    name: "zookeeper",
    aliases: &["zk", "zookeeperv1", "zookeeper-kv"],
    api: "zookeeperv1",
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    capabilities: CAPABILITIES,
    limits: || ZooKeeperConfig::limits(None, REQUEST_BYTES),
    connect: |endpoints, options| Box::pin(connect(endpoints, options)),
    version: |endpoint, options| Box::pin(version(endpoint, options)),
};

kvdb_core::inventory::submit! { Registration(&FACTORY) }

async fn connect(endpoints: Vec<String>, options: Options) -> Result<Arc<dyn Backend>> {
    let mut config = ZooKeeperConfig::read(&options)?;
    if options.get("compat") == Some("portworx") && options.get("layout").is_none() {
        config.layout = Layout::Plain;
    }
    if options.get("lock_layout") == Some("portworx") {
        portworx::check(config.layout)?;
    }
    let settings = Settings::new(&endpoints, &config)?;
    let backend = ZooKeeperBackend::start(settings).await?;
    backend.ensemble.gate.observe(&options);
    Ok(Arc::new(backend))
}

impl ZooKeeperConfig {
    /// Opens a backend with these options, for [`Handle::open`](kvdb_core::Handle::open).
    ///
    /// # Errors
    /// Same as [`ZooKeeperBackend::open`].
    pub async fn open(&self, endpoints: &[String]) -> Result<Arc<dyn Backend>> {
        Ok(Arc::new(ZooKeeperBackend::open(endpoints, self).await?))
    }
}

async fn version(endpoint: String, options: Options) -> Result<String> {
    let config = ZooKeeperConfig::read(&options)?;
    let endpoints: Vec<String> = Some(endpoint).filter(|endpoint| !endpoint.is_empty()).into_iter().collect();
    let settings = Settings::new(&endpoints, &config)?;
    let asking = status::version(&settings, kvdb_net::timeout(&options, DEFAULT_TIMEOUT)?);
    settings.dialer.lookups.within_timeout(&options, asking).await
}

/// A handle to the keys in a ZooKeeper ensemble.
///
/// Calls and watches share one session, which is replaced when it ends. Each lease TTL has its own session. Nodes that this
/// library did not create are not keys, unless the layout is plain.
#[derive(Debug)]
pub struct ZooKeeperBackend {
    ensemble: Arc<Ensemble>,
    gets: Gets<Ensemble>,
    queues: WaiterQueues,
    reaper: AbortHandle,
}

impl ZooKeeperBackend {
    /// Opens a session with one of `endpoints` (`127.0.0.1:2181` if empty) and queries the session timeout bounds. If no
    /// server is reachable, this still succeeds and the first call fails instead.
    ///
    /// # Errors
    /// `InvalidConfig` for invalid options and endpoints, before anything is connected, and for a server older than
    /// ZooKeeper 3.6; `Unauthenticated` if the server or this client does not accept the other's certificate.
    pub async fn open(endpoints: &[String], config: &ZooKeeperConfig) -> Result<Self> {
        Self::start(Settings::new(endpoints, &config.read_password_file()?)?).await
    }

    async fn start(settings: Settings) -> Result<Self> {
        let ensemble = Arc::new(Ensemble::new(settings));
        let settings = &ensemble.sessions.settings;
        let asking = join3(ensemble.refresh_bounds(), status::status(settings), ensemble.sessions.client());
        let status = tokio::select! {
            biased;
            (bounds, status, session) = asking => {
                // If no server replied, the default bounds apply until a lease grant queries them again.
                if let Some(refusal) = [bounds.err(), session.err()].into_iter().flatten().find(|error| error.retry() == Retry::Never) {
                    return Err(refusal);
                }
                // If `srvr` is disabled, an old server is detected later from its events and errors.
                status.unwrap_or_default()
            }
            // The first call waits for the DNS instead.
            _ = settings.dialer.lookups.until_unanswered(1, settings.dial_timeout) => status::Status::default(),
        };
        match status.release() {
            Some(release) if release < (3, 6) => return Err(too_old(&status.version)),
            Some(release) if release < (3, 9) => ensemble.sessions.note_undated_events(),
            _ => {}
        }
        ensemble.sessions.set_standalone(status.is_standalone());
        // Ensures that the handle's first revisions are not lower than those of earlier writes.
        ensemble.sessions.note(status.zxid.cast_signed());
        let reaper = tokio::spawn(lease::reap(Arc::downgrade(&ensemble))).abort_handle();
        let gets = Gets::start(&ensemble, reads_per_reply(settings.request_bytes));
        Ok(Self { gets, queues: WaiterQueues(Arc::clone(&ensemble)), ensemble, reaper })
    }

    fn shut(&self) {
        self.ensemble.gate.close();
        self.reaper.abort();
        self.ensemble.leases.close();
        self.ensemble.sessions.close();
    }
}

fn too_old(version: &str) -> Error {
    let message =
        format!("the server is ZooKeeper {version}, and kvdb needs 3.6 or later: it reads many znodes in one step");
    Error::new(ErrorKind::InvalidConfig, message)
}

impl Drop for ZooKeeperBackend {
    fn drop(&mut self) {
        self.shut();
    }
}

#[async_trait]
impl Backend for ZooKeeperBackend {
    fn capabilities(&self) -> Capabilities {
        match self.ensemble.layout() {
            Layout::Native => CAPABILITIES,
            Layout::Plain => CAPABILITIES | Capabilities::PORTWORX_LOCKS,
        }
    }

    fn limits(&self) -> Limits {
        self.ensemble.limits()
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.gets.get(key, read).await
    }

    async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        let ensemble = self.ensemble.open()?;
        ensemble.sessions.settings.authorized(|| ensemble.get_together(keys)).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let (ensemble, range, scan) = (Arc::clone(&self.ensemble), range.clone(), scan.clone());
        kvdb_net::list(async move {
            ensemble.gate.check()?;
            ensemble.sessions.settings.authorized(|| ensemble.list(&range, &scan)).await
        })
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let ensemble = &self.ensemble;
        ensemble.admit(batch)?;
        Ok(ensemble.sessions.settings.authorized(|| ensemble.commit(batch, None)).await?.outcome)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let ensemble = self.ensemble.open()?;
        ensemble.sessions.settings.authorized(|| watch::open(ensemble, spec)).await
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.ensemble.open()?.grant(ttl).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.ensemble.open()?.keep_alive(lease).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.ensemble.open()?.revoke(lease).await
    }

    /// A session runs fewer writes concurrently, but a handle with leases has several sessions.
    fn facts(&self) -> Facts {
        Facts { writes_at_once: Some(256), ..Facts::default() }
    }

    fn extras(&self) -> Extras<'_> {
        Extras {
            domains: Some(self),
            lease_lag: Some(self),
            lock_queues: Some(&self.queues),
            portworx_locks: Some(self),
            ..Extras::default()
        }
    }

    /// Lists members, and reads and replaces the endpoints. Everything else is `Unsupported`.
    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        admin::admin(self.ensemble.open()?, request).await
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let keyspace = match self.ensemble.layout() {
            Layout::Native => "layout=native",
            Layout::Plain => "layout=plain",
        };
        let mut details = vec![
            (details::ENDPOINTS, self.ensemble.endpoints().join(",")),
            (details::KEYSPACE, keyspace.to_owned()),
            (details::PORTWORX_LOCKS_BLOCK_KEYS, true.to_string()),
        ];
        details.extend((self.ensemble.layout() == Layout::Plain).then(|| (details::KEYS_FORM_TREE, true.to_string())));
        details
    }

    async fn close(&self) -> Result<()> {
        // Keys that are not deleted in time disappear when their session expires.
        let _ = timeout(self.ensemble.sessions.settings.dial_timeout, self.ensemble.leases.deleted()).await;
        self.shut();
        Ok(())
    }
}

impl LeaseLag for ZooKeeperBackend {
    fn lease_lag(&self, ttl: Duration) -> Duration {
        self.ensemble.lease_lag(ttl)
    }
}

impl Domains for ZooKeeperBackend {
    fn note_domain(&self, domain: &str) {
        if let Ok(znode) = self.ensemble.layout().directory(format!("{domain}/").as_bytes()) {
            self.ensemble.domains.lock().insert(znode);
        }
    }
}

#[async_trait]
impl PortworxLocks for ZooKeeperBackend {
    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> (Key, Bytes) {
        portworx::lock(domain, name, id)
    }

    /// The servers delete the Go library's lock with its session, so a znode without one is not a lock.
    async fn delete_abandoned_lock(&self, key: &Key) -> Result<bool> {
        Err(portworx::occupied(key))
    }
}
