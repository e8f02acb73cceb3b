use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use kvdb_core::options::duration;
use kvdb_core::{Limits, Options, Result, Secret};
use kvdb_net::{TlsOptions, invalid};
use rustls::ClientConfig;
use serde::Deserialize;

use crate::address::{Address, Lists};
use crate::dialects;
use crate::schema::NOTICE;
use crate::socket::{KEEPALIVE_SECONDS, Keepalives};

/// The maximum key size. An index row holds at most 2,704 bytes, including the revision and the row header.
pub(crate) const KEY_BYTES: usize = 2_560;
const VALUE_BYTES: usize = 16 << 20;
const BATCH_OPS: usize = 4_096;
/// One millisecond to 136 years.
pub(crate) const TTLS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(u32::MAX as u64));
/// The client on duty checks for expired leases every 250 ms. If it dies, another client takes over within 2.5 s.
const TTL_SLACK: Duration = Duration::from_secs(3);

/// The default for `history_revisions`, and the initial value of `kvdb_kept` in the SQL.
const HISTORY: u32 = 10_000;

/// Whether connections are encrypted, and what the server's certificate must prove. The names are those of libpq.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SslMode {
    /// Plain text.
    Disable,
    /// The same as `Prefer`.
    Allow,
    /// Tries TLS, and falls back to plain text if the server lacks or refuses it. If `ca_file` exists, a certificate from
    /// another CA also causes the fallback.
    Prefer,
    /// TLS. The certificate is checked only if `ca_file` is set.
    Require,
    /// TLS with a certificate signed by a CA in `ca_file`. The server's name is not checked.
    VerifyCa,
    /// TLS with a certificate that a trusted CA has signed for the server's name.
    VerifyFull,
}

/// The options of a PostgreSQL store. These libpq names work too: `user`, `dbname`, `sslrootcert`, `sslcert`, `sslkey` and
/// `connect_timeout`. Other options, such as `host`, `options` and `passfile`, can only be set in a URI or in [`Options`].
/// [`FACTORY.open`](kvdb_core::registry::BackendFactory::open) accepts every option.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PostgresConfig {
    /// The role. Default: the user of the operating system.
    pub username: Option<String>,
    /// The password of the role.
    pub password: Option<Secret>,
    /// The database. In a URI, it is the path. Default: the name of the role.
    pub database: Option<String>,
    /// The schema that holds the store's tables. Each schema is a separate store. Default: `kvdb`.
    pub schema: String,
    /// Whether to create a missing schema and its tables, and migrate them to this library's version. Nothing else needs
    /// owner privileges. Default: true.
    pub create: bool,
    /// Whether connections are encrypted. Default: `verify-full` if another TLS option is set, otherwise `prefer`.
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
    pub history_revisions: u32,
    /// Has no effect. It is accepted because URLs for libpq can have it. The store always uses the server that accepts
    /// writes.
    pub target_session_attrs: Option<String>,
}

/// Options that only a URI or [`Options`] can set. Adding fields to [`PostgresConfig`] would break programs that list all of
/// them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extras {
    /// The file that the password was read from.
    pub(crate) password_file: Option<PathBuf>,
    /// `create=on-write`: a missing store reads as empty, and the first write creates or migrates it.
    pub(crate) create_on_write: bool,
    /// `rewrite_tables`: whether upkeep truncates and refills tables that vacuum cannot clean.
    pub(crate) rewrite_tables: bool,
    /// The handle's `timeout`.
    pub(crate) timeout: Option<Duration>,
    pub(crate) lists: Lists,
    pub(crate) keepalives: Keepalives,
    /// `options`: settings of the session, as on the server's command line.
    pub(crate) options: Option<String>,
    /// `passfile`: passwords in the format of `.pgpass`.
    pub(crate) passfile: Option<PathBuf>,
    /// `sslsni=0`: the handshake does not contain the server's name.
    pub(crate) hides_name: bool,
    /// `ssl_min_protocol_version=TLSv1.3`. Versions below 1.2 are never used.
    pub(crate) needs_tls_1_3: bool,
    /// `sslmode=require`: Unix sockets skip TLS, even if another option has raised the mode for TCP.
    pub(crate) exempts_sockets: bool,
}

