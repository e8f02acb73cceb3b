//! The options of a handle.

pub(crate) mod address;
mod dialects;
pub(crate) mod environment;
pub(crate) mod passfile;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use kvdb_core::options::{boolean, duration};
use kvdb_core::{Limits, Options, Result, Secret};
use kvdb_net::{TlsOptions, invalid};
use rustls::ClientConfig;
use serde::{Deserialize, Deserializer, de};

use crate::config::address::{Address, Lists};

/// The longest delay that fits into the flags of a put, rounded down.
pub(crate) const LONGEST_DELAY: Duration = Duration::from_hours(7 * 24);

/// The maximum key size. An index row holds at most 2,704 bytes, including the revision and the row header.
pub(crate) const KEY_BYTES: usize = 2_560;
const VALUE_BYTES: usize = 16 << 20;
const BATCH_OPS: usize = 4_096;
pub(crate) const TTL_MIN: Duration = Duration::from_millis(1);
/// 136 years.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(u32::MAX as u64);
/// The client on duty checks for expired leases every 250 ms. If it dies, another client takes over within 2.5 s.
const TTL_SLACK: Duration = Duration::from_secs(3);

/// The default for `history_revisions`, and the initial value of `kvdb_kept` in the SQL.
const HISTORY: u32 = 10_000;

/// The default for `keepalives_idle` and `keepalives_interval`. Load balancers drop a connection that is idle for about a
/// minute, which would make the next write ambiguous.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Whether connections are encrypted, and what the server's certificate must prove. The names are those of libpq.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SslMode {
    /// Plain text.
    Disable,
    /// The same as `Prefer`.
    Allow,
    /// Tries TLS without checking the certificate, and falls back to plain text if the server lacks or refuses TLS.
    Prefer,
    /// TLS. The certificate is checked only if `ca_file` is set.
    Require,
    /// TLS with a certificate signed by a CA in `ca_file`. The server's name is not checked.
    VerifyCa,
    /// TLS with a certificate that a trusted CA has signed for the server's name.
    VerifyFull,
}

