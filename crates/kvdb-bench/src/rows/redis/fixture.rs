//! A real Redis with a kvdb handle and a raw connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{Redis, RedisSetup};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, InfoDict};
use tokio::runtime::Runtime;

use crate::pairs::{Side, side};
use crate::rows::Failure;
use crate::rows::keys::DOMAIN;
use crate::rows::tasks::run_tasks;

pub(super) const WINDOW: Duration = Duration::from_millis(500);
pub(super) const MANY: usize = 64;
pub(super) const SCRIPTS: &str = "the same scripts by the redis crate";

/// The fields are dropped in this order: clients, runtime, server.
pub(super) struct Fixture {
    pub(super) kv: Handle,
    pub(super) raw: MultiplexedConnection,
    pub(super) client: Client,
    pub(super) runtime: Runtime,
    server: Redis,
}

impl Fixture {
    pub(super) fn open() -> Result<Arc<Self>, Failure> {
        let server = Redis::start(RedisSetup::default())?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let client = Client::open(format!("redis://{}", server.member(0)?.endpoint()))?;
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let raw = runtime.block_on(client.get_multiplexed_async_connection_with_config(&config))?;
        let kv = runtime.block_on(connect(&server, Options::new()))?;
        Ok(Arc::new(Self { kv, raw, client, runtime, server }))
    }

    /// Opens another handle with its own connection.
    pub(super) fn handle(&self, options: Options) -> Result<Handle, Failure> {
        self.runtime.block_on(connect(&self.server, options))
    }

    /// A side that runs `worker` in this many tasks; see [`run_tasks`].
    pub(super) fn side<F>(
        self: &Arc<Self>,
        tasks: usize,
        worker: impl Fn(&Self, usize, Instant) -> F + 'static,
    ) -> Box<dyn Side>
    where
        F: Future<Output = Result<u64, Failure>> + Send + 'static,
    {
        let fixture = Arc::clone(self);
        side(move |window| run_tasks(&fixture.runtime, tasks, window, |task, end| worker(&fixture, task, end)))
    }

    /// The CPU time of the server so far.
    pub(super) fn server_cpu(&self) -> Result<Duration, Failure> {
        let info: InfoDict = self.runtime.block_on(redis::cmd("INFO").arg("cpu").query_async(&mut self.raw.clone()))?;
        let seconds = |field| info.get::<f64>(field).ok_or("INFO has no CPU time");
        Ok(Duration::from_secs_f64(seconds("used_cpu_user")? + seconds("used_cpu_sys")?))
    }
}

/// Connects without a recovery delay, because a new store would refuse the first lock until the delay had passed.
async fn connect(server: &Redis, options: Options) -> Result<Handle, Failure> {
    let options = options.set("recovery_delay", "0s");
    let kv = Handle::connect(&kvdb_redis::FACTORY, server.endpoints(), DOMAIN, &options).await?;
    kv.check().await?;
    Ok(kv)
}
