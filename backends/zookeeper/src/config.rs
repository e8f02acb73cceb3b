use std::path::PathBuf;
use std::time::Duration;

use kvdb_core::options::duration;
use kvdb_core::{Limits, Options, Result, Secret};
use kvdb_net::{TlsOptions, invalid};
use serde::Deserialize;

use crate::layout::Layout;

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

/// The options of a ZooKeeper store. All are checked before anything is connected.
///
/// A URI or [`Options`] can also set `auth_scheme=sasl` and `max_request_bytes`.
/// [`FACTORY.open`](kvdb_core::registry::BackendFactory::open) opens a backend with any option.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ZooKeeperConfig {
    /// The user name for the `digest` scheme. Requires `password`. Only this user can access the nodes that it creates.
    pub username: Option<String>,
    /// The password of `username`.
    pub password: Option<Secret>,
    /// A PEM file with the CAs that sign the servers' certificates. Defaults to the system's trusted CAs.
    pub ca_file: Option<PathBuf>,
    /// A PEM file of the client's certificate; needs `cert_key_file`.
    pub cert_file: Option<PathBuf>,
    /// A PEM file of the private key of `cert_file`.
    pub cert_key_file: Option<PathBuf>,
    /// `http` for plain text or `https` for TLS, for endpoints without a scheme.
    pub transport_scheme: Option<String>,
    /// The timeout for connecting to one server. A connection also counts as broken if the server is silent for this long.
    /// Must be at most three fifths of `session_timeout`. Default 3 s.
    #[serde(with = "duration")]
    pub dial_timeout: Duration,
    /// How long the session that carries calls and watches outlives its connection. Servers clamp it. Default 10 s.
    #[serde(with = "duration")]
    pub session_timeout: Duration,
    /// How keys are stored: `native`, the default, or `plain`, for znodes that other programs read or write.
    pub layout: Layout,
}

impl Default for ZooKeeperConfig {
    fn default() -> Self {
        Self {
            username: None,
            password: None,
            ca_file: None,
            cert_file: None,
            cert_key_file: None,
            transport_scheme: None,
            dial_timeout: Duration::from_secs(3),
            session_timeout: Duration::from_secs(10),
            layout: Layout::Native,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthScheme {
    Digest,
    /// SASL with the mechanism DIGEST-MD5.
    Sasl,
}

/// Options that only a URI or [`Options`] can set. Adding fields to [`ZooKeeperConfig`] would break programs that list them
/// all.
#[derive(Clone, Debug)]
pub(crate) struct Extras {
    /// The file that the password was read from.
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) auth_scheme: AuthScheme,
    /// `max_request_bytes`: the servers' `jute.maxbuffer`.
    pub(crate) request_bytes: usize,
    /// The `timeout` option.
    pub(crate) timeout: Duration,
}

impl Default for Extras {
    fn default() -> Self {
        Self {
            password_file: None,
            auth_scheme: AuthScheme::Digest,
            request_bytes: REQUEST_BYTES,
            timeout: kvdb_net::DEFAULT_TIMEOUT,
        }
    }
}

impl Extras {
    pub(crate) fn read(options: &Options) -> Result<(ZooKeeperConfig, Self)> {
        let config = options.clone().except(&["auth_scheme", "max_request_bytes"]).backend_config()?;
        let auth_scheme = match options.get("auth_scheme") {
            None | Some("digest") => AuthScheme::Digest,
            Some("sasl") => AuthScheme::Sasl,
            Some(_) => {
                return Err(invalid("`auth_scheme` is `digest`, or `sasl` for DIGEST-MD5; Kerberos is not supported"));
            }
        };
        let request_bytes = options.get("max_request_bytes").map_or(Ok(REQUEST_BYTES), request_bytes)?;
        let timeout = kvdb_net::timeout(options, kvdb_net::DEFAULT_TIMEOUT)?;
        Ok((
            config,
            Self { password_file: options.password_file().map(PathBuf::from), auth_scheme, request_bytes, timeout },
        ))
    }
}

/// Parses a decimal or hexadecimal Java `int`. Rejects values below the default, which reads and leases rely on.
fn request_bytes(text: &str) -> Result<usize> {
    let number = text.strip_prefix("0x").map_or_else(|| text.parse(), |digits| i32::from_str_radix(digits, 16));
    let bytes = number.ok().and_then(|number| usize::try_from(number).ok());
    bytes.filter(|bytes| *bytes >= REQUEST_BYTES).ok_or_else(|| {
        invalid("`max_request_bytes` is the servers' `jute.maxbuffer`: a number from 1048575 to 2147483647")
    })
}

impl ZooKeeperConfig {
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
            ..TlsOptions::default()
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
