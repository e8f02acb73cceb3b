//! Options for opening a store, and helpers that backends use to parse them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::outage::Outages;
pub use crate::types::Secret;
use crate::types::{Compat, DetailedError};
use crate::{Capabilities, Error, ErrorKind, LockLayout, Outage, OutageCallback, Result};

mod from_config;
mod go_map;
mod parse;

/// A callback for failures that no method can return: a lock has been lost, or has been held for too long.
///
/// kvdb calls it at most once per event and without holding any internal lock, so it may call back into kvdb.
pub type FatalCallback = Arc<dyn Fn(&Error) + Send + Sync>;

/// Maps portworx/kvdb's option names to kvdb's.
const ALIASES: &[(&str, &str)] = &[
    ("Username", "username"),
    ("Password", "password"),
    ("CAFile", "ca_file"),
    ("CertFile", "cert_file"),
    ("CertKeyFile", "cert_key_file"),
    ("TrustedCAFile", "trusted_ca_file"),
    ("ClientCertAuth", "client_cert_auth"),
    ("RetryCount", "retry_count"),
    ("ACLToken", "acl_token"),
    ("CAAuthAddress", "ca_auth_address"),
    ("InsecureSkipVerify", "insecure_skip_verify"),
    ("TransportScheme", "transport_scheme"),
    ("LogPathOption", "log_path"),
    ("KvUseInterface", "KvUseInterface"),
];

/// Stands in a message for a name that may be part of a secret.
const CONCEALED: &str = "that may be part of a secret, in which you must write `&` as `%26` and `?` as `%3F`";

/// Options that carry credentials. A store without users rejects them with `Unsupported`.
const CREDENTIALS: &[&str] = &["username", "password", "password_file", "acl_token", "acl_token_file"];

/// Returns `true` if the option holds a secret, meaning that its name ends with `password` or `token` (ignoring case).
#[must_use]
pub fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.ends_with("password") || name.ends_with("token")
}

/// Returns `true` if every store accepts the option.
#[must_use]
pub fn is_common(name: &str) -> bool {
    COMMON.contains(&name) || name == "batch"
}

/// Returns the option names that the configuration struct `T` accepts.
#[must_use]
pub fn names<T: DeserializeOwned>() -> &'static [&'static str] {
    parse::fields::<T>().unwrap_or_default()
}

/// Reads the value of a boolean option.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Logs that two names of one option have different values. The values may be secrets, so they are left out.
pub fn warn_of_conflict(used: &str, ignored: &str) {
    tracing::warn!(target: "kvdb::notice", "the options `{used}` and `{ignored}` disagree, and `{used}` is used: remove one");
}

/// The options that all stores accept.
const COMMON: &[&str] =
    &["timeout", "connect_wait", "lock_ttl", "lock_wait", "lock_hold", "lock_layout", "trim_slashes", "compat"];

/// Options for opening a store or adding a wrapper.
///
/// Each option has a name and a string value. Frequently used options have their own methods, and you can set any
/// option with [`Options::set`]. Names are in `snake_case`, but portworx/kvdb's names are also accepted.
///
/// A duration is written as `500ms`, `10s` or `2m`. A plain number means seconds.
///
/// You can convert a `HashMap` or `BTreeMap` of `String`s with `.into()`, or collect any iterator of name-value pairs.
/// `Options` also implements `Deserialize`, so it can be a field in your configuration struct.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use std::time::Duration;
/// use kvdb::prelude::*;
///
/// let options = Options::new().timeout(Duration::from_secs(3)).set("history_revisions", 1_000);
/// let kv = kvdb::connect_with("mem:", options).await?;
/// # kv.close().await }
/// ```
#[derive(Clone, Default)]
pub struct Options {
    map: BTreeMap<String, String>,
    /// The options that were set under their portworx/kvdb names, listed by their kvdb names.
    from_go: BTreeSet<String>,
    /// The names that [`Options::except`] has removed.
    read_elsewhere: BTreeSet<&'static str>,
    /// The names that may be part of a secret, because of their place in a URI.
    pub(crate) concealed: BTreeSet<String>,
    /// Whether these options are for a backend or wrapper that makes no network connections.
    is_local: bool,
    /// Whether `kvdb::portworx::new` is opening the store.
    pub(crate) is_for_portworx: bool,
    /// The file from which the password was read.
    password_file: Option<PathBuf>,
    on_fatal: Option<FatalCallback>,
    on_outage: Option<OutageCallback>,
    /// Set if a connect failed during an outage for which the callback has received `Began`. The next connect with these
    /// options then reports the end of that outage.
    outage_goes_on: Arc<AtomicBool>,
    /// The outage detector of the handle that is being opened, so that the backend can report to it.
    pub(crate) outages: Option<Arc<Outages>>,
}

