use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use futures_core::stream::BoxStream;
use kvdb_core::backend::{Extras, Facts, LostWrites, MVCC_CAPABILITIES, Recovery, check_batch, check_txn, details};
use kvdb_core::registry::{BackendFactory, Registration};
use kvdb_core::{
    Backend, Batch, Capabilities, Feed, Fetched, Key, KeyRange, LeaseId, LeaseInfo, Limits, NativeReply, NativeTxn,
    Options, Outcome, Page, Read, Result, Revision, Scan, WatchSpec,
};
use kvdb_net::{Gets, future_revision};

use crate::call::{Call, number, revision};
use crate::config::{PostgresConfig, limits, read_config};
use crate::connection::client::Client;
use crate::connection::recovery;
use crate::connection::schema::RECOVERY_LEVEL;
use crate::error::unexpected;
use crate::inbox::SqlInbox;
use crate::keys::program::{self, Program};
use crate::keys::writer::{Request, Writer};
use crate::keys::{list, prepare, read};
use crate::{lease, upkeep, watch};

const CAPABILITIES: Capabilities = MVCC_CAPABILITIES.union(Capabilities::SHARED).union(Capabilities::DURABLE);

/// This store's entry in the registry.
pub static FACTORY: BackendFactory = BackendFactory {
    name: "postgres",
    aliases: &["postgresql", "pg"],
    api: "postgres",
    package: concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION")),
    capabilities: CAPABILITIES,
    limits,
    connect: |endpoints, options| Box::pin(connect(endpoints, options)),
    version: |endpoint, options| Box::pin(version(endpoint, options)),
};

kvdb_core::inventory::submit! { Registration(&FACTORY) }

async fn connect(endpoints: Vec<String>, options: Options) -> Result<Arc<dyn Backend>> {
    let backend = PostgresBackend::start(Client::new(&endpoints, &read_config(&options)?, upkeep::start)?);
    backend.client.gate.observe(&options);
    Ok(Arc::new(backend))
}

impl PostgresConfig {
    /// Opens a backend with these options, for [`Handle::open`](kvdb_core::Handle::open).
    ///
    /// # Errors
    /// Same as [`PostgresBackend::open`].
    pub async fn open(&self, endpoints: &[String]) -> Result<Arc<dyn Backend>> {
        Ok(Arc::new(PostgresBackend::open(endpoints, self).await?))
    }
}

async fn version(endpoint: String, options: Options) -> Result<String> {
    let endpoints: Vec<String> = Some(endpoint).filter(|endpoint| !endpoint.is_empty()).into_iter().collect();
    let client = Client::new(&endpoints, &read_config(&options)?, upkeep::start)?;
    client.lookups.within_timeout(&options, client.version()).await
}

/// A handle of a store in PostgreSQL.
///
/// Every operation calls one of the store's SQL functions, in one round trip. Nothing is cached between calls.
#[derive(Debug)]
pub struct PostgresBackend {
    client: Arc<Client>,
    gets: Gets<Client>,
    writer: Arc<Writer>,
    inbox: SqlInbox,
}

impl PostgresBackend {
    fn client(&self) -> Result<&Arc<Client>> {
        self.client.gate.check().map(|()| &self.client)
    }

    /// Checks the options. The first call connects to the primary among these servers. Without endpoints, it connects to the
    /// local server.
    ///
    /// # Errors
    /// `InvalidConfig` for options and endpoints that are wrong.
    pub async fn open(endpoints: &[String], config: &PostgresConfig) -> Result<Self> {
        Client::new(endpoints, &config.read_password_file()?, upkeep::start).map(Self::start)
    }

    fn start(client: Client) -> Self {
        let client = Arc::new(client);
        let writer = Arc::new(Writer::start(&client));
        let inbox = SqlInbox { client: Arc::clone(&client), writer: Arc::clone(&writer) };
        Self { gets: Gets::start(&client, read::GROUP_KEYS), writer, inbox, client }
    }
}

impl Drop for PostgresBackend {
    fn drop(&mut self) {
        self.client.close();
    }
}

#[async_trait]
impl Backend for PostgresBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn limits(&self) -> Limits {
        limits()
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.gets.get(key, read).await
    }

    async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        read::get(self.client()?, keys, &Read::default()).await.map(Some)
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        list::list(&self.client, range, scan)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.client.gate.check()?;
        check_batch(batch, &limits())?;
        let txn = NativeTxn::from(batch);
        if self.client.is_missing().await?
            && let Some(reply) = read::on_empty_store(&txn)
        {
            return Ok(reply.into_outcome());
        }
        prepare::before_write(&self.client).await?;
        if batch.is_claim() {
            prepare::ensure_level(&self.client, RECOVERY_LEVEL).await?;
        }
        Ok(program::reply(&txn, self.writer.write(Request::Commit(batch.clone())).await?)?.into_outcome())
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        self.client.gate.check()?;
        let program = Program::new(txn)?;
        check_txn(txn, &limits())?;
        if self.client.is_missing().await?
            && let Some(reply) = read::on_empty_store(txn)
        {
            return Ok(reply);
        }
        if !program.only_reads() {
            prepare::before_write(&self.client).await?;
        } else if prepare::must_only_read(&self.client).await? {
            return read::txn(&self.client, txn).await;
        }
        if txn.is_claim() {
            prepare::ensure_level(&self.client, RECOVERY_LEVEL).await?;
        }
        let delay = if txn.skips_recovery_delay { Duration::ZERO } else { self.client.config.recovery_delay };
        program::reply(txn, self.writer.write(Request::Call(program.into_write(delay))).await?)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        watch::open(self.client()?, spec).await
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        lease::grant(self.client()?, ttl).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        lease::keep_alive(self.client()?, lease).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        lease::revoke(self.client()?, &self.writer, lease).await
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        lease::info(self.client()?, lease).await
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        prepare::ensure_writable(self.client()?).await?;
        let rows = self.client()?.ask(Call::new("compact").number(number(before))).await?;
        let newest = revision(rows.first().ok_or_else(unexpected)?.number);
        if before > newest { Err(future_revision(newest)) } else { Ok(()) }
    }

    fn facts(&self) -> Facts {
        let epoch = self.client.store.epochs.current();
        let recovery = Recovery::durable_after(recovery::LONGEST_LAG, self.client.config.recovery_delay, epoch);
        // That many writes keep the groups of the writer full.
        Facts { recovery: Some(recovery), writes_at_once: Some(512), ..Facts::default() }
    }

    fn extras(&self) -> Extras<'_> {
        Extras { inbox: Some(&self.inbox), lost_writes: Some(self), ..Extras::default() }
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let config = &self.client.config;
        let database = config.database.clone().into_iter().map(|database| ("database", database));
        let places = [(details::ENDPOINTS, self.client.endpoints().join(",")), ("schema", config.schema.clone())];
        let keyspace = format!("database={} schema={}", config.effective_database(), config.schema);
        let mut details: Vec<_> = places.into_iter().chain(database).collect();
        details.push(("recovery_delay", format!("{:?}", config.recovery_delay)));
        details.push((details::KEYSPACE, keyspace));
        let created = self.client.store.created.load(Relaxed);
        if created > 0 {
            details.push((details::CREATED_REVISION, created.to_string()));
        }
        details
    }

    async fn close(&self) -> Result<()> {
        self.client.close();
        Ok(())
    }
}

#[async_trait]
impl LostWrites for PostgresBackend {
    async fn has_lost(&self, revision: Revision) -> Result<bool> {
        read::has_lost(self.client()?, revision).await
    }
}
