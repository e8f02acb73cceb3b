//! The options of a handle.

pub(crate) mod environment;
pub(crate) mod scope;

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvdb_core::options::{duration, names};
use kvdb_core::{Limits, Options, Result, Secret};
use kvdb_net::{Endpoint, TlsOptions, invalid, parse_endpoints, uses_tls};
use serde::Deserialize;

use crate::config::scope::Scope;
use crate::protocol::sizes::{KEY_BYTES, Sizes};

/// The longest TTL of a session. No setting changes it.
pub(crate) const LONGEST: Duration = Duration::from_secs(24 * 3600);
/// The bounds of a TTL with Consul's default settings.
pub(crate) const BOUNDS: (Duration, Duration) = (Duration::from_secs(10), LONGEST);

/// The options of a Consul store. A URI or [`Options`] can set more, which the manual lists.
/// [`FACTORY.open`](kvdb_core::registry::BackendFactory::open) opens a backend with any option.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsulConfig {
    /// The ACL token that every request carries.
    pub acl_token: Option<Secret>,
    /// A PEM file with the CA certificates that verify the agents. Default: the system's trusted CAs.
    pub ca_file: Option<PathBuf>,
    /// A PEM file of the client's certificate; needs [`ConsulConfig::cert_key_file`].
    pub cert_file: Option<PathBuf>,
    /// A PEM file of the private key of [`ConsulConfig::cert_file`].
    pub cert_key_file: Option<PathBuf>,
    /// The name that the agents' certificates must have, such as `server.dc1.consul`. Default: the host of the
    /// endpoint.
    pub server_name: Option<String>,
    /// portworx/kvdb's name for [`ConsulConfig::server_name`].
    pub ca_auth_address: Option<String>,
    /// Accepts any certificate of an agent. Only for tests.
    pub insecure_skip_verify: bool,
    /// `http` or `https`, for endpoints without a scheme.
    pub transport_scheme: Option<String>,
    /// The datacenter that stores the keys. Default: the agent's own.
    pub datacenter: Option<String>,
    /// How long connecting may take. Default 5 s.
    #[serde(with = "duration")]
    pub dial_timeout: Duration,
    /// How long the agent holds a watch's blocking query when nothing changes, from 1 s to 10 minutes. If the store is
    /// restored between two queries, a watch notices after this duration. A query times out after 1.5 times this
    /// duration. A watch on large values waits with queries that return no values. Default 5 s.
    #[serde(with = "duration")]
    pub watch_wait: Duration,
    /// The maximum bytes per second that a watch reads while its directory keeps changing. Consul sends the whole directory
    /// for each change. With the default of 8 MiB, a 2 MiB directory is read four times a second. 0 means no limit.
    pub watch_rate: u32,
}

impl Default for ConsulConfig {
    fn default() -> Self {
        Self {
            acl_token: None,
            ca_file: None,
            cert_file: None,
            cert_key_file: None,
            server_name: None,
            ca_auth_address: None,
            insecure_skip_verify: false,
            transport_scheme: None,
            datacenter: None,
            dial_timeout: Duration::from_secs(5),
            watch_wait: Duration::from_secs(5),
            watch_rate: 8 << 20,
        }
    }
}

impl ConsulConfig {
    fn tls_options(&self) -> Result<TlsOptions<'_>> {
        let server_name = match (self.server_name.as_deref(), self.ca_auth_address.as_deref()) {
            (Some(one), Some(other)) if one != other => {
                return Err(invalid(
                    "`server_name` and `ca_auth_address` are two names of one option, and have different values: set only one",
                ));
            }
            (one, other) => one.or(other),
        };
        Ok(TlsOptions {
            // `insecure_skip_verify` overrides `ca_file`.
            ca_file: self.ca_file.as_deref().filter(|_| !self.insecure_skip_verify),
            cert_file: self.cert_file.as_deref(),
            cert_key_file: self.cert_key_file.as_deref(),
            server_name,
            insecure_skip_verify: self.insecure_skip_verify,
            ..TlsOptions::default()
        })
    }

    /// Parses the endpoints, and returns the TLS options if the endpoints use HTTPS.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the options or endpoints are invalid or inconsistent.
    pub(crate) fn servers(&self, endpoints: &[String]) -> Result<(Vec<Endpoint>, Option<TlsOptions<'_>>)> {
        if self.dial_timeout.is_zero() {
            return Err(invalid("`dial_timeout` is zero"));
        }
        if !(Duration::from_secs(1)..=Duration::from_secs(600)).contains(&self.watch_wait) {
            return Err(invalid("`watch_wait` is from 1 s to 10 minutes"));
        }
        let options = self.tls_options()?;
        let tls = uses_tls(endpoints, self.transport_scheme.as_deref(), options.given())?;
        let endpoints = parse_endpoints(endpoints, tls, if tls { 8501 } else { 8500 })?;
        Ok((endpoints, tls.then_some(options)))
    }

    /// Returns the store's limits. `bounds` is the minimum and maximum TTL, or `None` if no server has reported them yet.
    pub(crate) fn limits(bounds: Option<(Duration, Duration)>, sizes: &Sizes) -> Limits {
        let (ttl_min, ttl_max) = bounds.unwrap_or(BOUNDS);
        Limits {
            key_bytes: KEY_BYTES,
            value_bytes: sizes.value_bytes(),
            // Each write takes two operations. A batch of deletions needs one more for its marker.
            batch_ops: (sizes.max_txn_ops - 1) / 2,
            batch_bytes: sizes.payload_bytes() + KEY_BYTES,
            // Each put may attach its key to another session.
            leases_per_batch: (sizes.max_txn_ops - 1) / 2,
            ttl_known: bounds.is_some(),
            ttl_min,
            ttl_max: Some(ttl_max),
            ttl_granularity: Duration::from_millis(1),
            // Servers can expire a session up to one TTL late. Allow for that at the minimum TTL, and as much again for
            // the network.
            ttl_slack: ttl_min.saturating_mul(2),
        }
    }
}

