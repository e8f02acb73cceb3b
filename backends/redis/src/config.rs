//! The options of the store, its endpoints and its limits.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::options::{boolean, duration, warn_of_conflict};
use kvdb_core::{Limits, Options, Result, Secret};
use kvdb_net::{Connector, Credential, DEFAULT_TIMEOUT, Endpoint, Lookups, TlsOptions, invalid, parse_endpoints};
use parking_lot::Mutex;
use serde::Deserialize;

/// How long a Sentinel's hello message counts. Sentinels send one every 2 s, so one may be lost:
/// <https://valkey.io/topics/sentinel/#sentinels-and-replicas-auto-discovery>.
pub(crate) const HELLO_MAX_AGE: Duration = Duration::from_secs(5);

/// The options of a store in Redis or Valkey. Start from the default, set the fields that you need, and call
/// [`RedisConfig::open`].
///
/// # The server's clock
/// Leases and the recovery delay use the server's wall clock. If it steps back, a lease lasts at most one extra TTL, and a
/// recovery delay in progress restarts. If it steps forward, both end that much earlier. If the clock was once far ahead and
/// the server also loses writes, fencing tokens can repeat.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RedisConfig {
    /// The user. Default: `default`.
    pub username: Option<String>,
    /// The password of the user.
    pub password: Option<Secret>,
    /// A file that contains the password, in place of `password`. It is read again if the server rejects the password.
    #[serde(skip)]
    pub password_file: Option<PathBuf>,
    /// The number of the database. Default 0.
    pub db: u32,
    /// The prefix of the store's Redis keys. Default `kvdb:`.
    pub prefix: String,
    /// How long to refuse new locks after the server may have lost writes. Zero disables the delay. Default 16 s.
    ///
    /// Any other value must be at least 100 ms. Use the same value in every process: if it differs from the one that the store
    /// recorded at its last restart or failover, the handle logs a warning and waits for the longer of the two.
    #[serde(with = "duration")]
    pub recovery_delay: Duration,
    /// When a missing store is created.
    pub create: Create,
    /// Vouches that the server's `maxmemory-policy` cannot evict the store. If INFO does not show the policy, kvdb needs this
    /// to create a store. Default `false`.
    pub assume_no_eviction: bool,
    /// Whether to use TLS. Setting any other TLS option also enables it.
    pub tls: bool,
    /// A PEM file with the CAs that sign the servers' certificates. Default: the system's trusted CAs.
    pub ca_file: Option<PathBuf>,
    /// A PEM file of the client's certificate; needs [`RedisConfig::cert_key_file`].
    pub cert_file: Option<PathBuf>,
    /// A PEM file of the private key of [`RedisConfig::cert_file`].
    pub cert_key_file: Option<PathBuf>,
    /// The name that the servers' certificates must have. Default: the host of the endpoint.
    pub server_name: Option<String>,
    /// Accepts any certificate. Only for tests.
    pub insecure_skip_verify: bool,
    /// How long connecting and logging in may take. Default 5 s.
    #[serde(with = "duration")]
    pub dial_timeout: Duration,
    /// The primary's name in Sentinel. If it is set, the endpoints are Sentinels.
    ///
    /// If exactly half of the listed Sentinels confirm the primary, reads and writes work, but new leases time out and held
    /// locks expire. With fewer, a write that was already sent fails as `Ambiguous`, and other calls time out.
    pub master_name: Option<String>,
    /// The Sentinel user. Default: `default`.
    pub sentinel_username: Option<String>,
    /// The Sentinel password. Default: the servers' credentials, if the Sentinels require a login.
    pub sentinel_password: Option<Secret>,
    /// A file that contains the Sentinel password.
    pub sentinel_password_file: Option<PathBuf>,
    /// Whether to check that a Sentinel is in contact with its peers, if it is the only one configured or only half of them
    /// reply. Default `true`.
    ///
    /// A healthy Sentinel can fail the check. If it runs alone with a quorum of 2, run `SENTINEL SET NAME quorum 1` there. If it
    /// remembers dead peers, run `SENTINEL RESET NAME`. Unlike disabling the check, these fixes keep locks exclusive.
    pub sentinel_quorum_check: bool,
    /// The history's size limit, at least 1 MiB. The store records it. Default: an eighth of `maxmemory`, clamped to between
    /// 4 and 16 MiB.
    pub history_bytes: Option<u64>,
    /// Whether the calls on each key run in the order in which they began. Default `false`.
    pub batch: bool,
    /// The `timeout` that you pass to [`Handle::open`](kvdb_core::Handle::open). Here it decides whether a slow DNS
    /// lookup is reported as `Timeout` or as `Unavailable`. Default 10 s.
    #[serde(skip)]
    pub timeout: Duration,
}

