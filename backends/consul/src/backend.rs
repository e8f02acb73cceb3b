use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_core::stream::BoxStream;
use kvdb_core::backend::{Extras, Gate, KeyFlags, LockDelay, PortworxLocks, check_batch, details};
use kvdb_core::registry::{BackendFactory, Registration};
use kvdb_core::{
    AdminReply, AdminRequest, Backend, Batch, Capabilities, Feed, Fetched, Guard, Key, KeyRange, LeaseId, LeaseInfo,
    Limits, Op, Options, Outcome, Page, Read, Result, Scan, WatchSpec,
};
use kvdb_net::{Gets, invalid};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::config::ConsulConfig;
use crate::connection::Client;
use crate::connection::api::Item;
use crate::connection::budget::OWN_QUERIES;
use crate::protocol::marker::Depth;
use crate::state::acls::Acls;
use crate::state::key_cache::KeyCache;
use crate::state::last_index::LastIndex;
use crate::state::returned::Returned;
use crate::state::sessions::{Node, OwnSessions};
use crate::state::sightings::Sightings;
use crate::state::waiters::SharedQueries;
use crate::state::{Cluster, ttl_bounds};
use crate::{admin, lock_delay, watch};

const CAPABILITIES: Capabilities = Capabilities::LEASES
    .union(Capabilities::SHARED_LEASES)
    .union(Capabilities::TTL)
    .union(Capabilities::ATOMIC_LIST)
    .union(Capabilities::LINEARIZABLE_READS)
    .union(Capabilities::SHARED)
    .union(Capabilities::DURABLE)
    .union(Capabilities::MEMBERS)
    .union(Capabilities::PORTWORX_LOCKS);

/// How long `open` waits for the servers' TTL bounds. It is also the default timeout for `version`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// This store's entry in the registry.
pub static FACTORY: BackendFactory = BackendFactory {
    name: "consul",
    aliases: &["consulv1", "consul-kv"],
    api: "consulv1",
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    capabilities: CAPABILITIES,
    limits: || ConsulConfig::default().limits(None),
    connect: |endpoints, options| Box::pin(connect(endpoints, options)),
    version: |endpoint, options| Box::pin(version(endpoint, options)),
};

kvdb_core::inventory::submit! { Registration(&FACTORY) }

async fn connect(endpoints: Vec<String>, options: Options) -> Result<Arc<dyn Backend>> {
    let config = ConsulConfig::read(&options)?;
    let backend = ConsulBackend::start(&endpoints, &config).await?;
    backend.cluster.gate.observe(&options);
    Ok(with_batching(backend, &config))
}

impl ConsulConfig {
    /// Opens a backend with these options, for [`Handle::open`](kvdb_core::Handle::open).
    ///
    /// # Errors
    /// Same as [`ConsulBackend::open`], except that `batch` is allowed.
    pub async fn open(&self, endpoints: &[String]) -> Result<Arc<dyn Backend>> {
        Ok(with_batching(ConsulBackend::start(endpoints, &self.read_password_file()?).await?, self))
    }
}

/// Applies the `batch` option.
fn with_batching(backend: ConsulBackend, config: &ConsulConfig) -> Arc<dyn Backend> {
    let backend = Arc::new(backend);
    if config.batch { kvdb_net::batched(backend) } else { backend }
}

async fn version(endpoint: String, options: Options) -> Result<String> {
    let config = ConsulConfig::read(&options)?;
    let endpoints: Vec<String> = Some(endpoint).filter(|endpoint| !endpoint.is_empty()).into_iter().collect();
    admin::version(&Client::new(&config, &endpoints)?, kvdb_net::timeout(&options, DEFAULT_TIMEOUT)?).await
}

/// A handle to a Consul datacenter's key-value store.
///
/// Each write is a transaction that stores a new random number with every key. Reads use the `consistent` mode by
/// default, and each lease is a session. Requests go to one agent as long as it replies. The handle caches the last
/// known state of keys, but only to save requests.
#[derive(Debug)]
pub struct ConsulBackend {
    cluster: Arc<Cluster>,
    gets: Gets<Cluster>,
}

impl ConsulBackend {
    /// Opens a handle for these agents (`127.0.0.1:8500` if none are given), waiting up to 2 s for the servers' TTL
    /// bounds. Opening succeeds even if no agent is reachable; the first call then fails.
    ///
    /// # Errors
    /// Returns `InvalidConfig` before connecting if an option or endpoint is invalid, or if `batch` is on, which needs
    /// [`ConsulConfig::open`]. It also returns `InvalidConfig` if the agents belong to different clusters.
    pub async fn open(endpoints: &[String], config: &ConsulConfig) -> Result<Self> {
        if config.batch {
            return Err(invalid(
                "a `ConsulBackend` does not batch calls: use `ConsulConfig::open`, or turn off `batch`",
            ));
        }
        Self::start(endpoints, &config.read_password_file()?).await
    }

