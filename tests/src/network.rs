//! Stores on real servers, in all tested configurations.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use kvdb_core::registry::BackendFactory;
use kvdb_core::{Backend, Capabilities, Error, ErrorKind, Limits, LockLayout, Options, Result};
use kvdb_servers::{
    Cluster, Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, Proxy, ZooKeeper, ZooKeeperSetup,
};
use kvdb_testsuite::{Coverage, Fixture, Store, Test};
use tokio::sync::OnceCell;

/// Many tests use this server at once from one address, so it allows more connections than a stock one.
fn shared_consul() -> ConsulSetup {
    ConsulSetup::default().config(serde_json::json!({"limits": {"http_max_conns_per_client": 2000}}))
}

/// As [`shared_consul`]. It also keeps fewer than its last 500 writes in memory, since many tests write values of 1 MB.
fn shared_zookeeper() -> ZooKeeperSetup {
    ZooKeeperSetup::default().max_client_cnxns(0).config("commitLogCount=50")
}

/// Returns the usual configuration of each store on servers.
fn usual_ways() -> impl Iterator<Item = &'static Way> {
    WAYS.iter().filter(|way| way.label == way.factory.name)
}

/// Returns the stores that processes share over a network, by the names of their backends.
pub fn names() -> impl Iterator<Item = &'static str> {
    usual_ways().map(|way| way.label)
}

fn usual_way(store: &str) -> io::Result<&'static Way> {
    let unknown = || format!("no store on servers is called {store:?}; there are {:?}", names().collect::<Vec<_>>());
    usual_ways().find(|way| way.label == store).ok_or_else(|| io::Error::other(unknown()))
}

/// Starts a server of a store.
///
/// # Errors
/// If the store is not one of the [`names`], or if the server does not serve in time.
pub fn start(store: &str) -> io::Result<Cluster> {
    (usual_way(store)?.start)(false)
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
    let mut slot = SERVERS[usual_way(store)?.label].lock().unwrap_or_else(PoisonError::into_inner);
    match &*slot {
        Some(cluster) => Ok(Arc::clone(cluster)),
        None => Ok(Arc::clone(slot.insert(Arc::new(start(store)?)))),
    }
}

type Login = Vec<(&'static str, String)>;

/// One configuration of a store on real servers.
#[derive(Debug)]
struct Way {
    /// The text at the end of its tests' names.
    label: &'static str,
    /// The store's name in `./test` and `KVDB_TEST_STORES`.
    store: &'static str,
    /// The name of its server in `fetch.sh`.
    server: &'static str,
    factory: &'static BackendFactory,
    /// Starts servers. The argument is `true` if a test restarts them.
    start: fn(bool) -> io::Result<Cluster>,
    /// The options that a client needs besides the endpoints.
    options: fn(&Cluster) -> io::Result<Login>,
    unsupported: &'static [&'static str],
    lock_layout: LockLayout,
    /// Which tests of the backend it runs.
    backend: Coverage,
    /// Which tests of the engine it runs.
    engine: Coverage,
    runs: fn(&Test) -> bool,
}

/// The domain of each test begins with this. Users with few rights may only use these keys.
const PREFIX: &str = "test-";
const USER: (&str, &str) = ("suite", "only its prefix");

const ETCD: Way = Way {
    label: "etcdv3",
    store: "etcd",
    server: "etcd",
    factory: &kvdb_etcd::FACTORY,
    start: |_| Ok(Etcd::start(EtcdSetup::default())?.cluster),
    options: |_| Ok(Vec::new()),
    unsupported: &[],
    lock_layout: LockLayout::Kvdb,
    backend: Coverage::Whole,
    engine: Coverage::Whole,
    runs: without_kept_leases,
};