/// The options of a PostgreSQL store. Start from the default, set the fields that you need, and call
/// [`PostgresConfig::open`].
///
/// In a URI or in [`Options`], these libpq names work too: `user`, `dbname`, `sslrootcert`, `sslcert`, `sslkey` and
/// `connect_timeout`.
///
/// # Other drivers' options
/// `ssl=true`, `requiressl=1` and `sslnegotiation=direct` mean `sslmode=require`. `sslaccept=strict`,
/// `transport_scheme=https` and `sslrootcert=system` mean `verify-full`. If `sslaccept` or `ssl` asks for a stricter check
/// than an `sslmode` of `require` or `verify-ca`, the stricter check applies. `sslcrl`, `sslcrldir`, `sslcertmode=require`,
/// `gssencmode=require`, `require_auth`, `requirepeer` and `service` are errors.
///
/// # Environment
/// With `read_env`, these variables of psql supply the options that you haven't set:
///
/// - `PGPASSWORD` and `PGPASSFILE`.
/// - `PGSSLMODE`, `PGREQUIRESSL`, `PGSSLROOTCERT`, `PGSSLCERT`, `PGSSLKEY`, `PGSSLCERTMODE`, `PGCHANNELBINDING`,
///   `PGSSLMINPROTOCOLVERSION`, `PGSSLSNI`, `PGGSSENCMODE` and `PGSSLNEGOTIATION`. As in psql, the files default to those in
///   `~/.postgresql`.
/// - `PGSERVICE`, `PGSERVICEFILE` and `PGSYSCONFDIR`. Only the service's TLS settings are read, and they override the variables.
///
/// Connecting fails if `PGSSLCRL`, `PGSSLCRLDIR`, `PGREQUIREAUTH` or `PGREQUIREPEER` asks for a check that kvdb cannot make.
///
/// # Several writable servers
/// If a former primary has restarted, kvdb uses the server with the latest timeline. If two servers are unrelated, or were
/// both promoted from the same timeline, calls fail with `InvalidConfig`, or with `Unavailable` if the handle has worked
/// before. To rank servers, the role needs `pg_control_system`, `pg_walfile_name` and `pg_postmaster_start_time`. To detect
/// failovers, the schema's owner needs `pg_walfile_name`. All three are granted by default.
///
/// # Restores
/// While a dump is being loaded, calls are retried as in an outage. If the role isn't the store's owner, they fail with
/// `PermissionDenied` until its grants are back, which ends watches. Before you load a data-only dump, truncate the store's
/// tables. Don't repeat an interrupted restore, because it would load some rows twice.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PostgresConfig {
    /// The role. Default: the user of the operating system.
    pub username: Option<String>,
    /// The password of the role.
    pub password: Option<Secret>,
    /// A file that contains the password, in place of `password`. It is read again if the server rejects the password.
    #[serde(skip)]
    pub password_file: Option<PathBuf>,
    /// A file in the format of `.pgpass`. It is read at each login if there is no password.
    pub passfile: Option<PathBuf>,
    /// A comma-separated list of hosts or socket directories, which replaces the hosts of the endpoints.
    pub host: Option<String>,
    /// A comma-separated list with the IP address to connect to for each host.
    pub hostaddr: Option<String>,
    /// One port, or a comma-separated list with a port for each host, which replaces the ports of the endpoints.
    pub port: Option<String>,
    /// The database. In a URI, it is the path. Default: the name of the role.
    pub database: Option<String>,
    /// The schema that holds the store's tables. Each schema is a separate store. Default: `kvdb`.
    pub schema: String,
    /// When to create a missing schema and its tables, and migrate them to this library's version. Nothing else needs owner
    /// privileges. Default: at the first call.
    ///
    /// A handle that has seen its store never creates another. It treats a missing store as an outage.
    pub create: Create,
    /// Whether connections are encrypted. Default: `verify-full` if another TLS option is set, otherwise `prefer`.
    ///
    /// Unix sockets never use TLS, so `require` is ignored there, while `verify-ca` and `verify-full` are errors.
    pub sslmode: Option<SslMode>,
    /// A PEM file with the CAs that sign the servers' certificates.
    pub ca_file: Option<PathBuf>,
    /// A PEM file of the client's certificate; needs `cert_key_file`.
    pub cert_file: Option<PathBuf>,
    /// A PEM file of the private key of `cert_file`.
    pub cert_key_file: Option<PathBuf>,
    /// The name that the server's certificate must have if it is not the endpoint's host.
    pub server_name: Option<String>,
    /// Whether to bind the login to the TLS connection against man-in-the-middle attacks: `disable`, `prefer` or `require`.
    pub channel_binding: ChannelBinding,
    /// The name of the client in `pg_stat_activity`. Default: `kvdb`.
    pub application_name: String,
    /// How long it may take to connect to one server. Default: 5 s.
    #[serde(with = "duration")]
    pub dial_timeout: Duration,
    /// The maximum number of server sessions per handle, including sessions that are still blocked after their connection has
    /// closed. Sequential calls use only one. Default: 4.
    pub connections: usize,
    /// How soon watches see a change if the server sends no notifications, as behind a pooler that does not keep sessions.
    /// Default: 250 ms.
    #[serde(with = "duration")]
    pub poll_interval: Duration,
    /// The minimum number of revisions to keep. The last minute is always kept, so that an interrupted watch can resume. 0
    /// keeps everything until `compact`. Default: 10,000, unless another client has set a larger value.
    ///
    /// To make the store forget a larger value, run `SELECT setval('kvdb.kvdb_kept', 10000)`.
    pub history_revisions: u32,
    /// Has no effect. It is accepted because URLs for libpq can have it. The store always uses the server that accepts
    /// writes.
    pub target_session_attrs: Option<String>,
    /// Whether to truncate and refill tables that vacuum cannot clean because of a long transaction. Default: false.
    ///
    /// A table is rewritten only if it has at most 200,000 live rows and the open transaction has not read it. Nothing is
    /// rewritten while `pg_dump`, which is recognized by its `application_name`, is running on the primary.
    pub rewrite_tables: bool,
    /// Settings of the session, as on the server's command line, such as `-c statement_timeout=5s`.
    ///
    /// A call that exceeds `statement_timeout` or `transaction_timeout` fails with `Timeout`. The latter ends the session, so a
    /// write's outcome is then unknown. Calls always run at `read committed`. If that takes an explicit transaction, as behind
    /// a pooler, the server ends the session after a stall of 15 s, so that the client cannot block other writers.
    pub options: Option<String>,
    /// Whether the TLS handshake contains the server's name. Default: true.
    #[serde(deserialize_with = "nonzero")]
    pub sslsni: bool,
    /// The oldest version of TLS to accept. Default: 1.2.
    pub ssl_min_protocol_version: TlsVersion,
    /// Whether idle connections send TCP keepalive probes. Default: true.
    #[serde(deserialize_with = "nonzero")]
    pub keepalives: bool,
    /// How long a connection is idle before its first probe, in whole seconds. Zero means the system's default. Default: 15 s.
    #[serde(deserialize_with = "seconds")]
    pub keepalives_idle: Duration,
    /// The time between two probes, in whole seconds. Zero means the system's default. Default: 15 s.
    #[serde(deserialize_with = "seconds")]
    pub keepalives_interval: Duration,
    /// How many probes may go unanswered. Default: 0, which means the system's default.
    pub keepalives_count: u32,
    /// How long sent data may remain unacknowledged, on Linux. Default: zero, which means the system's default.
    #[serde(deserialize_with = "milliseconds")]
    pub tcp_user_timeout: Duration,
    /// How long to refuse new locks and jobs after a promotion or a restore. Use the same value in all processes. Zero disables
    /// the delay, which is safe with synchronous replication. Default: 16 s.
    ///
    /// For about its first 30 s, a lock or a job survives only the outages that it would if its TTL were this delay.
    #[serde(with = "duration")]
    pub recovery_delay: Duration,
    /// Whether the options said `sslmode=require`, which another driver's option may have raised in `sslmode`.
    #[serde(skip)]
    was_require: bool,
}

