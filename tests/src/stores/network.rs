//! Provides the fixtures for stores on real servers, in all tested configurations.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use kvdb_core::registry::BackendFactory;
use kvdb_core::{Backend, Capabilities, Error, ErrorKind, Limits, LockLayout, Options, Result};
use kvdb_servers::{Cluster, Proxy};
use kvdb_testsuite::{Coverage, Fixture, Store, Test};
use tokio::sync::OnceCell;

use crate::Tier;
use crate::harness::tables::RunsOn;
use crate::harness::tags::Tag;
use crate::stores::{UNITS, Unit, Way};

/// A store on servers: how tests start and reach them.
#[derive(Debug)]
pub struct Servers {
    /// The tested configurations. The usual one comes first, and has the name of the backend as its label.
    pub(crate) setups: &'static [Setup],
    /// Starts a server with stock settings. Those of the other tests make elections and sessions short.
    pub(crate) stock: fn() -> io::Result<Cluster>,
    /// The shortest TTL that the servers of the other tests grant.
    pub(crate) ttl_min: Duration,
    /// Returns the URI of the usual configuration at a port of the loopback device.
    pub(crate) uri: fn(u16) -> String,
    /// A URI that only lacks the path of an authority's certificate at its end.
    pub(crate) uri_with_ca: &'static str,
    /// Whether the lock of a dead holder stays closed for one more TTL.
    pub has_lock_delay: bool,
}

/// Returns the stores that processes share over a network, by the names of their backends.
pub fn names() -> impl Iterator<Item = &'static str> {
    UNITS.iter().filter(|unit| unit.servers().is_some()).map(|unit| unit.factory.name)
}

/// Returns the servers of one of the [`names`].
///
/// # Panics
/// For another name.
#[must_use]
pub fn servers(store: &str) -> &'static Servers {
    Unit::of(store).servers().unwrap_or_else(|| panic!("{store} has no servers"))
}

/// Starts a server of a store.
///
/// # Errors
/// If the server does not serve in time.
pub fn start(store: &str) -> io::Result<Cluster> {
    (servers(store).setups[0].start)(false)
}

/// Returns a server of a store that all tests of this process share. Each test uses a domain of its own, and none may
/// restart or compact the server.
///
/// # Errors
/// As [`start`].
pub fn shared(store: &str) -> io::Result<Arc<Cluster>> {
    // Each store has its own lock, so that the start of its server does not delay the tests of other stores.
    type Slot = Mutex<Option<Arc<Cluster>>>;
    static SERVERS: LazyLock<BTreeMap<&str, Slot>> =
        LazyLock::new(|| names().map(|name| (name, Slot::default())).collect());
    let mut slot = SERVERS[store].lock().unwrap_or_else(PoisonError::into_inner);
    match &*slot {
        Some(cluster) => Ok(Arc::clone(cluster)),
        None => Ok(Arc::clone(slot.insert(Arc::new(start(store)?)))),
    }
}

pub(crate) type Login = Vec<(&'static str, String)>;

/// One configuration of a store on real servers.
#[derive(Debug)]
pub(crate) struct Setup {
    /// The text at the end of its tests' names. It begins with the name of the backend.
    pub(crate) label: &'static str,
    /// The name of its server in `fetch.sh`.
    pub(crate) server: &'static str,
    /// The first tier that tests this configuration.
    pub(crate) tier: Tier,
    /// Starts servers. The argument is `true` if a test restarts them.
    pub(crate) start: fn(bool) -> io::Result<Cluster>,
    /// The options that a client needs besides the endpoints.
    pub(crate) options: fn(&Cluster) -> io::Result<Login>,
    pub(crate) unsupported: &'static [&'static str],
    /// The capabilities that its user may not use.
    pub(crate) denied: Capabilities,
    pub(crate) lock_layout: LockLayout,
    /// Which tests of the backend it runs.
    pub(crate) backend: Coverage,
    /// Which groups of tests of the engine it runs.
    pub(crate) engine: &'static [RunsOn],
    pub(crate) runs: fn(&Test) -> bool,
}