const CONSUL: Way = Way {
    label: "consul",
    store: "consul",
    server: "consul",
    factory: &kvdb_consul::FACTORY,
    engine: Coverage::EachStatement,
    start: |restarts| {
        let setup = shared_consul();
        Ok(Consul::start(if restarts { setup.durable() } else { setup })?.cluster)
    },
    unsupported: &[
        "get at",
        "list at",
        "lease_info",
        "compact",
        "add_user",
        "remove_user",
        "grant_user_access",
        "revoke_user_access",
        "list_users",
        "txn version",
        "defragment",
    ],
    ..ETCD
};

const ZOOKEEPER: Way = Way {
    label: "zookeeper",
    store: "zookeeper",
    server: "zookeeper",
    factory: &kvdb_zookeeper::FACTORY,
    start: |_| Ok(ZooKeeper::start(shared_zookeeper())?.cluster),
    unsupported: &[
        "get at",
        "list at",
        "put ttl",
        "lease_info",
        "compact",
        "add_user",
        "remove_user",
        "grant_user_access",
        "revoke_user_access",
        "list_users",
        "defragment",
    ],
    ..ETCD
};

const POSTGRES: Way = Way {
    label: "postgres",
    store: "postgres",
    server: "postgres",
    factory: &kvdb_postgres::FACTORY,
    engine: Coverage::EachStatement,
    start: |_| Ok(Postgres::start(PostgresSetup::default())?.cluster),
    options: |_| {
        Ok(vec![
            ("username", Postgres::OWNER.0.to_owned()),
            ("database", "postgres".to_owned()),
            ("history_revisions", "100000".to_owned()),
        ])
    },
    unsupported: crate::WITHOUT_USERS_AND_MEMBERS,
    ..ETCD
};

/// All stores on servers. The usual configuration of each store comes first, and has the name of its backend as its label.
static WAYS: &[Way] = &[
    ETCD,
    Way {
        label: "etcdv3 of three",
        start: |_| Ok(Etcd::start(EtcdSetup::default().nodes(3))?.cluster),
        backend: Coverage::EachStatement,
        engine: Coverage::Nothing,
        runs: depends_on_members,
        ..ETCD
    },
    // Contract 11.3.
    Way {
        label: "etcdv3 as a user",
        start: |_| etcd_with_user(),
        options: |_| Ok(as_user()),
        backend: Coverage::EachStatement,
        engine: Coverage::EachStatement,
        runs: depends_on_rights,
        ..ETCD
    },
    Way {
        label: "etcdv3 with lock_layout=etcd",
        lock_layout: LockLayout::Etcd,
        backend: Coverage::Nothing,
        runs: in_etcds_layout,
        ..ETCD
    },
    Way {
        label: "etcdv3 with lock_layout=portworx",
        lock_layout: LockLayout::Portworx,
        backend: Coverage::Nothing,
        // That test deletes only the queue of a lock, but here the lock also has the Go library's key.
        runs: |test| in_etcds_layout(test) && !test.name.starts_with("8.7 a second release"),
        ..ETCD
    },
    Way {
        label: "etcdv3 with batch=true",
        options: |_| Ok(vec![("batch", "true".to_owned())]),
        backend: Coverage::EachStatement,
        engine: Coverage::Nothing,
        runs: depends_on_batches,
        ..ETCD
    },
    CONSUL,
    Way {
        label: "consul with batch=true",
        options: |_| Ok(vec![("batch", "true".to_owned())]),
        backend: Coverage::EachStatement,
        engine: Coverage::Nothing,
        runs: depends_on_batches,
        ..CONSUL
    },
    Way {
        label: "consul of three",
        // The timeouts are long, so that no leader is replaced because many tests share a small machine.
        start: |_| {
            let patient = serde_json::json!({"limits": {"http_max_conns_per_client": 2000}, "performance": {"raft_multiplier": 4}});
            Ok(Consul::start(shared_consul().nodes(3).config(patient))?.cluster)
        },
        backend: Coverage::EachStatement,
        engine: Coverage::Nothing,
        runs: depends_on_members,
        ..CONSUL
    },
    Way {
        label: "consul with a token",
        start: |restarts| {
            let setup = shared_consul().acl();
            Ok(Consul::start(if restarts { setup.durable() } else { setup })?.cluster)
        },
        options: |cluster| Ok(vec![("acl_token", cluster.token_for_prefix(PREFIX)?)]),
        backend: Coverage::EachStatement,
        engine: Coverage::EachStatement,
        runs: depends_on_rights,
        ..CONSUL
    },
    ZOOKEEPER,
    Way {
        label: "zookeeper of three",
        start: |_| Ok(ZooKeeper::start(shared_zookeeper().nodes(3))?.cluster),
        backend: Coverage::EachStatement,
        engine: Coverage::Nothing,
        runs: depends_on_members,
        ..ZOOKEEPER
    },
    // This user creates every znode for itself only.
    Way {
        label: "zookeeper as a user",
        options: |_| Ok(as_user()),
        backend: Coverage::EachStatement,
        engine: Coverage::EachStatement,
        runs: depends_on_rights,
        ..ZOOKEEPER
    },
    // The layout for other programs matters for keys, values, transactions, lists and watches.
    Way {
        label: "zookeeper plain",
        options: |_| Ok(vec![("layout", "plain".to_owned())]),
        backend: Coverage::EachStatement,
        engine: Coverage::EachStatement,
        runs: |test| {
            ["1.", "2.", "3.", "4.", "5.", "7."].iter().any(|chapter| test.name.starts_with(chapter))
                && !NOT_PLAIN.contains(&test.name)
        },
        ..ZOOKEEPER
    },
    // Its events have no zxid. That matters for watches and for large lists.
    Way {
        label: "zookeeper 3.8",
        server: "zookeeper-3.8",
        start: |_| Ok(ZooKeeper::start(shared_zookeeper().version_3_8())?.cluster),
        engine: Coverage::Nothing,
        runs: |test| test.name.starts_with("5.") || test.name.starts_with("7."),
        ..ZOOKEEPER
    },
    POSTGRES,
];

