//! A real Redis with a kvdb handle and a raw connection.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{Redis, RedisSetup};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, InfoDict};
use rslock::LockManager;

use crate::rows::Failure;
use crate::rows::calls::Host;
use crate::rows::keys::DOMAIN;

/// The TTL of `rslock`'s locks, which equals kvdb's default.
pub(super) const TTL: Duration = Duration::from_secs(16);

/// The fields are dropped in this order: clients, runtime, server.
pub(super) struct Fixture {
    pub(super) kv: Handle,
    pub(super) raw: MultiplexedConnection,
    client: Client,
    pub(super) host: Arc<Host<Redis>>,
}

impl Fixture {
    pub(super) fn open() -> Result<Arc<Self>, Failure> {
        let host = Host::new(Redis::start(RedisSetup::default())?)?;
        let client = Client::open(format!("redis://{}", host.server.member(0)?.endpoint()))?;
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let raw = host.runtime.block_on(client.get_multiplexed_async_connection_with_config(&config))?;
        let kv = host.runtime.block_on(connect(&host.server))?;
        Ok(Arc::new(Self { kv, raw, client, host }))
    }

    /// Opens another handle with its own connection.
    pub(super) fn handle(&self) -> Result<Handle, Failure> {
        self.host.runtime.block_on(connect(&self.host.server))
    }

    /// Returns a client of `rslock` with its own connection.
    pub(super) fn rslock(&self) -> LockManager {
        LockManager::from_clients(vec![self.client.clone()])
    }

    /// The CPU time of the server so far.
    pub(super) fn server_cpu(&self) -> Result<Duration, Failure> {
        let info: InfoDict =
            self.host.runtime.block_on(redis::cmd("INFO").arg("cpu").query_async(&mut self.raw.clone()))?;
        let seconds = |field| info.get::<f64>(field).ok_or("INFO has no CPU time");
        Ok(Duration::from_secs_f64(seconds("used_cpu_user")? + seconds("used_cpu_sys")?))
    }
}

/// Connects without a recovery delay, because a new store would refuse the first lock until the delay had passed.
async fn connect(server: &Redis) -> Result<Handle, Failure> {
    let options = Options::new().set("recovery_delay", "0s");
    let kv = Handle::connect(&kvdb_redis::FACTORY, server.endpoints(), DOMAIN, &options).await?;
    kv.check().await?;
    Ok(kv)
}