/// When a missing store is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub enum Create {
    /// At the first call: `create=true`.
    #[default]
    #[serde(rename = "true")]
    AtOnce,
    /// At the first write: `create=on-write`. Until then the store reads as empty.
    #[serde(rename = "on-write")]
    OnWrite,
    /// Never: `create=false`.
    #[serde(rename = "false")]
    Never,
}

impl Default for RedisConfig {
    fn default() -> Self {
        Self {
            username: None,
            password: None,
            password_file: None,
            db: 0,
            prefix: "kvdb:".to_owned(),
            recovery_delay: Duration::from_secs(16),
            create: Create::default(),
            assume_no_eviction: false,
            tls: false,
            ca_file: None,
            cert_file: None,
            cert_key_file: None,
            server_name: None,
            insecure_skip_verify: false,
            dial_timeout: Duration::from_secs(5),
            master_name: None,
            sentinel_username: None,
            sentinel_password: None,
            sentinel_password_file: None,
            sentinel_quorum_check: true,
            history_bytes: None,
            batch: false,
            timeout: DEFAULT_TIMEOUT,
        }
    }
}

impl RedisConfig {
    /// Returns a copy whose `password` was read from `password_file`, if that is set.
    pub(crate) fn read_password_file(&self) -> Result<Self> {
        let password = kvdb_net::password(self.password.as_ref(), self.password_file.as_deref())?;
        Ok(Self { password, ..self.clone() })
    }
}

/// Tuning options of redis-py, go-redis and ioredis, which may appear in a URL that is shared with those clients.
const IGNORED: &str = "socket_timeout socket_connect_timeout socket_keepalive retry_on_timeout health_check_interval \
    max_connections decode_responses encoding client_name protocol ssl_check_hostname read_timeout write_timeout max_retries \
    min_retry_backoff max_retry_backoff pool_fifo pool_size pool_timeout min_idle_conns max_idle_conns max_active_conns \
    conn_max_idle_time conn_max_lifetime idle_timeout max_conn_age family";

pub(crate) fn settings(endpoints: &[String], options: &Options) -> Result<Settings> {
    if options.get("db").is_some_and(|db| db.trim().parse::<u32>().is_err()) {
        return Err(invalid(
            "`db`, the path of a URI, is the number of a database; for a domain, write `?domain=myapp`",
        ));
    }
    let config = RedisConfig {
        password_file: options.password_file().map(Path::to_owned),
        timeout: kvdb_net::timeout(options, DEFAULT_TIMEOUT)?,
        ..own_options(options.clone()).backend_config()?
    };
    Settings::new(endpoints, config)
}