/// Keys, values and single calls. Chapter 2 is left out, because batched puts share a revision.
fn depends_on_batches(test: &Test) -> bool {
    ["1.", "3."].iter().any(|chapter| test.name.starts_with(chapter))
}

fn as_user() -> Login {
    vec![("username", USER.0.to_owned()), ("password", USER.1.to_owned())]
}

/// Only redb keeps the remaining time of a lease over a restart (6.8). Servers restart the time of every lease with a
/// new leader.
fn without_kept_leases(test: &Test) -> bool {
    !test.name.starts_with("6.8 ")
}

fn is_one_of(test: &Test, statements: &[&str]) -> bool {
    test.number().is_some_and(|number| statements.contains(&number))
}

/// Whether a test may fail because its calls reach different members of a cluster: races, fresh reads, pages, watches.
fn depends_on_members(test: &Test) -> bool {
    const STATEMENTS: &[&str] = &[
        "2.1", "3.2", "3.3", "3.13", "4.5", "4.8", "5.5", "6.4", "6.7", "6.9", "7.2", "7.5", "7.6", "7.7", "7.9",
        "9.1", "10.2",
    ];
    is_one_of(test, STATEMENTS)
}

/// Whether a test may fail because the user has few rights. Together they send every kind of request.
fn depends_on_rights(test: &Test) -> bool {
    const STATEMENTS: &[&str] = &[
        "1.4", "3.2", "3.9", "4.3", "4.5", "5.5", "6.1", "6.7", "6.9", "6.10", "7.1", "7.7", "8.1", "8.5", "8.6",
        "9.1", "10.5", "13.13", "13.14",
    ];
    is_one_of(test, STATEMENTS)
}