/// The domain of each test begins with this. Users with few rights may only use these keys.
pub(crate) const PREFIX: &str = "test-";
pub(crate) const USER: (&str, &str) = ("suite", "only its prefix");

/// Keys, values and single calls. Chapter 2 is left out, because batched puts share a revision.
pub(crate) fn depends_on_batches(test: &Test) -> bool {
    ["1.", "3."].iter().any(|chapter| test.name.starts_with(chapter))
}

pub(crate) fn as_user() -> Login {
    vec![("username", USER.0.to_owned()), ("password", USER.1.to_owned())]
}

/// Only redb keeps the remaining time of a lease over a restart (6.8). Servers restart the time of every lease with a
/// new leader.
pub(crate) fn without_kept_leases(test: &Test) -> bool {
    !test.name.starts_with("6.8 ")
}

fn is_one_of(test: &Test, statements: &[&str]) -> bool {
    test.number().is_some_and(|number| statements.contains(&number))
}

/// Whether a test may fail because its calls reach different members of a cluster: races, fresh reads, pages, watches.
pub(crate) fn depends_on_members(test: &Test) -> bool {
    const STATEMENTS: &[&str] = &[
        "2.1", "3.2", "3.3", "3.13", "4.5", "4.8", "5.5", "6.4", "6.7", "6.9", "7.2", "7.5", "7.6", "7.7", "7.9",
        "9.1", "10.2",
    ];
    is_one_of(test, STATEMENTS)
}

/// Whether a test may fail because the user has few rights. Together they send every kind of request.
pub(crate) fn depends_on_rights(test: &Test) -> bool {
    const STATEMENTS: &[&str] = &[
        "1.4", "3.2", "3.9", "4.3", "4.5", "5.5", "6.1", "6.7", "6.9", "6.10", "7.1", "7.7", "8.1", "8.5", "8.6",
        "9.1", "10.5", "13.13", "13.14",
    ];
    is_one_of(test, STATEMENTS)
}

/// A store on real servers. Tests share one cluster, unless they restart or compact it.
#[derive(Debug)]
pub struct Network {
    factory: &'static BackendFactory,
    setup: &'static Setup,
    shared: OnceCell<Arc<Running>>,
    /// Clusters that a test has used alone, for the next such test. Starting one costs a second of processor time.
    idle: Idle,
}

type Idle = Arc<Mutex<Vec<Arc<Running>>>>;

/// A running cluster, and the options that a client of it needs besides the endpoints.
#[derive(Debug)]
struct Running {
    cluster: Arc<Cluster>,
    login: Login,
}

/// The store of one test.
#[derive(Debug)]
struct On {
    factory: &'static BackendFactory,
    servers: Arc<Running>,
    /// Where the servers are returned, if the test has used them alone.
    idle: Option<Idle>,
    /// The proxies between the clients and the servers, if the test breaks connections.
    proxies: OnceCell<Arc<Vec<Proxy>>>,
}

impl Network {
    /// Returns the configurations of a store, the usual one first.
    pub(crate) fn ways(factory: &'static BackendFactory, servers: &Servers) -> Vec<Way> {
        let way = |setup: &'static Setup| {
            let store = Arc::new(Self { factory, setup, shared: OnceCell::new(), idle: Idle::default() });
            Way { store, backend: setup.backend, engine: setup.engine }
        };
        servers.setups.iter().map(way).collect()
    }

    async fn servers(
        &self,
        start: impl FnOnce(&Setup) -> io::Result<Arc<Cluster>> + Send + 'static,
    ) -> Result<Arc<Running>> {
        let setup = self.setup;
        blocking(move || {
            let cluster = start(setup)?;
            Ok(Arc::new(Running { login: (setup.options)(&cluster)?, cluster }))
        })
        .await
    }
}

