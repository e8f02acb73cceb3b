use std::path::PathBuf;
use std::time::Duration;

use kvdb_core::options::duration;
use kvdb_core::{Limits, Options, Result, Secret};
use kvdb_net::{TlsOptions, invalid};
use serde::{Deserialize, Deserializer, de};

use crate::znode::layout::Layout;

/// The default for the servers' `jute.maxbuffer`, which limits the request size. A longer request closes the connection.
pub(crate) const REQUEST_BYTES: usize = 0xf_ffff;

/// Request space reserved for paths. A request can contain a path four times, with every byte escaped. By default, this
/// leaves 960 KiB for the value.
const PATHS_BYTES: usize = 0xffff;

const KEY_BYTES: usize = 2 << 10;

/// The maximum number of guards and writes in a batch. ZooKeeper limits only bytes; this number leaves room for each
/// write's nodes.
const BATCH_OPS: usize = 512;

/// The session timeout bounds assumed until a server reports its own. The servers default to 2 and 20 ticks of 2 s.
const BOUNDS: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(40));

/// The options of a ZooKeeper store. Start from the default, set the fields that you need, and call
/// [`ZooKeeperConfig::open`]. All options are checked before anything is connected.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ZooKeeperConfig {
    /// The user name. Requires `password`. Only this user can access the nodes that it creates.
    pub username: Option<String>,
    /// The password of `username`.
    pub password: Option<Secret>,
    /// A file that contains the password, in place of `password`. It is read again if the server rejects the password.
    #[serde(skip)]
    pub password_file: Option<PathBuf>,
    /// How `username` logs in. Default `digest`.
    pub auth_scheme: AuthScheme,
    /// A PEM file with the CAs that sign the servers' certificates. Defaults to the system's trusted CAs.
    pub ca_file: Option<PathBuf>,
    /// An alias for `ca_file`. If both are set, this one takes precedence.
    pub trusted_ca_file: Option<PathBuf>,
    /// A PEM file of the client's certificate; needs `cert_key_file`.
    pub cert_file: Option<PathBuf>,
    /// A PEM file of the private key of `cert_file`.
    pub cert_key_file: Option<PathBuf>,
    /// The name to expect in the servers' certificates. Defaults to the endpoint's host.
    pub server_name: Option<String>,
    /// Whether to accept every certificate. For tests only.
    pub insecure_skip_verify: bool,
    /// `http` for plain text or `https` for TLS, for endpoints without a scheme.
    pub transport_scheme: Option<String>,
    /// The timeout for connecting to one server, after its DNS lookup. A connection also counts as broken if a reply is this late.
    /// Must be at most three fifths of `session_timeout`. Default 3 s.
    #[serde(with = "duration")]
    pub dial_timeout: Duration,
    /// How long the session that carries calls and watches outlives its connection. Servers clamp it. Default 10 s.
    #[serde(with = "duration")]
    pub session_timeout: Duration,
    /// How keys are stored: `native`, the default, or `plain`, for znodes that other programs read or write.
    pub layout: Layout,
    /// The servers' `jute.maxbuffer`, which limits the size of a request. The default, 1,048,575, is also the minimum.
    #[serde(deserialize_with = "java_int")]
    pub max_request_bytes: usize,
}

impl Default for ZooKeeperConfig {
    fn default() -> Self {
        Self {
            username: None,
            password: None,
            password_file: None,
            auth_scheme: AuthScheme::Digest,
            ca_file: None,
            trusted_ca_file: None,
            cert_file: None,
            cert_key_file: None,
            server_name: None,
            insecure_skip_verify: false,
            transport_scheme: None,
            dial_timeout: Duration::from_secs(3),
            session_timeout: Duration::from_secs(10),
            layout: Layout::Native,
            max_request_bytes: REQUEST_BYTES,
        }
    }
}

/// How a user logs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuthScheme {
    /// ZooKeeper's `digest` scheme.
    Digest,
    /// SASL with the mechanism DIGEST-MD5.
    Sasl,
}

impl<'de> Deserialize<'de> for AuthScheme {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match String::deserialize(from)?.as_str() {
            "digest" => Ok(Self::Digest),
            "sasl" => Ok(Self::Sasl),
            _ => Err(de::Error::custom("write `digest`, or `sasl` for DIGEST-MD5; Kerberos is not supported")),
        }
    }
}

/// Reads a decimal or hexadecimal number, as the servers do for `jute.maxbuffer`.
fn java_int<'de, D: Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
    let text = String::deserialize(from)?;
    let number = text.strip_prefix("0x").map_or_else(|| text.parse(), |digits| usize::from_str_radix(digits, 16));
    number
        .map_err(|_| de::Error::custom("write the servers' `jute.maxbuffer` as a number, such as 4194304 or 0x400000"))
}

impl ZooKeeperConfig {
    pub(crate) fn read(options: &Options) -> Result<Self> {
        Ok(Self { password_file: options.password_file().map(PathBuf::from), ..options.backend_config()? })
    }