/// Whether a test of locks also holds in etcd's layout. Other tests check promises of kvdb's own layout, or use its
/// keys and its shared lease.
fn in_etcds_layout(test: &Test) -> bool {
    const OWN_LAYOUT: &[&str] = &[
        "8.1 a free lock takes one call",
        "8.4 an enqueue that arrives after",
        "8.5 lost() resolves when the store reports the loss",
        "8.8 lost: ",
        "8.10 ",
        "8.11 ",
        "8.12 ",
        "8.13 ",
    ];
    test.name.starts_with("8.") && !OWN_LAYOUT.iter().any(|name| test.name.starts_with(name))
}

/// Tests of statements that do not hold in ZooKeeper's plain layout. The notes in the contract explain why.
const NOT_PLAIN: &[&str] = &[
    // No znode can have such keys.
    "1.1 keys that differ only in their slashes are different keys",
    "1.2 control characters can be in a key",
    "1.2 keys that are not UTF-8 can be used by their listed names",
    "1.2 all text works",
    "1.3 a domain is a literal prefix",
    "1.3 the key that is named like the domain's prefix is outside",
    "1.4 a prefix is a directory to every verb",
    "1.4 the empty prefix is the whole domain",
    "1.4 ranges have the bounds that were given",
    "1.4 watches of prefixes and ranges only deliver their own keys",
    "3.9 delete_tree returns the number of deleted keys and deletes nothing else",
    "3.9 without DELETE_RANGE it works in pages, each atomic",
    "4.1 keys are spelled as everywhere, reserved and impossible ones refused",
    "4.5 a Tx reads its own writes and shows nothing before its commit",
    "5.1 enumerate is sorted by the bytes of the keys, Action Get",
    "5.3 keys returns first-level names, sorted, without duplicates",
    // Every znode is a key, and a znode with children cannot be deleted.
    "1.5 a key has a value and children at once",
    "1.5 implicit parents are no keys",
    "2.4 a deleted pair has its old value and created revision and the deletion's revision",
    "3.1 get returns the pair or nothing",
    "3.3 without LINEARIZABLE_READS plain reads still work",
    "3.8 delete returns the old pair, and refuses an absent key",
    "4.2 a value compare on an absent key is false, also !=",
    "4.3 without NATIVE_TXN absent keys compare alike",
    "7.1 key, tree and range watches deliver puts and deletes of their target only",
];

/// One server with users. One user may only access its prefix.
fn etcd_with_user() -> io::Result<Cluster> {
    let etcd = Etcd::start(EtcdSetup::default().auth())?;
    let (name, password) = USER;
    for arguments in [
        vec!["user", "add", &format!("{name}:{password}")],
        vec!["role", "add", name],
        vec!["role", "grant-permission", name, "--prefix=true", "readwrite", PREFIX],
        vec!["user", "grant-role", name, name],
    ] {
        let output = etcd.etcdctl(&arguments)?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("etcdctl {arguments:?}: {text}")));
        }
    }
    Ok(etcd.cluster)
}

/// A store on real servers. Tests share one cluster, unless they restart or compact it.
#[derive(Debug)]
pub struct Network {
    way: &'static Way,
    shared: OnceCell<Arc<Servers>>,
    /// Clusters that a test has used alone, for the next such test. Starting one costs a second of processor time.
    idle: Idle,
}

type Idle = Arc<Mutex<Vec<Arc<Servers>>>>;

/// A running cluster, and the options that a client of it needs besides the endpoints.
#[derive(Debug)]
struct Servers {
    cluster: Arc<Cluster>,
    login: Login,
}

/// The store of one test.
#[derive(Debug)]
struct On {
    way: &'static Way,
    servers: Arc<Servers>,
    /// Where the servers are returned, if the test has used them alone.
    idle: Option<Idle>,
    /// The proxies between the clients and the servers, if the test breaks connections.
    proxies: OnceCell<Arc<Vec<Proxy>>>,
}

