//! A real etcd with a kvdb handle and a raw client.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions};
use kvdb_core::{Handle, Options};
use kvdb_servers::{Etcd, EtcdSetup};
use tokio::runtime::Runtime;

use crate::pairs::Work;
use crate::rows::keys::DOMAIN;
use crate::rows::tasks::{median, run_tasks};
use crate::rows::{Failure, Setup};

/// The fields are dropped in this order: clients, runtime, server.
pub(super) struct Fixture {
    pub(super) kv: Handle,
    pub(super) raw: Client,
    pub(super) runtime: Runtime,
    endpoints: Vec<String>,
    _server: Etcd,
}

impl Fixture {
    /// Starts the server. It keeps all revisions; no row writes more than the quota of 8 GiB.
    pub(super) fn open(setup: &Setup<'_>) -> Result<Arc<Self>, Failure> {
        Self::open_with(setup, Options::new())
    }

    /// Like `open`, with options for the first handle.
    pub(super) fn open_with(setup: &Setup<'_>, options: Options) -> Result<Arc<Self>, Failure> {
        let etcd = EtcdSetup::default().extra_args(["--quota-backend-bytes=8589934592"]);
        let server = Etcd::start(if setup.fsync { etcd.fsync() } else { etcd })?;
        let endpoints = server.endpoints();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let (kv, raw) =
            runtime.block_on(async { Ok::<_, Failure>((ours(&endpoints, options).await?, raw(&endpoints).await?)) })?;
        Ok(Arc::new(Self { kv, raw, runtime, endpoints, _server: server }))
    }

    /// Opens another handle with its own connection.
    pub(super) fn handle(&self) -> Result<Handle, Failure> {
        self.runtime.block_on(ours(&self.endpoints, Options::new()))
    }

    /// Opens another raw client with its own connection.
    pub(super) fn client(&self) -> Result<Client, Failure> {
        self.runtime.block_on(raw(&self.endpoints))
    }

    /// See [`run_tasks`].
    pub(super) fn run_tasks<F>(
        &self,
        tasks: usize,
        window: Duration,
        worker: impl Fn(usize, Instant) -> F,
    ) -> Result<Work, Failure>
    where
        F: Future<Output = Result<u64, Failure>> + Send + 'static,
    {
        run_tasks(&self.runtime, tasks, window, worker)
    }

    /// See [`median`].
    pub(super) fn median<F>(&self, window: Duration, one: impl FnMut() -> F) -> Result<Work, Failure>
    where
        F: Future<Output = Result<Duration, Failure>> + Send + 'static,
    {
        median(&self.runtime, window, one)
    }
}

async fn ours(endpoints: &[String], options: Options) -> Result<Handle, Failure> {
    let backend = (kvdb_etcd::FACTORY.connect)(endpoints.to_vec(), options).await?;
    Ok(Handle::open("etcd", backend, DOMAIN, &Options::new())?)
}

/// A client with the settings that its documentation recommends, and keep-alive pings.
async fn raw(endpoints: &[String]) -> Result<Client, Failure> {
    let options = ConnectOptions::new()
        .with_connect_timeout(Duration::from_secs(2))
        .with_keep_alive(Duration::from_secs(5), Duration::from_secs(5));
    Ok(Client::connect(endpoints, Some(options)).await?)
}

/// The key with the domain.
pub(super) fn absolute(key: &str) -> String {
    format!("{DOMAIN}/{key}")
}
