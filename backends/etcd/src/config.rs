use std::path::{Path, PathBuf};
use std::time::Duration;

use kvdb_core::options::{Secret, duration};
use kvdb_core::{Limits, Options, Result};
use kvdb_net::{TlsOptions, invalid};
use rustls::ClientConfig;
use serde::Deserialize;

/// The options of an etcd store. All are checked before anything is connected.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EtcdConfig {
    /// The user name; needs `password`.
    pub username: Option<String>,
    /// The password of `username`.
    pub password: Option<Secret>,
    /// A PEM file of the authorities that sign the servers' certificates. Default: the authorities that the system
    /// trusts.
    pub ca_file: Option<String>,
    /// The same under the name that portworx/kvdb also accepts. It wins over `ca_file`.
    pub trusted_ca_file: Option<String>,
    /// A PEM file of the client's certificate, with all intermediate certificates; needs `cert_key_file`.
    pub cert_file: Option<String>,
    /// A PEM file of the private key of `cert_file`.
    pub cert_key_file: Option<String>,
    /// Whether servers require a client certificate. With `true`, `cert_file` and `cert_key_file` must be set.
    pub client_cert_auth: bool,
    /// `http` or `https`: the scheme of endpoints without one. Default: `https` if any TLS option is set, otherwise
    /// `http`.
    pub transport_scheme: Option<String>,
    /// Accepts any certificate of a server. Cannot be combined with a CA file. Only for tests: anybody on the network
    /// path could read and change everything.
    pub insecure_skip_verify: bool,
    /// The name that the servers' certificates must have. Default: the host of the endpoint.
    pub server_name: Option<String>,
    /// Has no effect. It is accepted because portworx/kvdb has it. Calls that are safe to repeat are repeated until
    /// their deadline.
    pub retry_count: Option<i64>,
    /// How long one attempt to connect to one endpoint may take, TLS included. Default 2 s.
    #[serde(with = "duration")]
    pub dial_timeout: Duration,
    /// How long a connection with open calls or watches may be silent before a ping is sent. Default 5.5 s. etcd closes
    /// the connections of clients that ping more often than its `--grpc-keepalive-min-time`, which is 5 s by default.
    #[serde(with = "duration")]
    pub keep_alive_time: Duration,
    /// How long the reply to a ping or a health check may take before the connection counts as broken. Default 2 s.
    #[serde(with = "duration")]
    pub keep_alive_timeout: Duration,
    /// How often a quiet watch requests its progress. Default 5 s.
    #[serde(with = "duration")]
    pub watch_progress_interval: Duration,
    /// The servers' `--max-request-bytes`, from which the limits of values and transactions follow. Default 1.5 MiB.
    pub max_request_bytes: usize,
    /// The servers' `--max-txn-ops`. Each operation reserves 64 bytes of a request. Default 128.
    pub max_txn_ops: usize,
    /// Whether concurrent puts and gets share transactions. Only a handle from a URI or [`Options`] does that.
    pub(crate) batch: bool,
    /// The option `timeout`, which every store has. It limits authenticating and asking for the version.
    #[serde(skip)]
    pub(crate) timeout: Duration,
    /// The file from which `password` was read.
    #[serde(skip)]
    pub(crate) password_file: Option<PathBuf>,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            username: None,
            password: None,
            ca_file: None,
            trusted_ca_file: None,
            cert_file: None,
            cert_key_file: None,
            client_cert_auth: false,
            transport_scheme: None,
            insecure_skip_verify: false,
            server_name: None,
            retry_count: None,
            dial_timeout: Duration::from_secs(2),
            keep_alive_time: Duration::from_millis(5500),
            keep_alive_timeout: Duration::from_secs(2),
            watch_progress_interval: Duration::from_secs(5),
            max_request_bytes: REQUEST_BYTES,
            max_txn_ops: BATCH_OPS,
            batch: false,
            timeout: Duration::from_secs(10),
            password_file: None,
        }
    }
}

impl EtcdConfig {
    /// Reads a store's options.
    ///
    /// # Errors
    /// `InvalidConfig` for an unknown name or an invalid value.
    pub(crate) fn read(options: &Options) -> Result<Self> {
        let mut config: Self = options.backend_config()?;
        config.timeout = kvdb_net::timeout(options, config.timeout)?;
        config.password_file = options.password_file().map(Path::to_owned);
        Ok(config)
    }

