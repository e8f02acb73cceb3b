//! Opens a store by name or by URI.

use kvdb_core::registry::{BackendFactory, Environment};
use kvdb_core::{Error, ErrorKind, Handle, Operation, Options, Result};

use crate::uri::StoreUri;
use crate::{linked, password};

/// Opens a store by name. All keys of the handle are below `domain`. When it waits for the server: see [`connect`].
///
/// For a `Vec<String>` of endpoints, a map of options or a configuration file, use [`StoreConfig`](crate::StoreConfig).
///
/// [`crate::backends`] returns the known names; those of portworx/kvdb work, too. Without endpoints, the default of the store
/// is used: localhost, or a private store in memory. A user without a password gets the one in the file `password_file`, or
/// in the environment variable `KVDB_PASSWORD`. With the option `read_env=true`, the environment variables of the store's own tools, such as
/// `PGPASSWORD`, fill the options that are not set.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// use kvdb::prelude::*;
///
/// let kv = kvdb::new("mem", "app", &[], Options::new()).await?;
/// kv.put("a", "1").await?;
/// # Ok(()) }
/// ```
///
/// Call it inside of a tokio runtime with a timer. The handle works as long as this runtime exists; its calls may be awaited
/// anywhere. Later calls return `Closed`. A current-thread runtime runs only inside of its `block_on`: while it is idle, calls
/// return `Timeout`. So open a `static` handle in a multi-thread runtime that is never dropped.
///
/// # Errors
/// `UnknownBackend` with the known names and the missing cargo feature; `InvalidConfig` for wrong options, before anything is
/// opened; errors of the store itself.
///
/// # Cancel safety
/// If the future is dropped, nothing stays open.
pub async fn new(name: &str, domain: &str, endpoints: &[&str], options: Options) -> Result<Handle> {
    let endpoints = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
    open(name, domain, endpoints, options).await
}

/// Opens a store by its URI. Without a user, it does not wait for the server: the first call does.
///
/// Import `kvdb::prelude::*`, too: most calls of the handle are methods of traits.
///
/// With a user, etcd must reply within the option `timeout`; otherwise this call fails. To wait for any store here, set the
/// option `connect_wait`.
///
/// | URI | store |
/// |---|---|
/// | `mem:` | in memory, only for this handle |
/// | `mem:name` | in memory, shared by all handles of this process with this name |
/// | `redb:app.redb`, `redb:///var/lib/app.redb?domain=myapp` | a file |
/// | `redb:app.redb?shared=true` | a file that the processes of this machine share |
/// | `etcd://h1,h2:2379/myapp?username=me` | a cluster, with the domain `myapp` |
/// | `etcd+https://h1/myapp?ca_file=/etc/etcd/ca.pem` | the same with TLS |
/// | `postgres://me@h1/mydb?domain=myapp` | the database `mydb`, with the domain `myapp` |
/// | `redis://h1/2?domain=myapp`, `rediss://h1`, `unix:///run/redis.sock` | Redis or Valkey: the database 2; with TLS; by a socket |
///
/// The URI contains the options and the domain. Consul (`consul://`) and ZooKeeper (`zk://`) have the same form as etcd.
/// [`StoreUri`] has the rules.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// let kv = kvdb::connect("mem:?timeout=3s").await?;
/// # drop(kv); Ok(()) }
/// ```
///
/// # Errors
/// The errors of [`new`]; `InvalidConfig` for an invalid URI.
///
/// # Cancel safety
/// As [`new`].
#[doc(alias = "open")]
pub async fn connect(uri: &str) -> Result<Handle> {
    connect_with(uri, Options::new()).await
}