/// Translates other clients' URL options. If both names are set, kvdb's name wins, except that `ssl=true` always enables TLS.
fn own_options(mut options: Options) -> Options {
    if let Some(wanted) = options.get("ssl_cert_reqs") {
        let skips = ["none", "cert_none"].contains(&&*wanted.to_lowercase());
        let disagrees = |name| options.get(name).and_then(boolean) == Some(!skips);
        let has_own = options.get("insecure_skip_verify").is_some();
        if disagrees("insecure_skip_verify") {
            warn_of_conflict("insecure_skip_verify", "ssl_cert_reqs");
        } else if !has_own && disagrees("skip_verify") {
            let [used, ignored] =
                if skips { ["ssl_cert_reqs", "skip_verify"] } else { ["skip_verify", "ssl_cert_reqs"] };
            warn_of_conflict(used, ignored);
        }
        if skips && !has_own {
            options = options.set("skip_verify", true);
        }
    }
    if options.get("ssl").and_then(boolean) == Some(true) {
        options = options.set("tls", true);
    }
    for (theirs, ours) in [
        ("ssl", "tls"),
        ("ssl_ca_certs", "ca_file"),
        ("ssl_certfile", "cert_file"),
        ("ssl_keyfile", "cert_key_file"),
        ("skip_verify", "insecure_skip_verify"),
        ("virtual_host", "db"),
    ] {
        if let Some((own, other)) = options.get(ours).zip(options.get(theirs))
            && boolean(own).ok_or(own) != boolean(other).ok_or(other)
        {
            warn_of_conflict(ours, theirs);
        }
        let value = options.get(ours).or(options.get(theirs)).map(str::to_owned);
        options = value.into_iter().fold(options.except(&[theirs]), |options, value| options.set(ours, value));
    }
    IGNORED.split(' ').fold(options.except(&["ssl_cert_reqs"]), Options::without)
}

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    Tcp(Endpoint),
    Unix(PathBuf),
}

impl Address {
    /// Parses an address that this server has announced. A missing host means this server's host.
    pub(crate) fn announced(&self, host: &str, port: &str) -> Result<Self> {
        let (own, tls) = match self {
            Self::Tcp(endpoint) => (endpoint.host.as_str(), endpoint.tls),
            Self::Unix(_) => ("localhost", false),
        };
        let host = if ["", "?"].contains(&host) { own } else { host.trim_matches(['[', ']']) };
        let port = port.parse().map_err(|_| invalid("the server has announced an address without a port"))?;
        Ok(Self::Tcp(Endpoint { host: host.to_owned(), port, tls }))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(endpoint) => f.write_str(&endpoint.authority()),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

/// The checked options of a handle.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) config: RedisConfig,
    pub(crate) addresses: Vec<Address>,
    pub(crate) connector: Connector,
    pub(crate) lookups: Lookups,
    /// Kept apart from `lookups`, because a minority of the Sentinels delays nothing.
    pub(crate) sentinel_lookups: Lookups,
    /// The likely cause to report if the current connection attempt times out.
    pub(crate) silence: Mutex<Option<String>>,
    pub(crate) password: Option<Credential>,
    pub(crate) sentinel_password: Option<Credential>,
    /// The Redis keys, in the order that the script takes.
    pub(crate) keys: [String; 7],
}

impl Settings {
    /// Returns how long an old primary can confirm this handle's keep-alives after a failover. The store waits that much longer than
    /// the recovery delay, for which holders trust them.
    pub(crate) const fn blind_time(&self) -> Duration {
        let has_one_sentinel = self.config.master_name.is_some() && self.addresses.len() == 1;
        if has_one_sentinel && !self.config.recovery_delay.is_zero() { HELLO_MAX_AGE } else { Duration::ZERO }
    }

    /// Runs a step of a connection attempt within `dial_timeout`.
    pub(crate) async fn within_dial<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        kvdb_net::within_option("`dial_timeout`", self.connector.timeout, step).await
    }