/// When a missing store is created, and an existing one is migrated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Create {
    /// At the first call: `create=true`.
    #[default]
    AtOnce,
    /// At the first write: `create=on-write`. Until then a missing store reads as empty. A store that works
    /// without a migration keeps its level.
    OnWrite,
    /// Never: `create=false`.
    Never,
}

impl<'de> Deserialize<'de> for Create {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        match boolean(&text) {
            Some(true) => Ok(Self::AtOnce),
            Some(false) => Ok(Self::Never),
            None if text == "on-write" => Ok(Self::OnWrite),
            None => Err(de::Error::custom("write true, false or on-write")),
        }
    }
}

/// See [`PostgresConfig::ssl_min_protocol_version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsVersion {
    /// TLS 1.2. Older versions are never used, so their names mean this one.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl<'de> Deserialize<'de> for TlsVersion {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match String::deserialize(from)?.to_ascii_lowercase().as_str() {
            "tlsv1" | "tlsv1.1" | "tlsv1.2" => Ok(Self::Tls12),
            "tlsv1.3" => Ok(Self::Tls13),
            _ => Err(de::Error::custom("write TLSv1.2 or TLSv1.3")),
        }
    }
}

/// Reads one of libpq's switches, which are numbers.
fn nonzero<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    Ok(u32::deserialize(from)? != 0)
}

fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    Ok(Duration::from_secs(u32::deserialize(from)?.into()))
}

fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    Ok(Duration::from_millis(u32::deserialize(from)?.into()))
}

/// See [`PostgresConfig::channel_binding`].
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ChannelBinding {
    /// Never use channel binding.
    Disable,
    /// Use channel binding if the server offers it.
    #[default]
    Prefer,
    /// Refuse a server without channel binding.
    Require,
}