impl Extras {
    /// Reads all options of a store.
    pub(crate) fn read(options: &Options) -> Result<(PostgresConfig, Self)> {
        let create_on_write = options.get("create") == Some("on-write");
        let rewrite_tables = options.get("rewrite_tables").map_or(Ok(false), str::parse);
        let rewrite_tables = rewrite_tables.map_err(|_| invalid("`rewrite_tables` is true or false"))?;
        let rest = options.clone().except(&["rewrite_tables"]);
        let mut rest = Rest(if create_on_write { rest.without("create") } else { rest });
        if options
            .get("keepalives_count")
            .zip(options.get("keepalives_retries"))
            .is_some_and(|(one, other)| one != other)
        {
            kvdb_core::options::warn_of_conflict("keepalives_count", "keepalives_retries");
        }
        let extras = Self {
            password_file: options.password_file().map(PathBuf::from),
            create_on_write,
            rewrite_tables,
            // The engine rejects an invalid value.
            timeout: options.get("timeout").and_then(|text| kvdb_core::options::duration::parse(text).ok()),
            exempts_sockets: options.get("sslmode") == Some("require"),
            lists: Lists { host: rest.text("host"), hostaddr: rest.text("hostaddr"), port: rest.text("port") },
            keepalives: Keepalives {
                is_off: rest.number("keepalives")? == Some(0),
                idle: Duration::from_secs(rest.number("keepalives_idle")?.unwrap_or(KEEPALIVE_SECONDS).into()),
                interval: Duration::from_secs(rest.number("keepalives_interval")?.unwrap_or(KEEPALIVE_SECONDS).into()),
                // `keepalives_retries` is tokio-postgres's name for this option.
                count: rest.number("keepalives_count")?.or(rest.number("keepalives_retries")?).unwrap_or(0),
                user_timeout: Duration::from_millis(rest.number("tcp_user_timeout")?.unwrap_or(0).into()),
            },
            options: rest.text("options"),
            // Make the path absolute, because the working directory may change.
            passfile: rest.text("passfile").map(|file| std::path::absolute(&file).unwrap_or_else(|_| file.into())),
            hides_name: rest.number("sslsni")? == Some(0),
            needs_tls_1_3: match rest.text("ssl_min_protocol_version").map(|text| text.to_ascii_lowercase()).as_deref()
            {
                None | Some("tlsv1" | "tlsv1.1" | "tlsv1.2") => false,
                Some("tlsv1.3") => true,
                Some(_) => return Err(invalid("`ssl_min_protocol_version` is TLSv1.2 or TLSv1.3")),
            },
        };
        Ok((PostgresConfig::read(&rest.0)?, extras))
    }
}

/// The options that were not read yet.
struct Rest(Options);

impl Rest {
    /// Removes and returns an option. An empty value counts as unset.
    fn text(&mut self, name: &'static str) -> Option<String> {
        let value = self.0.get(name).filter(|value| !value.is_empty()).map(str::to_owned);
        self.0 = std::mem::take(&mut self.0).except(&[name]);
        value
    }

    fn number(&mut self, name: &'static str) -> Result<Option<u32>> {
        let number = self.text(name).map(|text| text.trim().parse()).transpose();
        number.map_err(|_| invalid(format!("`{name}` is a whole number, 0 or more")))
    }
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
            database: None,
            schema: "kvdb".to_owned(),
            create: true,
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
        }
    }
}

impl PostgresConfig {
    /// Reads and checks the options of a store.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option.
    pub fn read(options: &Options) -> Result<Self> {
        let config: Self = dialects::translate(&dialects::settle_sslmode(options))?.backend_config()?;
        config.check()?;
        if let Some(option) = config.tls_options().given()
            && dialects::is_mode_from_negotiation(options)?
        {
            tracing::warn!(
                target: NOTICE,
                "`sslnegotiation=direct` means `sslmode=require`, so the server's name is not checked despite `{option}`: \
                 add `sslmode=verify-full`"
            );
        }
        Ok(config)
    }

    /// Checks the constraints that the field types cannot express.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option.
    pub(crate) fn check(&self) -> Result<()> {
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        let name = &self.schema;
        // The name of a schema has at most 63 bytes. `pg_` belongs to the server.
        if name.is_empty()
            || name.len() > 63
            || !name.chars().all(plain)
            || name.starts_with("pg_")
            || starts_with_digit(name)
        {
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
        if !(Duration::from_millis(10)..=Duration::from_secs(60)).contains(&self.poll_interval) {
            return Err(invalid("`poll_interval` is from 10 ms to 60 s"));
        }
        Ok(())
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
            (SslMode::Allow | SslMode::Prefer, _) if self.ca_file.as_deref().is_some_and(Path::exists) => {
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

fn starts_with_digit(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_digit())
}

pub(crate) fn limits() -> Limits {
    Limits {
        key_bytes: KEY_BYTES,
        value_bytes: VALUE_BYTES,
        batch_ops: BATCH_OPS,
        batch_bytes: VALUE_BYTES + (1 << 20),
        leases_per_batch: BATCH_OPS,
        ttl_known: true,
        ttl_min: TTLS.0,
        ttl_max: Some(TTLS.1),
        ttl_granularity: TTLS.0,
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