    pub(crate) fn new(endpoints: &[String], mut config: RedisConfig) -> Result<Self> {
        let password = config.password.clone().filter(|password| !password.reveal().is_empty());
        if password.is_none() && config.username.as_deref().is_some_and(|name| !["", "default"].contains(&name)) {
            return Err(invalid(
                "the user needs a password: write `redis://user:password@host`, or `redis://:password@host` without a user",
            ));
        }
        kvdb_net::check_recovery_delay(config.recovery_delay)?;
        if config.history_bytes.is_some_and(|bytes| !(1 << 20..=1 << 30).contains(&bytes)) {
            return Err(invalid("invalid `history_bytes`; expected 1048576 (1 MiB) to 1073741824 (1 GiB)"));
        }
        if config.prefix.contains("{}") {
            return Err(invalid("`prefix` contains `{}`, with which a cluster would split the store: remove it"));
        }
        let files = TlsOptions {
            ca_file: config.ca_file.as_deref(),
            cert_file: config.cert_file.as_deref(),
            cert_key_file: config.cert_key_file.as_deref(),
            server_name: config.server_name.as_deref(),
            insecure_skip_verify: config.insecure_skip_verify,
            ..TlsOptions::default()
        };
        let mut tls = config.tls || files.given().is_some();
        let mut addresses = Vec::new();
        let mut hosts = Vec::new();
        for endpoint in endpoints {
            let (scheme, place) = endpoint.split_once("://").unwrap_or(("tcp", endpoint));
            match scheme.to_ascii_lowercase().as_str() {
                _ if place.starts_with('/') => addresses.push(Address::Unix(place.into())),
                "tcp" | "http" | "redis" | "valkey" => hosts.push(place.to_owned()),
                "sentinel" if config.master_name.is_some() => hosts.push(place.to_owned()),
                "sentinel" => return Err(invalid("name the primary: `redis+sentinel://host1,host2,host3/NAME`")),
                "tls" | "tcp+tls" | "https" | "rediss" | "valkeys" => {
                    tls = true;
                    hosts.push(place.to_owned());
                }
                _ => return Err(invalid("an endpoint has an unknown scheme: write redis://, or rediss:// for TLS")),
            }
        }
        // The path of a URI is `NAME` or `NAME/DB`.
        if let Some(path) = config.master_name.take() {
            let (name, db) = path.split_once('/').unwrap_or((&path, ""));
            if !db.is_empty() {
                let db = db.parse().ok().filter(|db| [0, *db].contains(&config.db));
                config.db = db.ok_or_else(|| invalid("the path is `NAME` or `NAME/DB`; name only one database"))?;
            }
            config.master_name = Some(name.to_owned());
        }
        let sentinel_password = match (&config.sentinel_password, &config.sentinel_password_file) {
            (None, None) => None,
            (Some(password), None) => Some(Credential::new(password.clone(), None)),
            (None, Some(file)) => Some(Credential::from_file(file)?),
            _ => return Err(invalid("set `sentinel_password` or `sentinel_password_file`, not both")),
        };
        if addresses.is_empty() || !hosts.is_empty() {
            let port = if config.master_name.is_some() { 26379 } else { 6379 };
            addresses.extend(parse_endpoints(&hosts, tls, port)?.into_iter().map(Address::Tcp));
        } else if tls {
            return Err(invalid("a Unix socket has no TLS: remove the options of TLS"));
        }
        Ok(Self {
            addresses,
            connector: Connector {
                tls: tls.then(|| files.client_config()).transpose()?.map(Arc::new),
                server_name: files.server_name()?,
                timeout: config.dial_timeout,
            },
            lookups: Lookups::new(config.dial_timeout),
            sentinel_lookups: Lookups::new(config.dial_timeout),
            silence: Mutex::default(),
            password: password.map(|password| Credential::new(password, config.password_file.clone())),
            sentinel_password,
            // The part in braces puts all keys into one slot of a cluster.
            keys: ["header", "entries", "names", "log", "leases", "deadlines", "attached"]
                .map(|name| format!("{}{{store}}:{name}", config.prefix)),
            config,
        })
    }

    pub(crate) fn log_key(&self) -> &str {
        let [_, _, _, log, ..] = &self.keys;
        log
    }
}

pub(crate) const TTL_MIN: Duration = Duration::from_millis(1);
pub(crate) const TTL_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

/// These limits keep each script call below 20 ms of server time. The script enforces further limits.
pub(crate) const fn limits() -> Limits {
    Limits {
        key_bytes: 2048,
        value_bytes: 512 << 10,
        batch_ops: 512,
        batch_bytes: 1 << 20,
        leases_per_batch: 512,
        ttl_known: true,
        ttl_min: TTL_MIN,
        ttl_max: Some(TTL_MAX),
        ttl_granularity: Duration::from_millis(1),
        // Each call first ends expired leases, and a handle with watches makes a call every second.
        ttl_slack: Duration::from_secs(2),
    }
}
