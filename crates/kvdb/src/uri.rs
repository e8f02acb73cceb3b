//! Store URIs: `mem:`, `mem:name`, `redb:app.redb`, `redb:///var/lib/app.redb?domain=app`, `etcd://h1,h2/app?username=me`.
//!
//! This does not use the crate `url`, because it refuses a URI with several hosts.

use std::fmt;

use kvdb_core::options::is_secret;
use kvdb_core::registry::{Conventions, UriPath, UriScheme};
use kvdb_core::{Error, ErrorKind, Options, Result};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::{linked, uri_hints, uri_typos};

/// A parsed store URI. Its `Debug` and `Display` output omits the options, because they may contain secrets.
///
/// ```
/// let uri = kvdb::StoreUri::parse("MEM:cache?domain=app\n")?;
/// assert_eq!(uri.option("domain"), Some("app"));
/// assert_eq!(uri.to_string(), "mem:cache");
/// assert_eq!(uri.set("timeout", "3s").reveal(), "mem:cache?domain=app&timeout=3s");
/// # Ok::<(), kvdb::Error>(())
/// ```
#[derive(Clone, derive_more::Debug)]
#[debug("StoreUri({})", self)]
pub struct StoreUri {
    /// The name of the backend that the URI uses, or one of its further schemes, in lower case.
    scheme: String,
    conventions: Conventions,
    transport: Option<String>,
    hosts: Vec<String>,
    /// The path or the name of a store without hosts. Empty means the default one.
    name: String,
    /// The options of the query, the user, and the path after the hosts.
    options: Vec<(String, String)>,
    /// The names in the query that are part of a secret if that has an unescaped `&` or `?`.
    concealed: Vec<String>,
}

impl StoreUri {
    /// Parses a store URI.
    ///
    /// The accepted forms are `scheme:endpoint`, `scheme:///path` and `scheme[+transport]://[user@]host[,host..]/path`,
    /// each optionally followed by `?option=value&..`. The backend's [conventions](crate::conventions) determine what
    /// the path means, and can add schemes such as `rediss://host` and `unix://[user@]/path`.
    ///
    /// The scheme is case-insensitive, and whitespace around the URI is ignored. Percent-encoded bytes are decoded
    /// everywhere except in the scheme and the hosts.
    ///
    /// So that a typo cannot select another domain, whitespace, quotes, backticks, `#`, `;`, `$`, commas and `&NAME=` must
    /// be percent-encoded in a domain. A file's path can contain all of these, except `&NAME=` with an option's name.
    ///
    /// On Windows, a file's path can also be written as in `redb:C:\app.redb`, `redb:///C:/app.redb` or
    /// `redb:\\?\C:\app.redb`.
    ///
    /// # Errors
    /// Returns `UnknownBackend` if no backend handles the scheme, or `InvalidConfig` if the URI is malformed or repeats
    /// an option. The message explains the problem and never includes a password.
    pub fn parse(text: &str) -> Result<Self> {
        let text = text.trim_start_matches('\u{feff}').trim();
        Self::read(text).map_err(|error| uri_hints::explain(text, error))
    }

