//! Explains the connection string of another client, after it has been refused.

use kvdb_core::{Error, ErrorKind};

use crate::linked::feature_of;

const POSTGRES: &str = "for PostgreSQL, write postgres://USER:PASSWORD@HOST:PORT/DATABASE";
const REDIS: &str = "for Redis, write redis://:PASSWORD@HOSTS, rediss:// for TLS, or unix:///PATH for a socket";

/// A part of an unknown scheme, and our form. The first match counts. A build without these stores needs the hints, too.
const SCHEMES: &[(&str, &str)] = &[
    ("sentinel", "for Redis with Sentinels, write redis+sentinel://HOSTS/NAME, with commas between the hosts"),
    ("redis", REDIS),
    ("valkey", REDIS),
    ("etcd", "for etcd, write etcd://HOSTS, or etcd+https://HOSTS for TLS"),
    ("postg", POSTGRES),
    ("pg", POSTGRES),
    ("psql", POSTGRES),
    ("ecto", POSTGRES),
    ("sqlite", "for a store in a file, write redb:PATH"),
];

/// Names the real cause of an error about this URI, if the URI has a form that is known from other clients.
pub(crate) fn explain(uri: &str, error: Error) -> Error {
    let uri = uri.trim();
    let scheme = uri.split([':', '+']).next().unwrap_or_default().to_ascii_lowercase();
    let message = match (error.kind(), feature_of(&scheme)) {
        (ErrorKind::UnknownBackend, None) => {
            unknown_scheme(&scheme, uri).map(|hint| format!("{}; {hint}", error.message()))
        }
        // A path or a name may contain any text.
        (_, Some("redb" | "memory")) => None,
        (ErrorKind::InvalidConfig, Some(_)) => foreign_syntax(uri),
        (ErrorKind::InvalidConfig, None) => settings(uri).map(|hint| format!("{}; {hint}", error.message())),
        _ => None,
    };
    match message {
        Some(message) => Error::new(error.kind().clone(), message),
        None => error,
    }
}

fn unknown_scheme(scheme: &str, uri: &str) -> Option<String> {
    let hosts = hosts(uri);
    let tls = if scheme == "https" { "+https" } else { "" };
    Some(match scheme {
        "http" | "https" => format!("for etcd, write etcd{tls}://{hosts}, and for Consul, consul{tls}://{hosts}"),
        "jdbc" | "r2dbc" => format!("remove `{scheme}:`; {POSTGRES}"),
        "tcp" | "tls" | "ssl" | "grpc" | "grpcs" => {
            format!("the scheme names the store, as in etcd://{hosts}; {REDIS}")
        }
        _ => settings(uri).or_else(|| Some(SCHEMES.iter().find(|(part, _)| scheme.contains(part))?.1))?.to_owned(),
    })
}

/// Recognizes the lists of `name=value` of libpq, Npgsql and StackExchange.Redis.
fn settings(text: &str) -> Option<&'static str> {
    let text = text.to_ascii_lowercase();
    let has = |names: &[&str]| !text.contains("://") && names.iter().any(|name| text.contains(name));
    let postgres = has(&["host=", "server=", "dbname="]).then_some(POSTGRES);
    postgres.or(has(&[",password=", ",ssl=", ",abortconnect="]).then_some(REDIS))
}

fn foreign_syntax(uri: &str) -> Option<String> {
    let (scheme, place) =
        uri.split('?').next()?.split_once("://").filter(|(scheme, _)| !scheme.contains([':', '@']))?;
    let authority = place.rsplit('@').next()?.split('/').next()?;
    let has_other_separator = authority.split([';', ' ']).filter(|host| has_port(host)).count() > 1;
    if uri.ends_with("#insecure") {
        Some("a store URI has no fragment: replace `#insecure` with `?insecure_skip_verify=true`".to_owned())
    } else if place.contains("://") || has_other_separator {
        Some(format!("a store URI has one scheme, then the hosts with commas: {scheme}://{}", hosts(uri)))
    } else {
        authority
            .contains('$')
            .then(|| "a store URI has a variable that was not expanded in its host or port".to_owned())
    }
}

/// Returns the hosts of one URL or of a list, or a placeholder if they may contain a part of a password.
fn hosts(uri: &str) -> String {
    let (place, query) = uri.split_once('?').unwrap_or((uri, ""));
    let list = place.rsplit('@').next().unwrap_or_default().split([',', ';', ' ']).filter(|url| !url.is_empty());
    let hosts: Vec<&str> = list.filter_map(|url| Some(url.rsplit("://").next()?.trim_end_matches('/'))).collect();
    let is_plain = |part: &str| !part.contains('=') && (!part.contains(':') || has_port(part));
    let is_safe = !query.contains('@')
        && place.matches('@').count() < 2
        && hosts.iter().flat_map(|it| it.split('/')).all(is_plain);
    let has_inner_path = hosts.iter().rev().skip(1).any(|host| host.contains('/'));
    if is_safe && !has_inner_path { hosts.join(",") } else { "HOST:PORT,HOST:PORT".to_owned() }
}

fn has_port(host: &str) -> bool {
    host.rsplit_once(':')
        .is_some_and(|(name, port)| port.parse::<u16>().is_ok() && (name.starts_with('[') || !name.contains(':')))
}