impl Default for PostgresConfig {
    fn default() -> Self {
        Self {
            username: None,
            password: None,
            password_file: None,
            passfile: None,
            host: None,
            hostaddr: None,
            port: None,
            database: None,
            schema: "kvdb".to_owned(),
            create: Create::default(),
            sslmode: None,
            ca_file: None,
            cert_file: None,
            cert_key_file: None,
            server_name: None,
            channel_binding: ChannelBinding::default(),
            application_name: "kvdb".to_owned(),
            dial_timeout: Duration::from_secs(5),
            connections: 4,
            poll_interval: Duration::from_millis(250),
            history_revisions: HISTORY,
            target_session_attrs: None,
            rewrite_tables: false,
            options: None,
            sslsni: true,
            ssl_min_protocol_version: TlsVersion::Tls12,
            keepalives: true,
            keepalives_idle: KEEPALIVE,
            keepalives_interval: KEEPALIVE,
            keepalives_count: 0,
            tcp_user_timeout: Duration::ZERO,
            recovery_delay: Duration::from_secs(16),
            was_require: false,
        }
    }
}

impl PostgresConfig {
    /// Reads and checks the options of a store.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option.
    pub fn read(options: &Options) -> Result<Self> {
        let translated = dialects::translate(&dialects::settle_sslmode(options))?;
        let config = Self {
            was_require: options.get("sslmode") == Some("require"),
            ..dialects::settle_keepalives(dialects::without_empty(translated)).backend_config()?
        };
        config.check()?;
        Ok(config)
    }

    /// Returns a copy whose `password` was read from `password_file`, if that is set.
    pub(crate) fn read_password_file(&self) -> Result<Self> {
        let password = kvdb_net::password(self.password.as_ref(), self.password_file.as_deref())?;
        Ok(Self { password, ..self.clone() })
    }

    /// Checks the constraints that the field types cannot express.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option.
    pub(crate) fn check(&self) -> Result<()> {
        let name = &self.schema;
        let is_plain = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        // The name of a schema has at most 63 bytes. `pg_` belongs to the server.
        let has_valid_start = name.starts_with(|first: char| !first.is_ascii_digit()) && !name.starts_with("pg_");
        if !is_plain || !has_valid_start || name.len() > 63 {
            return Err(invalid(
                "`schema` is a name of a-z, 0-9 and _ that begins with a letter, at most 63 characters long",
            ));
        }
        if name == "public" {
            // Some tools add `schema=public` to a `DATABASE_URL`.
            return Err(invalid(
                "`schema=public` would put the tables of the store between those of your app: leave it out",
            ));
        }
        if self.dial_timeout.is_zero() {
            return Err(invalid("`dial_timeout` is zero"));
        }
        if self.connections == 0 {
            return Err(invalid("`connections` is zero: a handle needs at least one"));
        }
        if !(Duration::from_millis(10)..=Duration::from_mins(1)).contains(&self.poll_interval) {
            return Err(invalid("`poll_interval` is from 10 ms to 60 s"));
        }
        kvdb_net::check_recovery_delay(self.recovery_delay)?;
        if self.recovery_delay > LONGEST_DELAY {
            return Err(invalid("`recovery_delay` is at most 7 days"));
        }
        if self.keepalives_idle.subsec_nanos() != 0 || self.keepalives_interval.subsec_nanos() != 0 {
            return Err(invalid("`keepalives_idle` and `keepalives_interval` are whole seconds"));
        }
        Ok(())
    }

    pub(crate) fn lists(&self) -> Lists {
        let given = |list: &Option<String>| list.clone().filter(|list| !list.is_empty());
        Lists { host: given(&self.host), hostaddr: given(&self.hostaddr), port: given(&self.port) }
    }

    /// Returns whether Unix sockets skip TLS. They do with `sslmode=require`, even if another option has raised the mode
    /// for TCP.
    pub(crate) fn exempts_sockets(&self) -> bool {
        self.was_require || self.sslmode == Some(SslMode::Require)
    }

    /// Returns `history_revisions`, unless it is the default.
    pub(crate) fn own_history(&self) -> Option<i64> {
        (self.history_revisions != HISTORY).then_some(self.history_revisions.into())
    }

