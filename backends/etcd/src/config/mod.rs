//! The options of a handle.

pub(crate) mod environment;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvdb_core::options::{Secret, duration};
use kvdb_core::{Limits, Options, Result};
use kvdb_net::{TlsOptions, invalid};
use rustls::ClientConfig;
use serde::Deserialize;

/// The options of an etcd store. Start from the default, set the fields that you need, and call [`EtcdConfig::open`].
/// All options are checked before anything is connected.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct EtcdConfig {
    /// The user name; needs `password`.
    pub username: Option<String>,
    /// The password of `username`.
    pub password: Option<Secret>,
    /// A PEM file with the CA certificates that verify the servers. Default: the system's trusted CAs.
    pub ca_file: Option<String>,
    /// An alias for `ca_file` that portworx/kvdb also accepts. It takes precedence if both are set.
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
    /// Disables verification of server certificates. Cannot be combined with a CA file. Use it only in tests: anybody
    /// on the network path could read and modify the traffic.
    pub insecure_skip_verify: bool,
    /// The name that the servers' certificates must have. Default: the host of the endpoint.
    pub server_name: Option<String>,
    /// Ignored, and accepted only for compatibility with portworx/kvdb. Idempotent calls are retried until their deadline.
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
    /// How often an idle watch requests a progress notification. Default 5 s.
    #[serde(with = "duration")]
    pub watch_progress_interval: Duration,
    /// The servers' `--max-request-bytes`, which determines the size limits for values and transactions. Default 1.5 MiB.
    pub max_request_bytes: usize,
    /// The servers' `--max-txn-ops`. Each operation reserves 64 bytes of a request. Default 128.
    pub max_txn_ops: usize,
    /// Whether concurrent puts share transactions. Default `false`.
    pub batch: bool,
    /// The `timeout` that you pass to [`Handle::open`](kvdb_core::Handle::open). Here it limits logins. Default 10 s.
    #[serde(skip)]
    pub timeout: Duration,
    /// A file that contains the password, in place of `password`. It is read again if the server rejects the password.
    #[serde(skip)]
    pub password_file: Option<PathBuf>,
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
    /// Returns `InvalidConfig` if an option is unknown or has an invalid value.
    pub(crate) fn read(options: &Options) -> Result<Self> {
        let mut config: Self = options.backend_config()?;
        config.timeout = kvdb_net::timeout(options, config.timeout)?;
        config.password_file = options.password_file().map(Path::to_owned);
        Ok(config)
    }

    /// Returns a copy whose `password` was read from `password_file`, if that is set.
    pub(crate) fn read_password_file(&self) -> Result<Self> {
        let password = kvdb_net::password(self.password.as_ref(), self.password_file.as_deref())?;
        Ok(Self { password, ..self.clone() })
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

    /// Returns the name of a TLS-only option that is set, if any.
    pub(crate) fn tls_option(&self) -> Option<&'static str> {
        self.tls_options().given().or_else(|| self.client_cert_auth.then_some("client_cert_auth"))
    }

    /// Loads and validates the TLS files.
    ///
    /// # Errors
    /// Returns `InvalidConfig` with the option's name and a suggested fix.
    pub(crate) fn tls(&self) -> Result<ClientConfig> {
        let is_set = |path: &Option<String>| path.as_ref().is_some_and(|path| !path.is_empty());
        if self.client_cert_auth && !is_set(&self.cert_file) && !is_set(&self.cert_key_file) {
            return Err(invalid("`client_cert_auth` needs a certificate to show: set `cert_file` and `cert_key_file`"));
        }
        let mut config = self.tls_options().client_config()?;
        config.alpn_protocols.push(b"h2".to_vec());
        Ok(config)
    }

    /// Checks the duration options.
    ///
    /// # Errors
    /// Returns `InvalidConfig`, naming the option, if a duration is zero.
    pub(crate) fn check_durations(&self) -> Result<()> {
        let durations = [
            (self.dial_timeout, "dial_timeout"),
            (self.keep_alive_time, "keep_alive_time"),
            (self.keep_alive_timeout, "keep_alive_timeout"),
            (self.watch_progress_interval, "watch_progress_interval"),
        ];
        match durations.iter().find(|(duration, _)| duration.is_zero()) {
            Some((_, name)) => Err(invalid(format!("`{name}` must be longer than 0; remove it to use the default"))),
            None => Ok(()),
        }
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

    /// Returns the bytes that a request needs in addition to its keys and values.
    fn overhead_bytes(&self) -> usize {
        self.max_txn_ops.saturating_mul(OP_BYTES).saturating_add(HEAD_BYTES)
    }

    /// Checks that the size limits leave room for the longest key with a value, and for a lock's writes.
    ///
    /// # Errors
    /// Returns `InvalidConfig`, naming the option, if a limit is out of range.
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

/// The default of etcd's `--max-request-bytes` (1.5 MiB). It limits a request's size as encoded in etcd's log.
pub(crate) const REQUEST_BYTES: usize = 1536 << 10;
/// The overhead reserved per op, excluding its key and value. The actual overhead is at most about 50 bytes.
const OP_BYTES: usize = 64;
/// The overhead reserved per request, for fields such as the user name.
const HEAD_BYTES: usize = 8 << 10;
/// The maximum key size. etcd has no separate limit for keys. This limit lets the longest key and the longest value fit
/// in one request.
const KEY_BYTES: usize = 64 << 10;
/// etcd's `--max-txn-ops`, 128 unless set. It applies to compares, `then` and `otherwise` separately.
pub(crate) const BATCH_OPS: usize = 128;
/// etcd's own bound (`lease.MaxLeaseTTL`).
pub(crate) const TTL_MAX: Duration = Duration::from_secs(9_000_000_000);
/// How long a lease may outlive its TTL. The leader checks for expired leases every 500 ms. No lease expires during an
/// election, which takes one to two election timeouts (1 s by default). A new leader restarts every lease's TTL.
const TTL_SLACK: Duration = Duration::from_secs(3);