    fn read(text: &str) -> Result<Self> {
        let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) else {
            return Err(invalid(
                "a store URI begins with its scheme and has no quotes around it: `etcd://HOST:2379`, `redb:app.redb`, \
                 `redb:///var/lib/app.redb` or `mem:`",
            ));
        };
        let (backend, transport) = match scheme.split_once('+').filter(|_| linked::further_scheme(scheme).is_none()) {
            Some((backend, transport)) => (backend, Some(transport.to_ascii_lowercase())),
            None => (scheme, None),
        };
        let conventions = linked::conventions(linked::find_scheme(backend)?);
        let rest = if cfg!(windows) && conventions.path == UriPath::File { &with_windows_path(rest) } else { rest };
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let scheme = backend.to_ascii_lowercase();
        let mut uri = Self {
            scheme,
            conventions,
            transport,
            hosts: Vec::new(),
            name: String::new(),
            options: Vec::new(),
            concealed: Vec::new(),
        };
        let further = linked::further_scheme(backend).map(|(_, scheme)| scheme);
        let path = place.strip_prefix("//").map_or(place, |place| place.split_once('/').unwrap_or_default().1);
        let is_socket = matches!(further, Some(UriScheme::Socket(_)));
        let is_name = is_socket || (!uri.is_file() && (!place.starts_with("//") || place.starts_with("///")));
        match place.strip_prefix("//") {
            _ if is_socket && !has_login(path) => uri.read_socket(place)?,
            _ if (conventions.password_alone && path.contains('@')) || (is_name && has_login(path)) => {
                return Err(invalid(
                    "a store URI has `@` in its path. Begin it with `://`, and write `/` in a password as `%2F`",
                ));
            }
            Some(place) if !place.is_empty() && !place.starts_with('/') => uri.read_hosts(place)?,
            Some(place) if matches!(conventions.path, UriPath::Option(_)) => {
                uri.read_path(place.trim_prefix('/'))?;
            }
            place_after_slashes => uri.name = decode(place_after_slashes.unwrap_or(place))?,
        }
        if let Some(transport) = uri.transport.as_ref().filter(|_| uri.hosts.is_empty()) {
            return Err(invalid(format!(
                "`+{transport}` needs hosts: `{backend}+{transport}://host:port/domain`; for a socket, remove `+{transport}`"
            )));
        }
        let mut shown = place.rsplit('@').take(1).chain([path]).filter(|_| !uri.is_file());
        if shown.any(has_secret_option) || query.split('&').any(shows_secret) {
            return Err(invalid("a store URI has a password or token out of place. Write `?name=value&name=value`"));
        }
        if !uri.name.is_empty() {
            uri_typos::check_name(place, &conventions)?;
        } else if uri.is_namespace(uri.path_option()) {
            uri_typos::check_namespace(uri.path_option(), path)?;
        }
        uri.read_query(query)?;
        if let Some(UriScheme::Flag { name, option }) = further
            && uri.option(option) != Some("true")
        {
            let conflict = |_| invalid(format!("`{name}://` means `{option}=true`: remove the option `{option}`"));
            uri.add_option(option, "true".to_owned()).map_err(conflict)?;
        }
        Ok(uri)
    }

    fn read_socket(&mut self, place: &str) -> Result<()> {
        let place = place.trim_prefix("//");
        let (authority, path) = place.split_at(place.find('/').unwrap_or(place.len()));
        let user = authority.strip_suffix('@');
        if path.is_empty() || (user.is_none() && !authority.is_empty()) {
            return Err(invalid(format!(
                "a socket has an absolute path and no host: `{}:///run/store.sock`. Write `/` in a password as `%2F`",
                self.scheme
            )));
        }
        self.name = decode(path)?;
        user.map_or(Ok(()), |user| self.read_user(user))
    }

    fn read_user(&mut self, user: &str) -> Result<()> {
        let (name, password) = user.split_once(':').map_or((user, None), |(name, word)| (name, Some(word)));
        self.add_option("username", decode(name)?)?;
        password.map_or(Ok(()), |password| self.add_option("password", decode(password)?))
    }

    fn read_hosts(&mut self, place: &str) -> Result<()> {
        if self.is_file() {
            let scheme = &self.scheme;
            return Err(invalid(format!(
                "a file has no host; write `{scheme}:app.{scheme}` or `{scheme}:///var/lib/app.{scheme}`"
            )));
        }
        let (authority, path) = place.split_once('/').unwrap_or((place, ""));
        let hosts = match authority.rsplit_once('@') {
            Some((user, hosts)) => self.read_user(user).map(|()| hosts)?,
            None => authority,
        };
        let has_password = self.option("password").is_some();
        // As in a database's URL without a user, no host means the default one.
        if hosts.is_empty() && !path.contains('@') && matches!(self.conventions.path, UriPath::Option(_)) {
            return self.read_path(path);
        }
        for host in hosts.split(',') {
            if host.is_empty() {
                return Err(invalid("a store URI has an empty host between its commas"));
            }
            // The password may go on behind the first `/`.
            let is_cut = path.contains('@') && (has_password || (!authority.contains('@') && host.contains(':')));
            if is_cut || !has_port_or_none(host) {
                // The message must not show the host, because it may be a part of a password.
                return Err(invalid(
                    "a port of a store URI is not a number. In a password after `user:`, write `/` as `%2F`, `?` as `%3F` and \
                     `@` as `%40`. If hosts have ports or there is a password, write `@` in a domain as `%40`, too. Put an \
                     IPv6 address in brackets, and remove a quote or a comment behind the URI",
                ));
            }
            self.hosts.push(host.to_owned());
        }
        self.read_path(path)
    }

    fn read_path(&mut self, path: &str) -> Result<()> {
        match decode(path)? {
            path if path.is_empty() => Ok(()),
            path => self.add_option(self.path_option(), path),
        }
    }

    fn path_option(&self) -> &'static str {
        match (self.conventions.transport_path, self.conventions.path) {
            (Some((transport, name)), _) if self.transport.as_deref() == Some(transport) => name,
            (_, UriPath::Option(name)) => name,
            _ => "domain",
        }
    }

    /// Returns whether the option selects a separate set of keys.
    fn is_namespace(&self, option: &str) -> bool {
        option == "domain" || self.conventions.namespace_options.contains(&option)
    }

    fn encode_value(&self, option: &str, value: &str) -> String {
        if self.is_namespace(option) { encode_namespace(value) } else { encode(value) }
    }

    fn read_query(&mut self, query: &str) -> Result<()> {
        // An `@` may end the password after `user:`.
        let mut logins = query.matches('@').count();
        let mut follows_secret = false;
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair
                .split_once('=')
                .ok_or_else(|| invalid("an option of a store URI is written `name=value`; one of them has no `=`"))?;
            let name = decode(name)?;
            if follows_secret || logins > 0 {
                self.concealed.push(name.clone());
            }
            follows_secret |= is_secret(&name);
            logins -= pair.matches('@').count();
            if self.is_namespace(&name) {
                uri_typos::check_namespace(&name, value)?;
            }
            self.add_option(&name, decode(value)?)?;
        }
        Ok(())
    }

    fn add_option(&mut self, name: &str, value: String) -> Result<()> {
        if self.option(name).is_some() {
            if self.concealed.iter().any(|concealed| concealed == name) {
                return Err(invalid("a store URI names an option twice. In a password, write `&` as `%26`"));
            }
            return Err(invalid(format!("a store URI names the option `{}` twice", name.escape_debug())));
        }
        self.options.push((name.to_owned(), value));
        Ok(())
    }

    /// Returns the backend's conventions, which include its factory.
    #[must_use]
    pub const fn conventions(&self) -> &Conventions {
        &self.conventions
    }

    /// Returns whether the store is a file.
    #[must_use]
    pub fn is_file(&self) -> bool {
        self.conventions.path == UriPath::File
    }

    /// Returns the hosts, each prefixed with the transport if there is one, or else the store's path or name.
    ///
    /// An empty list means that the backend uses its default endpoint.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        let transport = self.transport.as_ref().map(|transport| format!("{transport}://")).unwrap_or_default();
        let hosts = self.hosts.iter().map(|host| format!("{transport}{host}"));
        hosts.chain((!self.name.is_empty()).then(|| self.name.clone())).collect()
    }

    /// Returns a short description of the store for use in messages, such as `etcd 10.0.0.1:2379` or `redb app.redb`.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("{} {}{}", self.scheme, self.hosts.join(","), self.name).trim_end().to_owned()
    }

    /// Returns an option's value. The username, the password and the path after the hosts also count as options.
    #[must_use]
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns all options, including the username, the password and the path after the hosts.
    #[must_use]
    pub fn options(&self) -> Options {
        self.options_over(Options::new())
    }

    /// Sets an option, replacing any previous value.
    #[must_use]
    pub fn set(self, name: &str, value: &str) -> Self {
        let mut uri = self.without(name);
        uri.options.push((name.to_owned(), value.to_owned()));
        uri
    }

    /// Removes an option.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.options.retain(|(known, _)| known != name);
        self
    }

    /// Removes passwords and tokens.
    #[must_use]
    pub fn without_secrets(mut self) -> Self {
        self.options.retain(|(name, _)| !is_secret(name));
        self
    }

    /// Makes file paths absolute, so that a process with a different working directory can use the URI.
    ///
    /// This applies to the store's own path and to file options whose file exists.
    #[must_use]
    pub fn with_absolute_paths(mut self) -> Self {
        let absolute = |path: &mut String| {
            if let Ok(Ok(found)) = std::path::absolute(&*path).map(|path| path.into_os_string().into_string()) {
                *path = found;
            }
        };
        if self.is_file() {
            absolute(&mut self.name);
        }
        for (name, value) in &mut self.options {
            let is_path = name.ends_with("_file")
                || name.ends_with("File")
                || self.conventions.file_options.contains(&name.as_str());
            // Some of these options also take a keyword.
            if is_path && std::path::Path::new(value).exists() {
                absolute(value);
            }
        }
        self
    }

    /// Returns the complete URI, including any passwords and tokens.
    #[must_use]
    pub fn reveal(&self) -> String {
        let in_path = |name: &str| !self.hosts.is_empty() && name == self.path_option();
        let options = self.options.iter().filter(|(name, text)| !in_path(name) || text.is_empty() || has_login(text));
        let query: Vec<String> =
            options.map(|(name, value)| format!("{}={}", encode(name), self.encode_value(name, value))).collect();
        format!("{self}{}{}", if query.is_empty() { "" } else { "?" }, query.join("&"))
    }

    /// Adds the options of the URI to `options`. Those of the URI win.
    pub(crate) fn options_over(&self, mut options: Options) -> Options {
        for name in &self.concealed {
            kvdb_core::internal::conceal_option(&mut options, name);
        }
        self.options.iter().fold(options, |options, (name, value)| options.set(name, value))
    }
}