impl Options {
    /// Creates an empty set of options, which leaves every setting at its default.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets an option by name, replacing any previous value.
    #[must_use]
    pub fn set(mut self, name: &str, value: impl fmt::Display) -> Self {
        let alias = ALIASES.iter().find(|(theirs, _)| *theirs == name).map(|(_, ours)| *ours);
        let value = value.to_string();
        let ours = alias.unwrap_or(name);
        let earlier = ALIASES.iter().find(|(_, known)| *known == ours && self.from_go.contains(ours));
        let earlier = earlier.map_or(ours, |(theirs, _)| theirs);
        if earlier != name && self.get(ours).is_some_and(|old| !old.is_empty() && old != value) {
            warn_of_conflict(name, earlier);
        }
        let name = ours;
        if alias.is_some() {
            self.from_go.insert(name.to_owned());
        } else {
            self.from_go.remove(name);
        }
        self.map.insert(name.to_owned(), value);
        self
    }

    /// Sets the timeout for calls to the store. Defaults to 10 seconds.
    ///
    /// The timeout applies to each round trip or page. It does not limit backups, or how long you wait for a lock, a
    /// job or an event.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        self.set("timeout", humantime::format_duration(timeout))
    }

    /// Sets how long `connect` waits for the server to respond.
    ///
    /// By default, `connect` succeeds even if the server is unreachable (unless it has to log in to etcd), and your
    /// first call waits for the server instead.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::time::Duration;
    /// // An error here means: there is no server that replies.
    /// let kv = kvdb::connect_with("mem:", Options::new().connect_wait(Duration::from_secs(30))).await?;
    /// # kv.close().await }
    /// ```
    #[must_use]
    pub fn connect_wait(self, wait: Duration) -> Self {
        self.set("connect_wait", humantime::format_duration(wait))
    }

    /// Sets the lock TTL, which determines how long a lock stays held after its holder crashes. Defaults to 16 seconds.
    ///
    /// This example sets all of the lock options:
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::time::Duration;
    /// let options = Options::new()
    ///     .lock_ttl(Duration::from_secs(30))
    ///     .lock_wait(Duration::from_secs(5))
    ///     .lock_hold(Duration::from_secs(60))
    ///     .lock_layout(kvdb::LockLayout::Kvdb);
    /// let kv = kvdb::connect_with("mem:", options).await?;
    /// assert_eq!(kv.lock_ttl(), Duration::from_secs(30));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn lock_ttl(self, ttl: Duration) -> Self {
        self.set("lock_ttl", humantime::format_duration(ttl))
    }

    /// Sets how long to wait for a lock to become available. Defaults to 300 seconds.
    #[must_use]
    pub fn lock_wait(self, wait: Duration) -> Self {
        self.set("lock_wait", humantime::format_duration(wait))
    }

    /// Sets how long a lock may be held before kvdb calls the [`on_fatal`](Options::on_fatal) callback.
    ///
    /// By default, there is no limit. Exceeding the limit does not release the lock.
    #[must_use]
    pub fn lock_hold(self, hold: Duration) -> Self {
        self.set("lock_hold", humantime::format_duration(hold))
    }

    /// Sets the [`LockLayout`], which determines which other programs your locks interoperate with.
    ///
    /// Defaults to [`LockLayout::Kvdb`]. With `compat=portworx`, it defaults to [`LockLayout::Portworx`] if the store
    /// supports that layout.
    #[must_use]
    pub fn lock_layout(self, layout: LockLayout) -> Self {
        self.set("lock_layout", layout)
    }

    /// Sets the username to log in with, on stores that have user accounts.
    ///
    /// ```
    /// use kvdb::{Options, Secret};
    ///
    /// let options = Options::new().username("app").password(&Secret::new("hunter2"));
    /// assert!(!format!("{options:?}").contains("hunter2"));
    /// ```
    #[must_use]
    pub fn username(self, name: &str) -> Self {
        self.set("username", name)
    }

    /// Sets the password for [`Options::username`].
    #[must_use]
    pub fn password(self, password: &Secret) -> Self {
        self.set("password", password.reveal())
    }

    /// Replaces the `password_file` option with the password read from that file. `kvdb::connect` does this for you.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the file cannot be read, or if both `password` and `password_file` are set.
    pub fn read_password_file(mut self) -> Result<Self> {
        let Some(path) = self.map.remove("password_file") else { return Ok(self) };
        if self.get("password").is_some() {
            return Err(Error::new(ErrorKind::InvalidConfig, "set `password` or `password_file`, not both"));
        }
        let password = Secret::from_file(&path)?;
        Ok(Self { password_file: Some(path.into()), ..self }.password(&password))
    }

    /// Returns the path of the file that [`Options::read_password_file`] has read, if any.
    ///
    /// Backends read this file again if the server rejects the password.
    #[must_use]
    pub fn password_file(&self) -> Option<&Path> {
        self.password_file.as_deref()
    }

    /// Sets a callback for failures that no method can return, such as a lost lock. By default, they are only logged.
    ///
    /// ```
    /// let options = kvdb::Options::new().on_fatal(|error| eprintln!("{error}"));
    /// # let _ = options;
    /// ```
    #[must_use]
    pub fn on_fatal(mut self, callback: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        self.on_fatal = Some(Arc::new(callback));
        self
    }

    /// Returns the callback set with [`Options::on_fatal`], if any.
    #[must_use]
    pub fn fatal_callback(&self) -> Option<FatalCallback> {
        self.on_fatal.clone()
    }

    /// Sets a callback that is notified of outages, for logging or readiness checks.
    ///
    /// The callback runs when requests have gone unanswered for a second, and again when the store responds. kvdb keeps
    /// retrying calls, watches and locks as usual in the meantime.
    ///
    /// The callback must return quickly, because it blocks the call that triggered it.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use std::sync::atomic::{AtomicBool, Ordering};
    ///
    /// use kvdb::{Options, Outage};
    ///
    /// let ready = Arc::new(AtomicBool::new(true));
    /// let set_ready = Arc::clone(&ready);
    /// let options = Options::new().on_outage(move |outage| {
    ///     eprintln!("{outage}");
    ///     set_ready.store(matches!(outage, Outage::Over { .. }), Ordering::Relaxed);
    /// });
    /// # let _ = options;
    /// ```
    #[must_use]
    pub fn on_outage(mut self, callback: impl Fn(&Outage<'_>) + Send + Sync + 'static) -> Self {
        self.on_outage = Some(Arc::new(callback));
        self
    }

    /// Returns the callback set with [`Options::on_outage`], if any.
    #[must_use]
    pub fn outage_callback(&self) -> Option<OutageCallback> {
        self.on_outage.clone()
    }

    /// Creates the outage detector for a new handle.
    pub(crate) fn detect_outages(&self, store: &'static str) -> Arc<Outages> {
        // Invalid options can be ignored here, because the engine rejects them later.
        let timeout = self.common().unwrap_or_default().timeout;
        Arc::new(Outages::new(store, self.outage_callback(), timeout, Arc::clone(&self.outage_goes_on)))
    }

    /// Returns an option's unparsed value, or `None` if it has not been set.
    ///
    /// ```
    /// let options = kvdb::Options::new().set("timeout", "3s");
    /// assert_eq!(options.get("timeout"), Some("3s"));
    /// assert_eq!(options.without("timeout").get("timeout"), None);
    /// ```
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.map.get(name).map(String::as_str)
    }

    /// Removes an option.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.map.remove(name);
        self
    }

    /// Returns the name and value of each option, including secrets.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.map.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Removes options that a backend accepts but handles outside its configuration struct.
    ///
    /// Unlike with [`Options::without`], error messages from [`Options::backend_config`] still list and suggest these
    /// options. To remove all options that belong to another struct, pass the result of [`names`].
    #[must_use]
    pub fn except(mut self, names: &[&'static str]) -> Self {
        self.read_elsewhere.extend(names);
        names.iter().copied().fold(self, Self::without)
    }

    /// Parses the options into a backend's or wrapper's configuration struct, skipping those common to all stores.
    ///
    /// If an option was set under its portworx/kvdb name and `T` has no matching field, the option is ignored unless it
    /// holds credentials or requests TLS.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if a value cannot be parsed. If `T` denies unknown fields, it also returns `Unsupported`
    /// for credentials that `T` does not accept, and `InvalidConfig` for any other unknown option. The message suggests
    /// a similar name if there is one.
    pub fn backend_config<T: DeserializeOwned>(&self) -> Result<T> {
        let fields = parse::fields::<T>();
        // Every store accepts `batch`, so that an app can use the same options with a different store in its tests.
        let ignores_batch = fields.is_some_and(|fields| !fields.contains(&"batch"));
        let (ignored, own): (Vec<_>, Vec<_>) = self.map.iter().partition(|(name, _)| ignores_batch && *name == "batch");
        let unknown = |name: &str, known: &[&str]| unknown_option(name, self.concealed.contains(name), known);
        parse::read::<BTreeMap<String, bool>>(ignored.into_iter(), |name| unknown(name, &[]))?;
        let own = own.into_iter().filter(|(name, _)| !COMMON.contains(&name.as_str()));
        let own: BTreeMap<_, _> = own
            .filter_map(|(name, value)| Some((go_map::field(self, name, value, fields)?.to_owned(), value)))
            .collect();
        let mut known = self.read_elsewhere.clone();
        known.extend([fields.unwrap_or_default(), COMMON, &["batch"]].concat());
        known.extend(known.contains("password").then_some("password_file"));
        parse::read(own.iter().map(|(name, value)| (name, *value)), |name| unknown(name, &Vec::from_iter(known)))
    }

    /// Returns a copy of the options for a backend that makes no network connections.
    ///
    /// On the copy, [`Options::backend_config`] also ignores credentials and TLS options that were set under their
    /// portworx/kvdb names.
    #[must_use]
    pub fn for_local_use(&self) -> Self {
        Self { is_local: true, ..self.clone() }
    }

    /// Parses the options that all stores accept.
    pub(crate) fn common(&self) -> Result<Common> {
        parse::read(self.map.iter().filter(|(name, _)| COMMON.contains(&name.as_str())), |name| {
            unknown_option(name, false, COMMON)
        })
    }
}