/// Runs blocking work for servers on another thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other).and_then(|done| done);
    done.map_err(|source| Error::new(ErrorKind::Internal, "the servers of the test failed").with_source(source))
}

#[async_trait]
impl Store for Network {
    fn name(&self) -> &'static str {
        self.factory.name
    }

    fn capabilities(&self) -> Capabilities {
        self.factory.capabilities - self.setup.denied
    }

    fn limits(&self) -> Limits {
        Limits { ttl_min: servers(self.name()).ttl_min, ..(self.factory.limits)() }
    }

    fn unsupported(&self) -> &'static [&'static str] {
        self.setup.unsupported
    }

    fn leases_recreate_keys(&self) -> bool {
        !self.factory.capabilities.contains(Capabilities::SHARED_LEASES)
    }

    fn label(&self) -> String {
        self.setup.label.to_owned()
    }

    fn lock_layout(&self) -> LockLayout {
        self.setup.lock_layout
    }

    fn runs(&self, test: &Test) -> bool {
        !Tag::NotOnServers.is_on(test) && (self.setup.runs)(test)
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        let name = self.name();
        let start = move |setup: &Setup| {
            if setup.label == name { shared(setup.label) } else { Ok(Arc::new((setup.start)(false)?)) }
        };
        let servers = self.shared.get_or_try_init(|| self.servers(start)).await?;
        Ok(Box::new(On { factory: self.factory, servers: Arc::clone(servers), idle: None, proxies: OnceCell::new() }))
    }

    async fn exclusive_fixture(&self) -> Result<Box<dyn Fixture>> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let servers = match idle {
            Some(servers) => servers,
            None => self.servers(|setup| Ok(Arc::new((setup.start)(true)?))).await?,
        };
        Ok(Box::new(On {
            factory: self.factory,
            servers,
            idle: Some(Arc::clone(&self.idle)),
            proxies: OnceCell::new(),
        }))
    }
}

#[async_trait]
impl Fixture for On {
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        // A test may ask for a recovery delay.
        let login =
            self.servers.login.iter().filter(|(name, _)| *name != "recovery_delay" || options.get(name).is_none());
        let options = login.fold(options.clone(), |options, (name, value)| options.set(name, value));
        let options =
            if self.factory.name == "etcdv3" { kvdb_test_helpers::with_long_etcd_timeouts(options) } else { options };
        let mut endpoints = self.servers.cluster.endpoints();
        for (endpoint, proxy) in
            endpoints.iter_mut().zip(self.proxies.get().into_iter().flat_map(|proxies| proxies.iter()))
        {
            let host = endpoint.rsplit_once(':').map_or("", |(host, _)| host);
            *endpoint = format!("{host}:{}", proxy.port());
        }
        (self.factory.connect)(endpoints, options).await
    }

    async fn cut(&self) -> Result<bool> {
        if let Some(proxies) = self.proxies.get() {
            let proxies = Arc::clone(proxies);
            blocking(move || proxies.iter().try_for_each(|proxy| proxy.cut().and_then(|()| proxy.heal()))).await?;
            return Ok(true);
        }
        let cluster = Arc::clone(&self.servers.cluster);
        let start =
            move || cluster.members().iter().map(|member| Proxy::start(member.port())).collect::<io::Result<_>>();
        self.proxies.get_or_try_init(|| async { blocking(start).await.map(Arc::new) }).await?;
        Ok(true)
    }

    async fn restart(&self) -> Result<()> {
        if self.idle.is_none() {
            return Err(Error::new(ErrorKind::Internal, "other tests use these servers too"));
        }
        let cluster = Arc::clone(&self.servers.cluster);
        blocking(move || cluster.restart()).await
    }
}

impl Drop for On {
    fn drop(&mut self) {
        // Running that a test has stopped cannot be used again.
        if let Some(idle) = &self.idle
            && self.servers.cluster.members().iter().all(|member| member.is_alive())
        {
            idle.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&self.servers));
        }
    }
}
