//! Reads the `consul` CLI's environment variables the way [its client][1] does. Those that select an agent, namespace
//! or partition are ignored, because only the URI selects the store.
//!
//! [1]: https://github.com/hashicorp/consul/blob/01ad3e9e5c327375bf47fef3bb537cb875ff90e0/api/api.go

use kvdb_core::registry::Environment;
use kvdb_core::{Options, Result, Secret};
use kvdb_net::environment::{flag, may_use_tls, metadata, with_files};
use kvdb_net::{invalid, parse_endpoints};

use crate::config::ConsulConfig;

pub(crate) fn read(endpoints: &[String], options: Options, environment: &Environment) -> Result<Options> {
    let options = with_tls(endpoints, options, environment)?;
    let complete = with_user(with_token(options.clone(), environment)?, environment);
    let is_added = |name| options.get(name).is_none() && complete.get(name).is_some();
    let expects_tls = environment.get("CONSUL_HTTP_ADDR").is_some_and(|address| address.starts_with("https://"));
    if expects_tls
        && ["acl_token", "acl_token_file", "password"].into_iter().any(is_added)
        && is_plain_by_default(endpoints, &options)
    {
        return Err(invalid(
            "CONSUL_HTTP_ADDR uses https, but this URI would send the environment's token or password in plain text: write \
             consul+https://, or consul+http:// if you mean that, or add `read_env=false` to send neither",
        ));
    }
    Ok(complete)
}

/// Returns whether the handle would connect without TLS, although the user has not asked for that.
fn is_plain_by_default(endpoints: &[String], options: &Options) -> bool {
    let is_plain =
        ConsulConfig::read(options).is_ok_and(|own| own.servers(endpoints).is_ok_and(|(_, tls)| tls.is_none()));
    is_plain && may_use_tls(endpoints, options)
}

fn with_token(options: Options, environment: &Environment) -> Result<Options> {
    const FILE: &str = "CONSUL_HTTP_TOKEN_FILE";
    if options.get("acl_token").or(options.get("acl_token_file")).is_some() {
        return Ok(options);
    }
    if let Some(path) = environment.get(FILE) {
        // A pipe can be read only once, so leave that read to the handle.
        let is_empty = metadata(FILE, path)?.is_file() && Secret::from_file(path)?.reveal().trim().is_empty();
        if !is_empty {
            return Ok(options.set("acl_token_file", path));
        }
    }
    Ok(or_set(options, "acl_token", environment.get("CONSUL_HTTP_TOKEN").map(str::trim)))
}

/// Applies `CONSUL_HTTP_AUTH`. One user's password is never sent for another user.
fn with_user(options: Options, environment: &Environment) -> Options {
    let Some(both) = environment.get("CONSUL_HTTP_AUTH") else { return options };
    let (name, password) = both.split_once(':').unwrap_or((both, ""));
    if name.is_empty() || options.get("username").is_some_and(|own| own != name) {
        return options;
    }
    or_set(or_set(options, "username", Some(name)), "password", Some(password))
}

fn with_tls(endpoints: &[String], mut options: Options, environment: &Environment) -> Result<Options> {
    // Invalid options and endpoints are reported later, when the store is opened.
    let Ok(own) = ConsulConfig::read(&options) else {
        return Ok(options);
    };
    let Ok((agents, tls)) = own.servers(endpoints) else { return Ok(options) };
    if tls.is_none() {
        if !may_use_tls(endpoints, &options) || flag(environment, "CONSUL_HTTP_SSL")? != Some(true) {
            return Ok(options);
        }
        // Switching to TLS would change the default port.
        if parse_endpoints(endpoints, false, 0)?.iter().any(|agent| agent.port == 0) {
            return Err(invalid(
                "CONSUL_HTTP_SSL asks for TLS, but the URI has no port: add one, or write consul+https:// for port \
                 8501, or consul+http:// for port 8500 without TLS",
            ));
        }
        options = options.set("transport_scheme", "https");
    }
    let has_name = own.server_name.is_some() || own.ca_auth_address.is_some();
    let decides = has_name || own.ca_file.is_some() || options.get("insecure_skip_verify").is_some();
    let unverified = !decides && flag(environment, "CONSUL_HTTP_SSL_VERIFY")? == Some(false);
    if unverified {
        options = options.set("insecure_skip_verify", true);
    }
    let needs_authority = !unverified && !own.insecure_skip_verify && own.ca_file.is_none();
    let authority = needs_authority.then_some(("ca_file", "CONSUL_CACERT"));
    let identity = [("cert_file", "CONSUL_CLIENT_CERT"), ("cert_key_file", "CONSUL_CLIENT_KEY")];
    let options = with_files(options, environment, authority.into_iter().chain(identity))?;
    let name = environment.get("CONSUL_TLS_SERVER_NAME").map(without_port);
    // Skip a name that equals every agent's host. It is redundant, and `server_name` would reject it if it is an IP address.
    let name = name.filter(|name| !has_name && agents.iter().any(|agent| agent.host != *name));
    Ok(or_set(options, "server_name", name))
}

fn without_port(name: &str) -> &str {
    match (name.strip_prefix('[').and_then(|rest| rest.split_once(']')), name.split_once(':')) {
        (Some((address, _)), _) => address,
        (None, Some((host, port))) if !port.contains(':') => host,
        _ => name,
    }
}

fn or_set(options: Options, name: &str, value: Option<&str>) -> Options {
    match value {
        Some(value) if options.get(name).is_none() => options.set(name, value),
        _ => options,
    }
}