/// Opens a store by its URI, with more options. The URI wins if both have an option, so an app can set its defaults here. The
/// option `domain` sets the domain.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// use kvdb::Options;
///
/// let kv = kvdb::connect_with("mem:", Options::new().on_fatal(|error| eprintln!("{error}"))).await?;
/// # drop(kv); Ok(()) }
/// ```
///
/// # Errors
/// The errors of [`connect`].
///
/// # Cancel safety
/// As [`new`].
pub async fn connect_with(uri: &str, options: Options) -> Result<Handle> {
    let (parsed, options) = read(uri, options).map_err(|error| error.with_operation(Operation::Connect))?;
    let factory = parsed.conventions().factory;
    let domain = options.get("domain").unwrap_or_default().to_owned();
    let opened = open(factory.name, &domain, parsed.endpoints(), options.except(&["domain"])).await;
    opened.map_err(|error| named(crate::uri_hints::explain(uri, error), factory))
}

fn read(uri: &str, options: Options) -> Result<(StoreUri, Options)> {
    let uri = StoreUri::parse(uri)?;
    let options = uri.options_over(options);
    Ok((uri, options))
}

pub(crate) async fn open(name: &str, domain: &str, endpoints: Vec<String>, options: Options) -> Result<Handle> {
    linked::register_wrappers()?;
    let factory = linked::find(name).map_err(|error| error.with_operation(Operation::Connect))?;
    let opened = async {
        let options = complete(factory, &endpoints, options)?;
        Handle::connect(factory, endpoints, domain, &options).await
    };
    opened.await.map_err(|error| named(error, factory))
}

/// Adds the password, and with `read_env=true` the settings that the store's own tools read from the environment.
fn complete(factory: &'static BackendFactory, endpoints: &[String], options: Options) -> Result<Options> {
    let read_env = options.get("read_env").map_or(Ok(false), |text| text.to_ascii_lowercase().parse());
    let read_env = read_env.map_err(|_| Error::new(ErrorKind::InvalidConfig, "`read_env` is true or false"))?;
    let options = password::fill(options.except(&["read_env"]))?;
    if !read_env {
        return Ok(options);
    }
    // The environment may name a user or a password file.
    password::fill((linked::conventions(factory).environment)(endpoints, options, &Environment::of_process())?)
}

fn named(error: Error, factory: &BackendFactory) -> Error {
    error.with_operation(Operation::Connect).with_backend(factory.name)
}

/// The version of a store. Returned by [`version`] and [`version_at`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Version {
    /// The name of the API in portworx/kvdb, such as `etcdv3`.
    pub api: &'static str,
    /// The version of the server.
    pub server: String,
}

/// Returns the version of the store behind the first endpoint of a URI. Opens no handle.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// println!("{}", kvdb::version_at("mem:", kvdb::Options::new()).await?.server);
/// # Ok(()) }
/// ```
///
/// # Errors
/// The errors of [`connect`].
///
/// # Cancel safety
/// If the future is dropped, nothing is left.
pub async fn version_at(uri: &str, options: Options) -> Result<Version> {
    let (uri, options) = read(uri, options).map_err(|error| error.with_operation(Operation::Connect))?;
    let endpoint = uri.endpoints().into_iter().next().unwrap_or_default();
    version(uri.conventions().factory.name, &endpoint, options.except(&["domain"])).await
}

/// Returns the version of the store behind one endpoint. Opens no handle. The name `etcd-kv` of portworx/kvdb asks etcd, too.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// let version = kvdb::version("mem", "", kvdb::Options::new()).await?;
/// assert_eq!(version.api, "memv1");
/// # Ok(()) }
/// ```
///
/// # Errors
/// The errors of [`new`].
///
/// # Cancel safety
/// If the future is dropped, nothing is left.
pub async fn version(name: &str, url: &str, options: Options) -> Result<Version> {
    let name = if name == linked::ETCD_V2 { "etcdv3" } else { name };
    let factory = linked::find(name).map_err(|error| error.with_operation(Operation::Connect))?;
    let asked = async {
        let endpoints = Vec::from_iter((!url.is_empty()).then(|| url.to_owned()));
        let options = complete(factory, &endpoints, options)?;
        Handle::version_of(factory, url, options).await
    };
    let server = asked.await.map_err(|error| named(error, factory))?;
    Ok(Version { api: factory.api, server })
}
