//! The options of a handle.

pub(crate) mod environment;
pub(crate) mod scope;
mod sizes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvdb_core::options::{duration, names};
use kvdb_core::{Limits, Options, Result, Secret};
use kvdb_net::{Endpoint, TlsOptions, invalid, parse_endpoints, uses_tls};
use serde::Deserialize;

use crate::config::scope::Scope;
use crate::config::sizes::{DEFAULT_OPS, KEY_BYTES};
use crate::protocol::DEFAULT_BYTES;

/// The longest TTL of a session. No setting changes it.
pub(crate) const LONGEST: Duration = Duration::from_hours(24);
/// The bounds of a TTL with Consul's default settings.
pub(crate) const BOUNDS: (Duration, Duration) = (Duration::from_secs(10), LONGEST);

/// The options of a Consul store. Start from the default, set the fields that you need, and call [`ConsulConfig::open`].
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ConsulConfig {
    /// The ACL token that every request carries.
    pub acl_token: Option<Secret>,
    /// A file that contains the ACL token, in place of `acl_token`. It is read again if the token is rejected.
    pub acl_token_file: Option<PathBuf>,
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
    /// The node that sessions belong to. An empty name means the agent's node. Default: the agentless node `kvdb`,
    /// which is registered if it is missing. If the token may not do that, the default is the agent's node.
    pub session_node: Option<String>,
    /// Whether a lock's next holder must wait out the lock delay if the previous holder's session ended early. Default `true`.
    pub lock_delay: bool,
    /// Whether concurrent puts share transactions. Default `false`.
    pub batch: bool,
    /// The path below which a gateway serves Consul, such as `/consul`.
    pub path_prefix: String,
    /// The user for a gateway's basic authentication.
    pub username: Option<String>,
    /// The password of `username`.
    pub password: Option<Secret>,
    /// A file that contains the password, in place of `password`. It is read again if the server rejects the password.
    #[serde(skip)]
    pub password_file: Option<PathBuf>,
    /// The admin partition of Consul Enterprise.
    pub partition: String,
    /// The namespace of Consul Enterprise.
    pub namespace: String,
    /// The agents' `limits.txn_max_req_len`. Default: 512 KiB, or `max_value_bytes` if that is larger.
    pub max_request_bytes: Option<usize>,
    /// The agents' `limits.kv_max_value_size`. Default 512 KiB.
    pub max_value_bytes: usize,
    /// How many operations the agents allow in a transaction, from 64 to 128. Default 64.
    pub max_txn_ops: usize,
    /// The `timeout` that you pass to [`Handle::open`](kvdb_core::Handle::open). Here it decides whether a slow DNS
    /// lookup is reported as `Timeout` or as `Unavailable`. Default 10 s.
    #[serde(skip)]
    pub timeout: Duration,
}

impl Default for ConsulConfig {
    fn default() -> Self {
        Self {
            acl_token: None,
            acl_token_file: None,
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
            session_node: None,
            lock_delay: true,
            batch: false,
            path_prefix: String::new(),
            username: None,
            password: None,
            password_file: None,
            partition: String::new(),
            namespace: String::new(),
            max_request_bytes: None,
            max_value_bytes: DEFAULT_BYTES,
            max_txn_ops: DEFAULT_OPS,
            timeout: kvdb_net::DEFAULT_TIMEOUT,
        }
    }
}

impl ConsulConfig {
    pub(crate) fn read(options: &Options) -> Result<Self> {
        let config = options.backend_config()?;
        reject_go_user(options)?;
        Ok(Self {
            password_file: options.password_file().map(Path::to_owned),
            timeout: kvdb_net::timeout(options, kvdb_net::DEFAULT_TIMEOUT)?,
            ..config
        })
    }

    /// Returns a copy whose `password` was read from `password_file`, if that is set.
    pub(crate) fn read_password_file(&self) -> Result<Self> {
        let password = kvdb_net::password(self.password.as_ref(), self.password_file.as_deref())?;
        Ok(Self { password, ..self.clone() })
    }

    pub(crate) fn scope(&self) -> Result<Scope> {
        Scope { partition: self.partition.clone(), namespace: self.namespace.clone() }.checked()
    }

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
        if !(Duration::from_secs(1)..=Duration::from_mins(10)).contains(&self.watch_wait) {
            return Err(invalid("`watch_wait` is from 1 s to 10 minutes"));
        }
        let options = self.tls_options()?;
        let tls = uses_tls(endpoints, self.transport_scheme.as_deref(), options.given())?;
        let endpoints = parse_endpoints(endpoints, tls, if tls { 8501 } else { 8500 })?;
        Ok((endpoints, tls.then_some(options)))
    }

    /// Returns the store's limits. `bounds` is the minimum and maximum TTL, or `None` if no server has reported them yet.
    pub(crate) fn limits(&self, bounds: Option<(Duration, Duration)>) -> Limits {
        let (ttl_min, ttl_max) = bounds.unwrap_or(BOUNDS);
        Limits {
            key_bytes: KEY_BYTES,
            value_bytes: self.value_bytes(),
            // Each write takes two operations. A batch of deletions needs one more for its marker.
            batch_ops: (self.max_txn_ops - 1) / 2,
            batch_bytes: self.payload_bytes() + KEY_BYTES,
            // Each put may attach its key to another session.
            leases_per_batch: (self.max_txn_ops - 1) / 2,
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

/// Rejects a user that was set under portworx/kvdb's option names. It is meant for Consul itself, not for a gateway
/// (contract 13.20).
fn reject_go_user(options: &Options) -> Result<()> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct WithoutUser {}

    let mut others = names::<ConsulConfig>().to_vec();
    others.retain(|name| !["username", "password"].contains(name));
    let user = options.clone().except(&others).without("trusted_ca_file").without("client_cert_auth");
    // `for_local_use` ignores only portworx/kvdb's names, so it fails for the user of a gateway.
    if user.for_local_use().backend_config::<WithoutUser>().is_ok() {
        user.backend_config::<WithoutUser>()?;
    }
    Ok(())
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