/// Formats the URI without its credentials or query string. The path is also omitted if it might contain a password.
impl fmt::Display for StoreUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.scheme)?;
        if let Some(transport) = &self.transport {
            write!(f, "+{transport}")?;
        }
        if self.hosts.is_empty() {
            // Two slashes would begin a host.
            return write!(f, ":{}", encode(&self.name).replacen("//", "/%2F", 1));
        }
        write!(f, "://{}", self.hosts.join(","))?;
        match self.option(self.path_option()) {
            Some(path) if !path.is_empty() && !has_login(path) => {
                write!(f, "/{}", self.encode_value(self.path_option(), path))
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn invalid(message: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::InvalidConfig, message)
}

/// Rewrites the part after a file URI's scheme if it has an absolute Windows path. Slashes before that path would be taken for a
/// host or a root, and the `?` in the result of `canonicalize` for the start of the options.
fn with_windows_path(rest: &str) -> String {
    let path = rest.trim_start_matches('/');
    if let Some(verbatim) = path.strip_prefix(r"\\?\") {
        return format!(r"\\%3F\{verbatim}");
    }
    let is_absolute = match path.as_bytes() {
        [drive, b':', b'/' | b'\\', ..] | [drive, b'%', b'3', b'A' | b'a', ..] => drive.is_ascii_alphabetic(),
        _ => path.starts_with(r"\\"),
    };
    if is_absolute { path } else { rest }.to_owned()
}

/// Returns whether a host has no port, or a number as its port.
fn has_port_or_none(host: &str) -> bool {
    let rest = host.strip_prefix('[').and_then(|host| host.split_once(']')).map_or(host, |(_, rest)| rest);
    // The directory of a socket can have colons.
    let parts =
        if host.starts_with("%2F") || host.starts_with("%2f") { rest.rsplit_once(':') } else { rest.split_once(':') };
    parts.is_none_or(|(_, port)| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns whether a text may contain `user:password@`.
fn has_login(text: &str) -> bool {
    text.split_once(':').is_some_and(|(_, rest)| rest.contains('@'))
}

/// Returns whether a text contains `password=` or the like.
fn has_secret_option(text: &str) -> bool {
    text.rsplit('=').skip(1).any(|name| is_secret(name.trim_end()))
}

/// Returns whether a message about an option could show a password: in its name, or in a value that is not secret.
fn shows_secret(pair: &str) -> bool {
    let (name, value) = pair.split_once('=').unwrap_or_default();
    // Without its `=`, a password continues the name in another way than `_file` does.
    let is_value = |(start, rest): (&str, &str)| is_secret(start) && rest.len() > 4 && !rest.starts_with(['_', '-']);
    let mut parts = name.char_indices().map(|(at, _)| name.split_at(at));
    name.contains(['@', ':']) || parts.any(is_value) || (!is_secret(name) && has_secret_option(value))
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.' | '_'))
}

/// Decodes percent-encoded bytes.
pub(crate) fn decode(text: &str) -> Result<String> {
    // The decoder would keep a `%` that begins no escape.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err(invalid("two hexadecimal digits must follow `%` in a URI; write `%25` for a percent sign"));
    }
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| invalid("a store URI decodes to bytes that are not UTF-8"))
}

/// Percent-encodes what has a meaning in a URI or cannot be seen.
fn encode(text: &str) -> String {
    encode_also(text, |_| false)
}

/// Percent-encodes a domain, so that it is not taken for a typo.
pub(crate) fn encode_namespace(text: &str) -> String {
    encode_also(text, uri_typos::is_stray)
}

fn encode_also(text: &str, is_special: fn(char) -> bool) -> String {
    let mut encoded = String::with_capacity(text.len());
    for char in text.chars() {
        if char.is_control() || char.is_whitespace() || "%?&=@".contains(char) || is_special(char) {
            encoded.extend(utf8_percent_encode(char.encode_utf8(&mut [0; 4]), NON_ALPHANUMERIC));
        } else {
            encoded.push(char);
        }
    }
    encoded
}