    async fn start(endpoints: &[String], config: &ConsulConfig) -> Result<Self> {
        let client = Client::new(config, endpoints)?;
        // If this fails, the bounds are taken from the first rejected grant.
        let bounds = tokio::time::timeout(DEFAULT_TIMEOUT, ttl_bounds::read(&client));
        let (bounds, checked) = tokio::join!(bounds, client.check_endpoints());
        checked?;
        let cluster = Cluster {
            client,
            gate: Gate::default(),
            keys: KeyCache::default(),
            last_index: LastIndex::default(),
            depth: Depth::default(),
            sessions: OwnSessions::default(),
            own_queries: Arc::new(Semaphore::new(OWN_QUERIES)),
            queries: SharedQueries::new(),
            sightings: Sightings::default(),
            returned: Returned::new(),
            acls: Acls::default(),
            bounds: ttl_bounds::Bounds::new(bounds.ok().flatten()),
            node: Mutex::new(Node::first(config)),
            lock_delay: if config.lock_delay { lock_delay::LONGEST } else { Duration::ZERO },
        };
        let cluster = Arc::new(cluster);
        Ok(Self { gets: Gets::start(&cluster, config.max_txn_ops), cluster })
    }

    fn open_cluster(&self) -> Result<&Arc<Cluster>> {
        self.cluster.gate.check().map(|()| &self.cluster)
    }
}

impl Drop for ConsulBackend {
    fn drop(&mut self) {
        self.cluster.gate.close();
    }
}

#[async_trait]
impl Backend for ConsulBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn limits(&self) -> Limits {
        self.cluster.bounds.limits(&self.cluster.client.config)
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        // An absent key fails the transaction of its whole group.
        if self.cluster.keys.was_absent(key) {
            return Box::pin(self.open_cluster()?.get(key, read)).await;
        }
        self.gets.get(key, read).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let (cluster, range, scan) = (Arc::clone(&self.cluster), range.clone(), scan.clone());
        kvdb_net::list(async move {
            cluster.gate.check()?;
            cluster.pages(&range, &scan).await
        })
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.commit_with_flags(batch, &BTreeMap::new()).await
    }

    /// Reads at most `max_txn_ops` keys at one revision.
    async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        self.open_cluster()?.get_together(keys).await
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        watch::open(self.open_cluster()?, spec).await
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.open_cluster()?.grant(ttl, Duration::ZERO).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.open_cluster()?.keep_alive(lease).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.open_cluster()?.revoke(lease).await
    }

    /// Consul tells only a session's TTL, so this backend lacks `LEASE_INFO`.
    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        self.open_cluster()?.lease_info(lease).await
    }

    /// Lists the members (which needs `operator:read` and `node:read`), or gets or sets the endpoints. Other admin
    /// requests are not supported on Consul.
    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        admin::admin(&self.open_cluster()?.client, request).await
    }

    fn extras(&self) -> Extras<'_> {
        Extras { key_flags: Some(self), lock_delay: Some(self), portworx_locks: Some(self), ..Extras::default() }
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut details = vec![(details::ENDPOINTS, self.cluster.client.endpoints().join(","))];
        details.extend(self.cluster.client.keyspace().map(|keyspace| (details::KEYSPACE, keyspace)));
        details.push((details::MAY_HIDE_KEYS, true.to_string()));
        details.push((details::KEY_FLAGS, true.to_string()));
        details
    }

    async fn close(&self) -> Result<()> {
        self.cluster.gate.close();
        self.cluster.client.stop_checks();
        Ok(())
    }
}

#[async_trait]
impl KeyFlags for ConsulBackend {
    async fn commit_with_flags(&self, batch: &Batch, flags: &BTreeMap<Key, u64>) -> Result<Outcome> {
        let cluster = self.open_cluster()?;
        check_batch(batch, &self.limits())?;
        let outcome = cluster.commit(batch, flags).await?;
        if let Outcome::Committed { revision, .. } = &outcome {
            cluster.returned.note(revision.get());
        }
        Ok(outcome)
    }
}

#[async_trait]
impl LockDelay for ConsulBackend {
    fn longest_delay(&self) -> Duration {
        self.cluster.lock_delay
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.open_cluster()?.grant(ttl, ttl.min(self.cluster.lock_delay)).await
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        lock_delay::is_delayed(&self.open_cluster()?.client, key).await
    }
}

#[async_trait]
impl PortworxLocks for ConsulBackend {
    /// portworx/kvdb collapses repeated slashes, drops the leading one, and stores the holder's id as plain text. As in
    /// that library, the lock key can collide with a data key of the same name.
    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> (Key, Bytes) {
        let segments = domain.split('/').chain(name.split('/')).filter(|segment| !segment.is_empty());
        (Key::from(segments.collect::<Vec<_>>().join("/")), Bytes::copy_from_slice(id.as_bytes()))
    }

    /// When a portworx/kvdb session ends, Consul releases its lock key but does not delete it.
    async fn delete_abandoned_lock(&self, key: &Key) -> Result<bool> {
        let cluster = self.open_cluster()?;
        let (item, _) = cluster.item(key, "consistent").await?;
        let Some(entry) = item.filter(Item::is_abandoned_lock).map(Item::entry) else { return Ok(false) };
        let guards = vec![Guard::Unchanged(key.clone(), entry.modified)];
        let batch = Batch { guards, ops: vec![Op::Delete { key: key.clone(), previous: false }] };
        Ok(matches!(cluster.commit(&batch, &BTreeMap::new()).await?, Outcome::Committed { .. }))
    }
}