    fn tls_options(&self) -> TlsOptions<'_> {
        TlsOptions {
            ca_file: self.ca_file.as_deref(),
            cert_file: self.cert_file.as_deref(),
            cert_key_file: self.cert_key_file.as_deref(),
            server_name: self.server_name.as_deref(),
            ..TlsOptions::default()
        }
    }

    /// Returns how to encrypt connections, and `None` for plain text.
    ///
    /// # Errors
    /// `InvalidConfig` for options that are wrong or do not fit together.
    pub(crate) fn tls(&self) -> Result<Option<(ClientConfig, SslMode)>> {
        let options = self.tls_options();
        let given = options.given();
        let mode = self.sslmode.unwrap_or(if given.is_some() { SslMode::VerifyFull } else { SslMode::Prefer });
        let unchecked = TlsOptions { insecure_skip_verify: true, ca_file: None, ..options };
        let config = match (mode, given) {
            (SslMode::Disable, None) => return Ok(None),
            // A program that was built without TLS uses plain text here.
            (SslMode::Allow | SslMode::Prefer, None) if kvdb_net::provider().is_err() => return Ok(None),
            (SslMode::Disable, Some(option)) => {
                return Err(invalid(format!("`{option}` is for TLS, but `sslmode` is disable: change one of them")));
            }
            (SslMode::Require, _) if self.ca_file.is_some() => options.client_config_for_any_name()?,
            // Channel binding rules out plain text. Without it, a failed check would lead there, which is worse than no check.
            (SslMode::Allow | SslMode::Prefer, _)
                if self.channel_binding == ChannelBinding::Require
                    && self.ca_file.as_deref().is_some_and(Path::exists) =>
            {
                options.client_config_for_any_name()?
            }
            (SslMode::Allow | SslMode::Prefer | SslMode::Require, _) => unchecked.client_config()?,
            (SslMode::VerifyCa, _) => options.client_config_for_any_name()?,
            (SslMode::VerifyFull, _) => options.client_config()?,
        };
        Ok(Some((config, mode)))
    }

    /// Returns the name that the certificate of a server must have.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the name is not valid in a certificate.
    pub(crate) fn server_name(&self, server: &Address) -> Result<rustls::pki_types::ServerName<'static>> {
        match self.tls_options().server_name()? {
            Some(name) => Ok(name),
            None => rustls::pki_types::ServerName::try_from(server.name()).map_err(|source| {
                invalid("the host of an endpoint has characters that no host can have").with_source(source)
            }),
        }
    }

    /// Returns the role that logs in, which is the user of the process by default.
    pub(crate) fn effective_user(&self) -> String {
        // `info` needs the name, and looking it up can take a request to a directory service.
        static PROCESS_USER: LazyLock<String> = LazyLock::new(|| whoami::username().unwrap_or_default());
        self.username.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| PROCESS_USER.clone())
    }

    /// Returns the database, which has the name of the role by default.
    pub(crate) fn effective_database(&self) -> String {
        self.database.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| self.effective_user())
    }

    pub(crate) fn login(&self, password: &Secret) -> tokio_postgres::Config {
        use tokio_postgres::config;
        let mut login = tokio_postgres::Config::new();
        if let Some(name) = self.username.as_deref().filter(|name| !name.is_empty()) {
            login.user(name);
        }
        if let Some(name) = self.database.as_deref().filter(|name| !name.is_empty()) {
            login.dbname(name);
        }
        if let Some(options) = self.options.as_deref().filter(|options| !options.is_empty()) {
            login.options(options);
        }
        login.password(password.reveal());
        login.application_name(&self.application_name);
        login.channel_binding(match self.channel_binding {
            ChannelBinding::Disable => config::ChannelBinding::Disable,
            ChannelBinding::Prefer => config::ChannelBinding::Prefer,
            ChannelBinding::Require => config::ChannelBinding::Require,
        });
        login
    }
}

pub(crate) fn read_config(options: &Options) -> Result<PostgresConfig> {
    Ok(PostgresConfig { password_file: options.password_file().map(Path::to_owned), ..PostgresConfig::read(options)? })
}

