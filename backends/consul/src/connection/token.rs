//! The ACL token of a handle.

use kvdb_core::{Result, Secret};
use kvdb_net::{Credential, invalid};
use reqwest::header::{HeaderMap, HeaderValue};

use crate::config::ConsulConfig;

/// Reads the token from `acl_token` or `acl_token_file`. The token is empty if neither is set.
pub(crate) fn read(config: &ConsulConfig) -> Result<Credential> {
    let token = match (&config.acl_token, &config.acl_token_file) {
        (Some(_), Some(_)) => return Err(invalid("set `acl_token` or `acl_token_file`, not both")),
        (None, Some(file)) => Credential::from_file(file)?,
        (token, None) => Credential::new(token.clone().unwrap_or_else(|| Secret::new("")), None),
    };
    if headers(&token.current())?.is_empty() && config.acl_token_file.is_some() {
        return Err(invalid("`acl_token_file` is empty: write the token's SecretID into it"));
    }
    Ok(token)
}

pub(crate) fn headers(token: &Secret) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    if !token.reveal().is_empty() {
        // The source of this error could show the token, so it is left out.
        let mut value = HeaderValue::from_bytes(token.reveal().as_bytes())
            .map_err(|_| invalid("`acl_token` has characters that no token can have"))?;
        value.set_sensitive(true);
        headers.insert("X-Consul-Token", value);
    }
    Ok(headers)
}
