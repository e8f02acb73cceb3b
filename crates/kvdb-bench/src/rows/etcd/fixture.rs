//! A real etcd with a kvdb handle and a raw client.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use kvdb_core::{Handle, Options};
use kvdb_servers::{Etcd, EtcdSetup};

use crate::pairs::Work;
use crate::rows::calls::Host;
use crate::rows::keys::DOMAIN;
use crate::rows::latency::median;
use crate::rows::{Failure, Setup};

/// The fields are dropped in this order: clients, runtime, server.
pub(super) struct Fixture {
    pub(super) kv: Handle,
    pub(super) raw: Client,
    pub(super) host: Arc<Host<Etcd>>,
}

impl Fixture {
    /// Starts the server. It keeps all revisions; no row writes more than the quota of 8 GiB.
    pub(super) fn open(setup: &Setup<'_>) -> Result<Arc<Self>, Failure> {
        Self::open_with(setup, Options::new())
    }

    /// Like `open`, with options for the first handle.
    pub(super) fn open_with(setup: &Setup<'_>, options: Options) -> Result<Arc<Self>, Failure> {
        let etcd = EtcdSetup::default().extra_args(["--quota-backend-bytes=8589934592"]);
        let host = Host::new(Etcd::start(if setup.fsync { etcd.fsync() } else { etcd })?)?;
        let kv = host.runtime.block_on(ours(&host.server.endpoints(), options))?;
        let raw = host.runtime.block_on(raw(&host.server.endpoints()))?;
        Ok(Arc::new(Self { kv, raw, host }))
    }

    /// Opens another handle with its own connection.
    pub(super) fn handle(&self) -> Result<Handle, Failure> {
        self.host.runtime.block_on(ours(&self.host.server.endpoints(), Options::new()))
    }

    /// Opens another raw client with its own connection.
    pub(super) fn client(&self) -> Result<Client, Failure> {
        self.host.runtime.block_on(raw(&self.host.server.endpoints()))
    }

    /// See [`median`].
    pub(super) fn median<F>(&self, window: Duration, one: impl FnMut() -> F) -> Result<Work, Failure>
    where
        F: Future<Output = Result<Duration, Failure>> + Send + 'static,
    {
        median(&self.host.runtime, window, one)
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
