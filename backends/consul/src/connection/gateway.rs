//! Supports a gateway in front of the agents, with a path prefix and basic authentication.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb_core::{Result, Secret};
use kvdb_net::{Credential, invalid};
use reqwest::header::{HeaderMap, HeaderValue, WWW_AUTHENTICATE};

use crate::config::ConsulConfig;
use crate::protocol::key_path::encoded;

/// Normalizes the `path_prefix` option to an empty string or a URL path such as `/a/b`.
pub(crate) fn prefix(option: &str) -> Result<String> {
    let path = option.trim_matches('/');
    if path.is_empty() {
        return Ok(String::new());
    }
    if path.contains(['?', '#']) || path.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
        return Err(invalid(
            "`path_prefix` is only the path before /v1/, such as /consul: it has no host, query or `..`",
        ));
    }
    Ok(format!("/{}", encoded(path)))
}

/// Basic authentication credentials for a gateway. Consul itself ignores them.
pub(crate) struct User {
    name: String,
    pub(crate) password: Credential,
}

impl User {
    pub(crate) fn read(config: &ConsulConfig) -> Result<Option<Self>> {
        let user = match (config.username.as_deref(), &config.password) {
            // Some gateways expect an API key as the user name, with an empty password.
            (Some(name), Some(password)) if !name.is_empty() => Some((name, password)),
            (name, password) => kvdb_net::user(name, password.as_ref())?,
        };
        let Some((name, password)) = user else { return Ok(None) };
        if name.contains(':') {
            return Err(invalid(
                "`username` has a colon, which basic authentication cannot send: set `password` by itself",
            ));
        }
        let file = config.password_file.clone();
        Ok(Some(Self { name: name.to_owned(), password: Credential::new(password.clone(), file) }))
    }

    pub(crate) fn header(&self, password: &Secret) -> Result<HeaderValue> {
        let text = format!("Basic {}", STANDARD.encode(format!("{}:{}", self.name, password.reveal())));
        let mut value = HeaderValue::try_from(text).map_err(|_| invalid("`password` cannot be sent in a header"))?;
        value.set_sensitive(true);
        Ok(value)
    }
}

/// Whether a reply asks for basic authentication.
pub(crate) fn is_challenge(status: u16, headers: &HeaderMap) -> bool {
    let is_basic =
        |challenge: &str| challenge.split_whitespace().next().is_some_and(|it| it.eq_ignore_ascii_case("basic"));
    let mut challenges = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    status == 401 && challenges.any(|list| list.split(',').any(is_basic))
}