pub(crate) fn limits() -> Limits {
    Limits {
        key_bytes: KEY_BYTES,
        value_bytes: VALUE_BYTES,
        batch_ops: BATCH_OPS,
        batch_bytes: VALUE_BYTES + (1 << 20),
        leases_per_batch: BATCH_OPS,
        ttl_known: true,
        ttl_min: TTL_MIN,
        ttl_max: Some(TTL_MAX),
        ttl_granularity: TTL_MIN,
        ttl_slack: TTL_SLACK,
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::ErrorKind;

    use super::*;

    #[test]
    fn options_of_a_database_url_are_understood() {
        let options = Options::new().set("user", "me").set("dbname", "shop").set("connect_timeout", 3);
        let options = options.set("sslmode", "verify-full").set("channel_binding", "require");
        let config = PostgresConfig::read(&options).unwrap();
        assert_eq!((config.username.as_deref(), config.database.as_deref()), (Some("me"), Some("shop")));
        assert_eq!((config.dial_timeout, config.sslmode), (Duration::from_secs(3), Some(SslMode::VerifyFull)));
        assert_eq!(config.channel_binding, ChannelBinding::Require);
    }

    #[test]
    fn values_are_written_as_for_libpq() {
        let read = |name, value| PostgresConfig::read(&Options::new().set(name, value)).unwrap();
        assert_eq!(read("create", "no").create, Create::Never);
        assert_eq!(read("create", "on-write").create, Create::OnWrite);
        assert!(read("keepalives", "2").keepalives && read("sslsni", "").sslsni && !read("sslsni", "0").sslsni);
        assert_eq!(read("keepalives_retries", "3").keepalives_count, 3);
        assert_eq!(read("keepalives_idle", "").keepalives_idle, KEEPALIVE);
        assert_eq!(read("ssl_min_protocol_version", "TLSv1.3").ssl_min_protocol_version, TlsVersion::Tls13);
    }

    #[test]
    fn a_go_map_that_asks_for_https_never_connects_in_plain_text() {
        let map = Options::new().set("TransportScheme", "https").set("RetryCount", 3).set("TrustedCAFile", "ca.pem");
        let config = PostgresConfig::read(&map).unwrap();
        assert_eq!((config.sslmode, config.ca_file), (Some(SslMode::VerifyFull), Some("ca.pem".into())));
        assert_eq!(PostgresConfig::read(&map.set("sslmode", "prefer")).unwrap_err(), ErrorKind::InvalidConfig);
    }

    #[test]
    fn wrong_options_are_refused_before_any_connection() {
        for (name, value, says) in [
            ("schema", "Kvdb", "`schema`"),
            ("schema", "pg_x", "`schema`"),
            ("schema", "public", "leave it out"),
            ("connections", "0", "`connections`"),
            ("poll_interval", "1ms", "`poll_interval`"),
            ("sslmode", "always", "`sslmode`"),
            ("databse", "x", "did you mean `database`"),
        ] {
            let error = PostgresConfig::read(&Options::new().set(name, value)).unwrap_err();
            assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
            assert!(error.to_string().contains(says), "{error}");
        }
        let both = Options::new().set("user", "me").username("you");
        assert!(PostgresConfig::read(&both).unwrap_err().to_string().contains("`user` and `username`"));
    }

    #[test]
    fn tls_is_preferred_and_checked_as_soon_as_an_option_asks_for_it() {
        let mode = |config: &PostgresConfig| config.tls().map(|tls| tls.map(|(_, mode)| mode));
        let plain = PostgresConfig::default();
        assert_eq!(mode(&plain).unwrap(), Some(SslMode::Prefer));
        let named = PostgresConfig { server_name: Some("db".to_owned()), ..plain.clone() };
        assert_eq!(mode(&named).unwrap(), Some(SslMode::VerifyFull));
        let off = PostgresConfig { sslmode: Some(SslMode::Disable), ..plain.clone() };
        assert_eq!(mode(&off).unwrap(), None);
        let odd = PostgresConfig { sslmode: Some(SslMode::Disable), ..named };
        assert!(mode(&odd).unwrap_err().to_string().contains("`server_name`"));
        let unknown = PostgresConfig { sslmode: Some(SslMode::VerifyCa), ..plain };
        assert!(mode(&unknown).unwrap_err().to_string().contains("`ca_file`"));
    }
}