/// Shows names and values. Secret values are hidden.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const HIDDEN: &str = "(hidden)";
        let entries = self.iter().map(|(name, value)| match name {
            _ if self.concealed.contains(name) => (HIDDEN, HIDDEN),
            _ if is_secret(name) => (name, HIDDEN),
            _ => (name, value),
        });
        f.debug_map().entries(entries).finish()
    }
}

impl<K: AsRef<str>, V: fmt::Display> FromIterator<(K, V)> for Options {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        pairs.into_iter().fold(Self::new(), |options, (name, value)| options.set(name.as_ref(), value))
    }
}

/// Options that the engine uses itself.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(default)]
pub(crate) struct Common {
    #[serde(with = "duration")]
    pub(crate) timeout: Duration,
    #[serde(with = "duration::optional")]
    pub(crate) connect_wait: Option<Duration>,
    #[serde(with = "duration")]
    pub(crate) lock_ttl: Duration,
    #[serde(with = "duration")]
    pub(crate) lock_wait: Duration,
    #[serde(with = "duration::optional")]
    pub(crate) lock_hold: Option<Duration>,
    pub(crate) lock_layout: LockLayout,
    pub(crate) trim_slashes: bool,
    pub(crate) compat: Compat,
}

impl Default for Common {
    /// Calls time out after 10 s ([contract 10.1](crate::contract#10.1)). The lock defaults match portworx/kvdb: a TTL of
    /// 16 s, a wait of 300 s and no hold limit.
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            connect_wait: None,
            lock_ttl: Duration::from_secs(16),
            lock_wait: Duration::from_mins(5),
            lock_hold: None,
            lock_layout: LockLayout::Kvdb,
            trim_slashes: false,
            compat: Compat::None,
        }
    }
}