    /// Returns a copy whose `password` was read from `password_file`, if that is set.
    pub(crate) fn read_password_file(&self) -> Result<Self> {
        let password = kvdb_net::password(self.password.as_ref(), self.password_file.as_deref())?;
        Ok(Self { password, ..self.clone() })
    }

    /// Returns `max_request_bytes`.
    ///
    /// # Errors
    /// `InvalidConfig` if it exceeds a Java `int`, or is below the default, which reads and leases rely on.
    pub(crate) fn request_bytes(&self) -> Result<usize> {
        if self.max_request_bytes < REQUEST_BYTES || i32::try_from(self.max_request_bytes).is_err() {
            return Err(invalid(
                "`max_request_bytes` is the servers' `jute.maxbuffer`: a number from 1048575 to 2147483647",
            ));
        }
        Ok(self.max_request_bytes)
    }

    /// Returns the name and password, if there are any.
    ///
    /// # Errors
    /// `InvalidConfig` if only one of the two is set, or the name has a colon.
    pub(crate) fn user(&self) -> Result<Option<(&str, &Secret)>> {
        match self.username.as_deref() {
            Some(name) if name.contains(':') => Err(invalid("`username` must not have a colon")),
            name => kvdb_net::user(name, self.password.as_ref()),
        }
    }

    pub(crate) fn tls_options(&self) -> TlsOptions<'_> {
        TlsOptions {
            ca_file: self.ca_file.as_deref(),
            cert_file: self.cert_file.as_deref(),
            cert_key_file: self.cert_key_file.as_deref(),
            trusted_ca_file: self.trusted_ca_file.as_deref(),
            server_name: self.server_name.as_deref(),
            insecure_skip_verify: self.insecure_skip_verify,
        }
    }

    /// Refuses durations that cannot work.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option.
    pub(crate) fn check_durations(&self) -> Result<()> {
        let year = Duration::from_secs(366 * 24 * 3600);
        if !(Duration::from_millis(100)..=year).contains(&self.session_timeout) {
            return Err(invalid("`session_timeout` is from 100 ms to a year"));
        }
        if self.dial_timeout < Duration::from_millis(10) {
            return Err(invalid("`dial_timeout` is 10 ms or more"));
        }
        if self.dial_timeout > self.session_timeout / 5 * 3 {
            return Err(invalid("`dial_timeout` is at most three fifths of `session_timeout`"));
        }
        Ok(())
    }

    /// Returns the store's limits. `bounds` holds the session timeout bounds, once a server has reported them.
    pub(crate) fn limits(bounds: Option<(Duration, Duration)>, request_bytes: usize) -> Limits {
        let value_bytes = request_bytes - PATHS_BYTES;
        let (ttl_min, ttl_max) = bounds.unwrap_or(BOUNDS);
        Limits {
            key_bytes: KEY_BYTES,
            value_bytes,
            batch_ops: BATCH_OPS,
            batch_bytes: value_bytes + KEY_BYTES,
            // A batch is written by one session, and different leases can have different sessions.
            leases_per_batch: 1,
            ttl_known: bounds.is_some(),
            ttl_min,
            ttl_max: Some(ttl_max),
            ttl_granularity: Duration::from_millis(1),
            // The minimum timeout is two ticks. The extra half second lets this client delete the keys.
            ttl_slack: ttl_min.saturating_add(Duration::from_millis(500)),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::ErrorKind;

    use super::*;

    fn refusal(config: &ZooKeeperConfig) -> String {
        let error = config.user().map(drop).and_then(|()| config.check_durations()).unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
        format!("{error:?}")
    }

    #[test]
    fn invalid_options_are_refused() {
        let plain = ZooKeeperConfig::default;
        let hidden = Some(Secret::new("hunter2"));
        for (config, why) in [
            (ZooKeeperConfig { username: Some("a:b".into()), password: hidden, ..plain() }, "colon"),
            (ZooKeeperConfig { dial_timeout: Duration::ZERO, ..plain() }, "dial_timeout"),
            (ZooKeeperConfig { dial_timeout: Duration::from_secs(7), ..plain() }, "three fifths"),
            (ZooKeeperConfig { session_timeout: Duration::ZERO, ..plain() }, "session_timeout"),
            (ZooKeeperConfig { session_timeout: Duration::MAX, ..plain() }, "session_timeout"),
        ] {
            let text = refusal(&config);
            assert!(text.contains(why) && !text.contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn options_are_read_by_name_and_the_password_is_not_shown() {
        let options = Options::new()
            .set("Username", "me")
            .set("Password", "hunter2")
            .set("CAFile", "ca.pem")
            .set("session_timeout", "30s");
        let config: ZooKeeperConfig = options.backend_config().unwrap();
        assert_eq!(config.session_timeout, Duration::from_secs(30));
        assert_eq!(config.user().unwrap().map(|(name, _)| name), Some("me"));
        assert_eq!(config.tls_options().given(), Some("ca_file"));
        assert!(!format!("{config:?}").contains("hunter2"));
        let error = Options::new().set("sesion_timeout", "1s").backend_config::<ZooKeeperConfig>().unwrap_err();
        assert!(error.to_string().contains("`session_timeout`"), "{error}");
    }
}
