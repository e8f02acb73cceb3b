use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_core::stream::BoxStream;
use kvdb_core::backend::{Extras, Facts, MVCC_CAPABILITIES, PortworxLocks, check_batch, details};
use kvdb_core::registry::{BackendFactory, Registration};
use kvdb_core::{
    AdminReply, AdminRequest, Backend, Batch, Capabilities, ErrorKind, Feed, Fetched, Key, KeyRange, LeaseId,
    LeaseInfo, Limits, NativeReply, NativeTxn, Options, Outcome, Page, Read, Result, Revision, Scan, WatchSpec,
};
use kvdb_net::{Call, Gets, future_revision};

use crate::config::EtcdConfig;
use crate::connection::client::Client;
use crate::connection::cluster::Cluster;
use crate::convert::number;
use crate::error::error;
use crate::keys::{commit, list, read, txn};
use crate::lease::{self, Leases};
use crate::watch::Watches;
use crate::{admin, watch};

const CAPABILITIES: Capabilities = MVCC_CAPABILITIES
    .union(Capabilities::USERS)
    .union(Capabilities::MEMBERS)
    .union(Capabilities::SHARED)
    .union(Capabilities::DURABLE)
    .union(Capabilities::ETCD_LOCKS)
    .union(Capabilities::PORTWORX_LOCKS);

/// This store's entry in the registry.
pub static FACTORY: BackendFactory = BackendFactory {
    name: "etcdv3",
    aliases: &["etcd", "etcdv3-kv"],
    api: "etcdv3",
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    capabilities: CAPABILITIES,
    limits: || EtcdConfig::default().limits(),
    connect: |endpoints, options| Box::pin(connect(endpoints, options)),
    version: |endpoint, options| Box::pin(admin::version(endpoint, options)),
};

kvdb_core::inventory::submit! { Registration(&FACTORY) }

async fn connect(endpoints: Vec<String>, options: Options) -> Result<Arc<dyn Backend>> {
    let config = EtcdConfig::read(&options)?;
    Ok(with_batching(EtcdBackend::start(&endpoints, &config).await?, &config))
}

impl EtcdConfig {
    /// Opens a backend with these options, for [`Handle::open`](kvdb_core::Handle::open).
    ///
    /// # Errors
    /// Same as [`EtcdBackend::connect`], except that `batch` is allowed.
    pub async fn open(&self, endpoints: &[String]) -> Result<Arc<dyn Backend>> {
        Ok(with_batching(EtcdBackend::start(endpoints, &self.read_password_file()?).await?, self))
    }
}

/// Applies the `batch` option.
fn with_batching(backend: EtcdBackend, config: &EtcdConfig) -> Arc<dyn Backend> {
    let backend = Arc::new(backend);
    if config.batch { kvdb_net::batched(backend) } else { backend }
}

/// A handle to an etcd cluster.
///
/// Each get, commit and transaction takes one round trip. Reads are never served from a client-side cache.
#[derive(Debug)]
pub struct EtcdBackend {
    cluster: Arc<Cluster>,
    gets: Gets<Cluster>,
    leases: Leases,
    limits: Limits,
    watches: Arc<Watches>,
}

impl EtcdBackend {
    /// Connects to a cluster. Without endpoints, connects to the local server.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if an endpoint or option is invalid, or if `batch` is on, which needs [`EtcdConfig::open`].
    /// If a user is configured, logging in can also fail with `Unauthenticated` or `Unavailable`.
    pub async fn connect(endpoints: &[String], config: &EtcdConfig) -> Result<Self> {
        if config.batch {
            return Err(kvdb_net::invalid(
                "an `EtcdBackend` does not batch calls: use `EtcdConfig::open`, or turn off `batch`",
            ));
        }
        Self::start(endpoints, &config.read_password_file()?).await
    }

    async fn start(endpoints: &[String], config: &EtcdConfig) -> Result<Self> {
        let cluster = Arc::new(Cluster::new(Client::connect(endpoints, config).await?));
        let watches = Arc::new(Watches::new(Arc::clone(&cluster), config.watch_progress_interval));
        let gets = Gets::start(&cluster, config.max_txn_ops.min(read::GROUP_KEYS));
        Ok(Self { cluster, gets, leases: Leases::default(), limits: config.limits(), watches })
    }
}

#[async_trait]
impl Backend for EtcdBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn limits(&self) -> Limits {
        Limits { ttl_min: Duration::from_secs(self.leases.shortest()), ..self.limits.clone() }
    }

    /// etcd serves the watches that begin in the past only every 100 ms.
    fn facts(&self) -> Facts {
        Facts { replays_late: true, writes_at_once: Some(2_048), ..Facts::default() }
    }

    fn extras(&self) -> Extras<'_> {
        Extras { portworx_locks: Some(self), ..Extras::default() }
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.gets.get(key, read).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        list::list(&self.cluster, range, scan)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let client = self.cluster.client()?;
        check_batch(batch, &self.limits())?;
        commit::commit(&client, batch).await
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        watch::open(&self.watches, spec).await
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.leases.grant(&*self.cluster.client()?, ttl).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        lease::keep_alive(&*self.cluster.client()?, lease).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        lease::revoke(&*self.cluster.client()?, lease).await
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        lease::info(&*self.cluster.client()?, lease).await
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        let client = self.cluster.client()?;
        if before == Revision::ZERO {
            return Ok(());
        }
        // Compacting again is harmless.
        let Err(source) = client.etcd.kv_client().compact(number(before), None).await else { return Ok(()) };
        let failed = error(Call::Read, source);
        match failed.kind() {
            ErrorKind::Compacted { .. } => Ok(()),
            ErrorKind::FutureRevision { .. } => Err(future_revision(read::at_member(&client).await?)),
            _ => Err(failed),
        }
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        txn::run(&*self.cluster.client()?, txn, &self.limits()).await
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        admin::admin(&*self.cluster.client()?, request).await
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let endpoints = self.cluster.client().map(|client| client.router.endpoints().join(","));
        endpoints.map(|endpoints| vec![(details::ENDPOINTS, endpoints)]).unwrap_or_default()
    }

    /// Closes the handle and ends its watches. Each connection closes once its last call has finished.
    async fn close(&self) -> Result<()> {
        self.cluster.close();
        Ok(())
    }
}

impl PortworxLocks for EtcdBackend {
    /// portworx/kvdb prefixes the name with the domain twice, and stores the holder's id as JSON.
    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> (Key, Bytes) {
        let domain = if domain.is_empty() { String::new() } else { format!("{domain}/") };
        let value = serde_json::json!({ "LockerID": id }).to_string();
        (Key::from(format!("{domain}{domain}{name}")), value.into())
    }
}