/// Deserializes durations such as `500ms`, `10s` or `2m`, for `#[serde(with = ..)]`. A plain number means seconds.
pub mod duration {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer};

    /// Durations are capped at a thousand years, so that computing a deadline cannot overflow.
    const MOST: Duration = Duration::from_secs(1_000 * 365 * 24 * 3600);

    /// Parses a duration, capping it at a thousand years.
    ///
    /// # Errors
    /// Returns an error if `text` is not a valid duration.
    pub fn parse(text: &str) -> Result<Duration, humantime::DurationError> {
        let duration = match text.trim().parse() {
            Ok(seconds) => Duration::from_secs(seconds),
            Err(_) => humantime::parse_duration(text.trim())?,
        };
        Ok(duration.min(MOST))
    }

    /// Deserializes a duration from a string.
    ///
    /// # Errors
    /// Returns an error if the input is not a string that contains a valid duration.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        let text = String::deserialize(from)?;
        parse(&text)
            .map_err(|_| serde::de::Error::custom(format!("`{text}` is not a duration such as 500ms, 10s or 2m")))
    }

    /// Deserializes optional durations, treating zero as `None`.
    pub mod optional {
        use super::{Deserializer, Duration};

        /// Deserializes a duration from a string, and returns `None` if it is zero.
        ///
        /// # Errors
        /// Returns an error if the input is not a string that contains a valid duration.
        pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
            super::deserialize(from).map(|duration| Some(duration).filter(|duration| !duration.is_zero()))
        }
    }
}

