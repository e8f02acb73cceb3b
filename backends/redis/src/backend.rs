//! The store's registry entry and its `Backend` implementation.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use kvdb_core::backend::{Facts, check_batch, check_txn, details};
use kvdb_core::registry::{BackendFactory, Registration};
use kvdb_core::{
    Backend, Batch, Capabilities, Feed, Fetched, Key, KeyRange, LeaseId, LeaseInfo, Limits, NativeReply, NativeTxn,
    Options, Outcome, Page, Read, Result, Scan, WatchSpec,
};
use kvdb_net::{Gets, invalid, key_of};
use parking_lot::Mutex;

use crate::config::{RedisConfig, Settings, limits, settings};
use crate::connection::client::Client;
use crate::connection::socket::Connection;
use crate::error::unexpected;
use crate::keys::writes::{self, Write, Writer};
use crate::keys::{gets, list};
use crate::watch::tail::Tail;
use crate::{lease, watch};

const CAPABILITIES: Capabilities = Capabilities::LEASES
    .union(Capabilities::SHARED_LEASES)
    .union(Capabilities::TTL)
    .union(Capabilities::ORDERED_UPDATES)
    .union(Capabilities::WATCH_RESUME)
    .union(Capabilities::ATOMIC_LIST)
    .union(Capabilities::LINEARIZABLE_READS)
    .union(Capabilities::NATIVE_TXN)
    .union(Capabilities::KEY_VERSION)
    .union(Capabilities::SHARED)
    .union(Capabilities::DURABLE)
    .union(Capabilities::LEASE_INFO);

/// This store's entry in the registry.
pub static FACTORY: BackendFactory = BackendFactory {
    name: "redis",
    aliases: &["valkey"],
    api: "redis",
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    capabilities: CAPABILITIES,
    limits,
    connect: |endpoints, options| Box::pin(async move { connect(&endpoints, &options) }),
    version: |endpoint, options| Box::pin(version(endpoint, options)),
};

kvdb_core::inventory::submit! { Registration(&FACTORY) }

fn connect(endpoints: &[String], options: &Options) -> Result<Arc<dyn Backend>> {
    let backend = RedisBackend::new(settings(endpoints, options)?);
    backend.client.gate.observe(options);
    Ok(with_batching(backend))
}

impl RedisConfig {
    /// Opens a backend with these options, for [`Handle::open`](kvdb_core::Handle::open).
    ///
    /// # Errors
    /// Same as [`RedisBackend::open`], except that `batch` is allowed.
    #[allow(clippy::unused_async, reason = "all backends open in the same way")]
    pub async fn open(&self, endpoints: &[String]) -> Result<Arc<dyn Backend>> {
        Ok(with_batching(RedisBackend::new(Settings::new(endpoints, self.read_password_file()?)?)))
    }
}

/// Applies the `batch` option.
fn with_batching(backend: RedisBackend) -> Arc<dyn Backend> {
    let is_batched = backend.client.settings.config.batch;
    let backend = Arc::new(backend);
    if is_batched { kvdb_net::ordered(backend) } else { backend }
}

async fn version(endpoint: String, options: Options) -> Result<String> {
    let settings = settings(&Vec::from_iter(Some(endpoint).filter(|endpoint| !endpoint.is_empty())), &options)?;
    let address = settings.addresses.first().ok_or_else(unexpected)?;
    let connection = match settings.config.master_name {
        Some(_) => {
            settings.sentinel_lookups.within_timeout(&options, Connection::to_sentinel(&settings, address)).await?
        }
        None => settings.lookups.within_timeout(&options, Connection::open(&settings, address, |_| Ok(()))).await?,
    };
    Ok(connection.field("version").to_owned())
}

/// A handle to a store in Redis or Valkey. An operation takes one round trip, and concurrent ones share a run of the store's script.
#[derive(Debug)]
pub struct RedisBackend {
    client: Arc<Client>,
    gets: Gets<Client>,
    writer: Writer,
    tail: Mutex<Weak<Tail>>,
}

impl RedisBackend {
    /// Checks the options. The first call connects; without endpoints, it connects to the local server.
    ///
    /// # Errors
    /// `InvalidConfig` for options and endpoints that are wrong, and for `batch`, which needs [`RedisConfig::open`].
    #[allow(clippy::unused_async, reason = "all backends open in the same way")]
    pub async fn open(endpoints: &[String], config: &RedisConfig) -> Result<Self> {
        if config.batch {
            return Err(invalid("a `RedisBackend` does not batch calls: use `RedisConfig::open`, or turn off `batch`"));
        }
        Settings::new(endpoints, config.read_password_file()?).map(Self::new)
    }

    fn new(settings: Settings) -> Self {
        let client = Arc::new(Client::new(settings));
        Self {
            gets: Gets::start(&client, gets::GROUP_KEYS),
            writer: Writer::start(&client),
            client,
            tail: Mutex::default(),
        }
    }
}

impl Drop for RedisBackend {
    fn drop(&mut self) {
        self.client.close();
    }
}

#[async_trait]
impl Backend for RedisBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn limits(&self) -> Limits {
        limits()
    }

    fn facts(&self) -> Facts {
        Facts { recovery: self.client.recovery(), writes_at_once: Some(4_096), ..Facts::default() }
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.gets.get(key, read).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        list::list(&self.client, range, scan)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.client.gate.check()?;
        check_batch(batch, &limits())?;
        batch.ops.iter().try_for_each(|op| key_of(op).map(drop))?;
        Ok(self.writer.write(Write::Commit(batch.clone())).await?.into_outcome())
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        check_txn(txn, &limits())?;
        if txn.has_write() {
            self.writer.write(Write::Txn(txn.clone())).await
        } else {
            Box::pin(writes::run(&self.client, txn)).await
        }
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        watch::open(&self.client, &self.tail, spec).await
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        lease::grant(&self.client, ttl).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        lease::keep_alive(&self.client, lease).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        lease::revoke(&self.client, lease).await
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        lease::info(&self.client, lease).await
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let Settings { config, addresses, .. } = &*self.client.settings;
        let master_name = config.master_name.as_deref().unwrap_or_default();
        let epoch = self.client.epoch();
        let mut details = vec![
            (details::ENDPOINTS, addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
            ("db", config.db.to_string()),
            ("prefix", config.prefix.clone()),
            ("recovery_delay", format!("{:?}", config.recovery_delay)),
            (details::EPOCH, epoch.name),
            (details::KEYSPACE, format!("master_name={master_name} db={} prefix={}", config.db, config.prefix)),
        ];
        details.extend((epoch.created > 0).then(|| (details::CREATED_REVISION, epoch.created.to_string())));
        if config.master_name.is_some() && addresses.len() == 1 {
            let advice = "the URI names only one Sentinel, which is less safe in a network partition. Name each one; on \
                          Kubernetes, use the pods' own names";
            details.push((details::ADVICE, advice.to_owned()));
        }
        details
    }

    async fn close(&self) -> Result<()> {
        self.client.close();
        Ok(())
    }
}
