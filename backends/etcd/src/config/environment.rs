//! Reads `etcdctl`'s environment variables. Those that select endpoints are ignored, because only the URI selects the store.

use kvdb_core::registry::Environment;
use kvdb_core::{Options, Result};
use kvdb_net::environment::{flag, may_use_tls, with_files};
use kvdb_net::{invalid, uses_tls};

use crate::config::EtcdConfig;

const AUTHORITY: (&str, &str) = ("ca_file", "ETCDCTL_CACERT");
const IDENTITY: [(&str, &str); 2] = [("cert_file", "ETCDCTL_CERT"), ("cert_key_file", "ETCDCTL_KEY")];

pub(crate) fn read(endpoints: &[String], mut options: Options, environment: &Environment) -> Result<Options> {
    // Invalid options and endpoints are reported later, when the store is opened.
    let Ok(own) = EtcdConfig::read(&options) else { return Ok(options) };
    let Ok(mut tls) = uses_tls(endpoints, own.transport_scheme.as_deref(), own.tls_option()) else {
        return Ok(options);
    };
    let may_use_tls = may_use_tls(endpoints, &options);
    if !tls && may_use_tls {
        if flag(environment, "ETCDCTL_INSECURE_TRANSPORT")? == Some(false) {
            (options, tls) = (options.set("transport_scheme", "https"), true);
        } else if IDENTITY.iter().chain([&AUTHORITY]).any(|(_, variable)| environment.get(variable).is_some()) {
            // etcdctl would use TLS with these variables. This URI is plaintext, so the password must not be sent.
            return Ok(options);
        }
    }
    if tls {
        return Ok(with_user(with_tls(&own, options, environment)?, environment));
    }
    let has_own_password = options.get("password").is_some();
    let options = with_user(options, environment);
    let expects_tls = environment.get("ETCDCTL_ENDPOINTS").is_some_and(|list| list.contains("https://"));
    if may_use_tls && expects_tls && !has_own_password && options.get("password").is_some() {
        return Err(invalid(
            "ETCDCTL_ENDPOINTS uses https, but this URI would send etcdctl's password in plain text: write etcd+https://, \
             or etcd+http:// if you mean that, or add `username=` to send no user",
        ));
    }
    Ok(options)
}

fn with_tls(own: &EtcdConfig, mut options: Options, environment: &Environment) -> Result<Options> {
    let has_authority = own.ca_file.is_some() || own.trusted_ca_file.is_some();
    let decides = has_authority || own.server_name.is_some() || options.get("insecure_skip_verify").is_some();
    let unverified = !decides && flag(environment, "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")? == Some(true);
    if unverified {
        options = options.set("insecure_skip_verify", true);
    }
    let authority = (!unverified && !own.insecure_skip_verify && !has_authority).then_some(AUTHORITY);
    with_files(options, environment, authority.into_iter().chain(IDENTITY))
}

/// Applies `ETCDCTL_USER` and `ETCDCTL_PASSWORD`. As in etcdctl, `name:password` is split only if `ETCDCTL_PASSWORD` is
/// unset. One user's password is never sent for another user.
fn with_user(options: Options, environment: &Environment) -> Options {
    let (user, password) = (environment.get("ETCDCTL_USER"), environment.get("ETCDCTL_PASSWORD"));
    let (name, password) = match user.and_then(|user| user.split_once(':')) {
        Some((name, own)) if password.is_none() => (Some(name), Some(own).filter(|own| !own.is_empty())),
        _ => (user, password),
    };
    let name = match (options.get("username"), name) {
        (Some(own), Some(name)) if own != name => return options,
        (Some(""), _) | (None, None | Some("")) => return options,
        (Some(name), _) | (None, Some(name)) => name.to_owned(),
    };
    match (options.get("password"), password) {
        (None, Some(password)) => options.username(&name).set("password", password),
        // etcdctl would prompt for the password. Continue without a user, because the store may not need one.
        (None, None) if options.get("username").is_none() && environment.get("KVDB_PASSWORD").is_none() => {
            tracing::warn!(target: "kvdb::notice", "ETCDCTL_USER is not used, because it has no password: set ETCDCTL_PASSWORD");
            options
        }
        _ => options.username(&name),
    }
}