    pub(crate) fn tls_options(&self) -> TlsOptions<'_> {
        TlsOptions {
            ca_file: self.ca_file.as_deref().map(Path::new),
            trusted_ca_file: self.trusted_ca_file.as_deref().map(Path::new),
            cert_file: self.cert_file.as_deref().map(Path::new),
            cert_key_file: self.cert_key_file.as_deref().map(Path::new),
            server_name: self.server_name.as_deref(),
            insecure_skip_verify: self.insecure_skip_verify,
        }
    }

    /// Returns the name of an option that only TLS needs, if one is set.
    pub(crate) fn tls_option(&self) -> Option<&'static str> {
        self.tls_options().given().or_else(|| self.client_cert_auth.then_some("client_cert_auth"))
    }

    /// Reads and checks the files of TLS.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option and the next step.
    pub(crate) fn tls(&self) -> Result<ClientConfig> {
        let is_set = |path: &Option<String>| path.as_ref().is_some_and(|path| !path.is_empty());
        if self.client_cert_auth && !is_set(&self.cert_file) && !is_set(&self.cert_key_file) {
            return Err(invalid("`client_cert_auth` needs a certificate to show: set `cert_file` and `cert_key_file`"));
        }
        let mut config = self.tls_options().client_config()?;
        config.alpn_protocols.push(b"h2".to_vec());
        Ok(config)
    }

    /// Refuses durations of 0.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option.
    pub(crate) fn check_durations(&self) -> Result<()> {
        [
            (self.dial_timeout, "dial_timeout"),
            (self.keep_alive_time, "keep_alive_time"),
            (self.keep_alive_timeout, "keep_alive_timeout"),
            (self.watch_progress_interval, "watch_progress_interval"),
        ]
        .into_iter()
        .try_for_each(|(duration, name)| match duration.is_zero() {
            true => Err(invalid(format!("`{name}` must be longer than 0; remove it to use the default"))),
            false => Ok(()),
        })
    }

    /// Returns the store's limits, with the shortest TTL that etcd accepts.
    pub(crate) fn limits(&self) -> Limits {
        let batch_bytes = self.max_request_bytes.saturating_sub(self.overhead_bytes());
        Limits {
            key_bytes: KEY_BYTES,
            value_bytes: batch_bytes.saturating_sub(KEY_BYTES),
            batch_ops: self.max_txn_ops,
            batch_bytes,
            leases_per_batch: self.max_txn_ops,
            ttl_known: true,
            ttl_min: Duration::from_secs(1),
            ttl_max: Some(TTL_MAX),
            ttl_granularity: Duration::from_secs(1),
            ttl_slack: TTL_SLACK,
        }
    }

    /// The bytes of a request besides its keys and values.
    fn overhead_bytes(&self) -> usize {
        self.max_txn_ops.saturating_mul(OP_BYTES).saturating_add(HEAD_BYTES)
    }

    /// Refuses sizes that leave no room for the longest key with a value, or for the writes of a lock.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option.
    pub(crate) fn check_sizes(&self) -> Result<()> {
        let (ops, least) = (self.max_txn_ops, self.overhead_bytes().saturating_add(2 * KEY_BYTES));
        if !(16..=1 << 20).contains(&ops) {
            return Err(invalid("`max_txn_ops` is from 16 to 1048576"));
        }
        if !(least..=1 << 30).contains(&self.max_request_bytes) {
            return Err(invalid(format!(
                "`max_request_bytes` is from {least} to 1073741824 if `max_txn_ops` is {ops}"
            )));
        }
        Ok(())
    }
}

/// The most bytes of a request, as encoded in etcd's log: its `--max-request-bytes`, 1.5 MiB unless set.
pub(crate) const REQUEST_BYTES: usize = 1536 << 10;
/// The bytes of an op besides its key and value: at most about 50.
const OP_BYTES: usize = 64;
/// The bytes of a request besides its ops, such as the user's name.
const HEAD_BYTES: usize = 8 << 10;
/// The most bytes of a key. etcd has no limit for keys alone. With this one, the longest key and the longest value fit
/// in one request.
const KEY_BYTES: usize = 64 << 10;
/// etcd's `--max-txn-ops`, 128 unless set. It applies to compares, `then` and `otherwise` separately.
pub(crate) const BATCH_OPS: usize = 128;
/// etcd's own bound (`lease.MaxLeaseTTL`).
pub(crate) const TTL_MAX: Duration = Duration::from_secs(9_000_000_000);
/// The leader looks for expired leases every 500 ms. No lease ends during an election, which takes one to two election
/// timeouts (1 s by default). A new leader restarts the time of every lease.
const TTL_SLACK: Duration = Duration::from_secs(3);