/// All options. New ones go here, because applications can construct [`ConsulConfig`] with a struct literal.
#[derive(Clone, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    #[serde(skip)]
    config: ConsulConfig,
    /// A file with the ACL token. It is reloaded when the token is rejected.
    pub(crate) acl_token_file: Option<PathBuf>,
    /// The node that sessions belong to.
    pub(crate) session_node: Option<String>,
    /// Whether a lock's next holder must wait out the lock delay if the previous holder's session ended early.
    pub(crate) lock_delay: bool,
    /// Whether concurrent puts and gets share transactions.
    pub(crate) batch: bool,
    /// The path below which a gateway serves Consul.
    pub(crate) path_prefix: String,
    /// The user for a gateway's basic authentication.
    pub(crate) username: Option<String>,
    pub(crate) password: Option<Secret>,
    /// The file from which `password` was read.
    #[serde(skip)]
    pub(crate) password_file: Option<PathBuf>,
    #[serde(skip)]
    pub(crate) scope: Scope,
    #[serde(skip)]
    pub(crate) sizes: Sizes,
    /// The `timeout` option.
    #[serde(skip)]
    pub(crate) timeout: Duration,
}

impl Settings {
    pub(crate) fn read(options: &Options) -> Result<Self> {
        const USER: [&str; 2] = ["username", "password"];
        let mut others = [names::<Self>(), names::<Scope>(), names::<Sizes>()].concat();
        others.retain(|name| !USER.contains(name));
        let rest = options.clone().except(&others);
        // A user set under portworx/kvdb's option names is meant for Consul itself and must be rejected (contract 13.20).
        // `for_local_use` ignores only those names, so an error here may come from a gateway user, which `ConsulConfig`
        // must not see. Any other error recurs below.
        let rest = match rest.for_local_use().backend_config::<ConsulConfig>() {
            Ok(_) => rest,
            Err(_) => rest.except(&USER),
        };
        Ok(Self {
            config: rest.backend_config()?,
            password_file: options.password_file().map(Path::to_owned),
            scope: options.backend_config::<Scope>()?.checked()?,
            sizes: options.backend_config::<Sizes>()?.checked()?,
            timeout: kvdb_net::timeout(options, kvdb_net::DEFAULT_TIMEOUT)?,
            ..options.backend_config()?
        })
    }
}

impl From<&ConsulConfig> for Settings {
    fn from(config: &ConsulConfig) -> Self {
        Self {
            config: config.clone(),
            acl_token_file: None,
            session_node: None,
            lock_delay: true,
            batch: false,
            path_prefix: String::new(),
            username: None,
            password: None,
            password_file: None,
            scope: Scope::default(),
            sizes: Sizes::default(),
            timeout: kvdb_net::DEFAULT_TIMEOUT,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::from(&ConsulConfig::default())
    }
}

impl Deref for Settings {
    type Target = ConsulConfig;

    fn deref(&self) -> &ConsulConfig {
        &self.config
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::ErrorKind;

    use super::*;

    #[test]
    fn the_port_follows_from_the_scheme() {
        let plain = ConsulConfig::default();
        let named = ConsulConfig { server_name: Some("server.dc1.consul".into()), ..plain.clone() };
        for (config, endpoint, expected) in [
            (&plain, "h1", "http://h1:8500"),
            (&plain, "https://h1/", "https://h1:8501"),
            (&plain, "https://h1:443", "https://h1:443"),
            (&named, "h1", "https://h1:8501"),
        ] {
            let (endpoints, tls) = config.servers(&[endpoint.to_owned()]).unwrap();
            assert_eq!((endpoints[0].to_string(), tls.is_some()), (expected.to_owned(), endpoints[0].tls));
        }
    }

    #[test]
    fn wrong_options_are_refused_before_any_connection() {
        let plain = ConsulConfig::default;
        for (config, expected) in [
            (ConsulConfig { server_name: Some("a".into()), ca_auth_address: Some("b".into()), ..plain() }, "differ"),
            (ConsulConfig { watch_wait: Duration::from_millis(1), ..plain() }, "watch_wait"),
            (ConsulConfig { dial_timeout: Duration::ZERO, ..plain() }, "dial_timeout"),
        ] {
            let error = config.servers(&[]).unwrap_err();
            assert_eq!(*error.kind(), ErrorKind::InvalidConfig, "{error:?}");
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn the_names_of_the_go_library_work_and_the_token_is_not_shown() {
        let options = Options::new()
            .set("ACLToken", "hunter2")
            .set("CAAuthAddress", "server.dc1.consul")
            .set("InsecureSkipVerify", "true")
            .set("TransportScheme", "https")
            .set("watch_wait", "30s");
        let config: ConsulConfig = options.backend_config().unwrap();
        assert_eq!(config.acl_token.as_ref().map(Secret::reveal), Some("hunter2"));
        assert_eq!(config.watch_wait, Duration::from_secs(30));
        assert!(config.insecure_skip_verify && !format!("{config:?}").contains("hunter2"));
        let (_, tls) = config.servers(&[]).unwrap();
        assert_eq!(tls.unwrap().server_name, Some("server.dc1.consul"));
        let error = Options::new().set("acl_tokn", "x").backend_config::<ConsulConfig>().unwrap_err();
        assert!(error.to_string().contains("acl_token"), "{error}");
    }
}