fn unknown_option(name: &str, is_concealed: bool, known: &[&str]) -> Error {
    if CREDENTIALS.contains(&name) {
        let message = match known.iter().find(|field| CREDENTIALS.contains(field)) {
            Some(other) => format!("the store logs in with `{other}`; remove the option `{name}`"),
            None => format!("the store has no users; remove the option `{name}`"),
        };
        return Error::new(ErrorKind::Unsupported(Capabilities::USERS), message)
            .with_detail(DetailedError::AuthNotSupported);
    }
    let typed = name.to_lowercase().replace('-', "_");
    let distance = |field: &str| strsim::damerau_levenshtein(field, &typed);
    // Suggest an option if the name is a typo of it or a part of it, such as `token` for `acl_token`.
    let is_close =
        |field: &str| distance(field) <= (typed.len() / 3).max(1) || (typed.len() > 2 && field.contains(&typed));
    let meant = known.iter().filter(|field| is_close(field)).min_by_key(|field| distance(field));
    let meant = meant.map(|field| format!("; did you mean `{field}`?")).unwrap_or_default();
    let shown = if is_concealed { CONCEALED.to_owned() } else { format!("`{}`", name.escape_debug()) };
    Error::new(
        ErrorKind::InvalidConfig,
        format!("unknown option {shown}{meant} (this store takes: {})", known.join(", ")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize, PartialEq)]
    #[serde(default, deny_unknown_fields)]
    struct Config {
        history_revisions: u64,
        fast: bool,
        #[serde(with = "duration::optional")]
        age: Option<Duration>,
    }

    impl Default for Config {
        fn default() -> Self {
            Self { history_revisions: 7, fast: false, age: None }
        }
    }

    #[test]
    fn texts_become_numbers_flags_and_durations() {
        let options =
            Options::new().set("history_revisions", 12).set("fast", "TRUE").set("age", "90s").set("timeout", "3");
        let config: Config = options.backend_config().unwrap();
        assert_eq!(config, Config { history_revisions: 12, fast: true, age: Some(Duration::from_secs(90)) });
        assert_eq!(options.common().unwrap().timeout, Duration::from_secs(3));
    }

    #[test]
    fn a_typo_suggests_the_closest_option() {
        let error = Options::new().set("histroy_revisions", 1).backend_config::<Config>().unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
        assert!(error.to_string().contains("did you mean `history_revisions`"), "{error}");
        let error = Options::new().set("timeuot", 1).backend_config::<Config>().unwrap_err();
        assert!(error.to_string().contains("did you mean `timeout`"), "{error}");
    }

    #[test]
    fn a_bad_value_names_the_option() {
        let error = Options::new().set("fast", "maybe").backend_config::<Config>().unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
        assert!(error.to_string().contains("`fast`"), "{error}");
        let error = Options::new().set("timeout", "soon").common().unwrap_err();
        assert!(error.to_string().contains("`timeout`") && error.to_string().contains("500ms"), "{error}");
    }

    #[test]
    fn a_lock_layout_is_read_by_its_name() {
        for layout in [LockLayout::Kvdb, LockLayout::Etcd, LockLayout::Portworx] {
            assert_eq!(Options::new().lock_layout(layout).common().unwrap().lock_layout, layout);
        }
        let error = Options::new().set("lock_layout", "zookeeper").common().unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
        assert!(error.to_string().contains("`lock_layout`") && error.to_string().contains("`etcd`"), "{error}");
    }

    #[test]
    fn no_secret_is_shown_and_credentials_are_unsupported_without_users() {
        let options = Options::new().set("Username", "me").password(&Secret::new("hunter2"));
        assert!(!format!("{options:?}").contains("hunter2"));
        let error = options.backend_config::<Config>().unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::Unsupported(Capabilities::USERS));
    }
}