impl Network {
    /// Returns the names of the stores on servers, as `KVDB_TEST_STORES` has them.
    pub(crate) fn stores() -> impl Iterator<Item = &'static str> {
        usual_ways().map(|way| way.store)
    }

    /// Returns the store and the server that a test with this label needs. The label of a mirror has two stores.
    pub(crate) fn servers_of(label: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
        let is_on = |way: &&Way| label.split(" to ").any(|side| side.starts_with(way.label) || side == way.store);
        WAYS.iter().filter(is_on).map(|way| (way.store, way.server))
    }

    /// Returns the configurations of the store or backend with this name, the usual one first.
    pub(crate) fn ways(name: &str) -> impl Iterator<Item = crate::Way> {
        let ways = WAYS.iter().filter(move |way| way.store == name || way.factory.name == name);
        ways.map(|way| {
            let store = Arc::new(Self { way, shared: OnceCell::new(), idle: Idle::default() });
            crate::Way { store, backend: way.backend, engine: way.engine }
        })
    }

    async fn servers(
        &self,
        start: impl FnOnce(&Way) -> io::Result<Arc<Cluster>> + Send + 'static,
    ) -> Result<Arc<Servers>> {
        let way = self.way;
        blocking(move || {
            let cluster = start(way)?;
            Ok(Arc::new(Servers { login: (way.options)(&cluster)?, cluster }))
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
        self.way.factory.name
    }

    fn capabilities(&self) -> Capabilities {
        // On etcd only root may compact. For other users the call returns PermissionDenied.
        let denied = if self.way.label == "etcdv3 as a user" { Capabilities::COMPACT } else { Capabilities::empty() };
        self.way.factory.capabilities - denied
    }

    fn limits(&self) -> Limits {
        let limits = (self.way.factory.limits)();
        // The servers of the tests grant shorter TTLs than their defaults.
        if [ETCD.label, POSTGRES.label].contains(&self.name()) {
            limits
        } else {
            Limits { ttl_min: Duration::from_secs(1), ..limits }
        }
    }

    fn unsupported(&self) -> &'static [&'static str] {
        self.way.unsupported
    }

    fn leases_recreate_keys(&self) -> bool {
        self.name() == ZOOKEEPER.label
    }

    fn label(&self) -> String {
        self.way.label.to_owned()
    }

    fn lock_layout(&self) -> LockLayout {
        self.way.lock_layout
    }

    fn runs(&self, test: &Test) -> bool {
        // That bound is the engine's, so the stores in this process prove it. It takes 64 MiB of writes.
        !test.name.starts_with("9.6 a collector is bounded") && (self.way.runs)(test)
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        let start = |way: &Way| {
            if way.label == way.factory.name { shared(way.label) } else { Ok(Arc::new((way.start)(false)?)) }
        };
        let servers = self.shared.get_or_try_init(|| self.servers(start)).await?;
        Ok(Box::new(On { way: self.way, servers: Arc::clone(servers), idle: None, proxies: OnceCell::new() }))
    }

    async fn exclusive_fixture(&self) -> Result<Box<dyn Fixture>> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let servers = match idle {
            Some(servers) => servers,
            None => self.servers(|way| Ok(Arc::new((way.start)(true)?))).await?,
        };
        Ok(Box::new(On { way: self.way, servers, idle: Some(Arc::clone(&self.idle)), proxies: OnceCell::new() }))
    }
}

#[async_trait]
impl Fixture for On {
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        let login = self.servers.login.iter();
        let options = login.fold(options.clone(), |options, (name, value)| options.set(name, value));
        let mut endpoints = self.servers.cluster.endpoints();
        for (endpoint, proxy) in
            endpoints.iter_mut().zip(self.proxies.get().into_iter().flat_map(|proxies| proxies.iter()))
        {
            let host = endpoint.rsplit_once(':').map_or("", |(host, _)| host);
            *endpoint = format!("{host}:{}", proxy.port());
        }
        (self.way.factory.connect)(endpoints, options).await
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
        // Servers that a test has stopped cannot be used again.
        if let Some(idle) = &self.idle
            && self.servers.cluster.members().iter().all(|member| member.is_alive())
        {
            idle.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&self.servers));
        }
    }
}
