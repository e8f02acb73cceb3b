//! Maps errors from Consul's HTTP API to kvdb errors.

use std::error::Error as StdError;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Retry};
use kvdb_net::{Call, Effect, Failure, root_cause, tls_problem};

use crate::protocol::{DEFAULT_BYTES, duration, origin};

/// An agent's error reply, kept as the source of an error.
#[derive(Debug, derive_more::Display)]
#[display("HTTP {status}: {text}")]
struct Refusal {
    status: u16,
    text: String,
}

impl StdError for Refusal {}

fn refusal(error: &Error) -> Option<&Refusal> {
    error.source()?.downcast_ref()
}

/// Returns whether the agent's error reply contains `text`.
pub(crate) fn has_text(error: &Error, text: &str) -> bool {
    refusal(error).is_some_and(|refusal| refusal.text.contains(text))
}

pub(crate) fn has_status(error: &Error, status: u16) -> bool {
    refusal(error).is_some_and(|refusal| refusal.status == status)
}

/// Returns the error for a gateway's basic authentication challenge. The gateway has not forwarded the request.
pub(crate) fn challenged(call: Call) -> Error {
    let message = "a gateway in front of Consul asks for a user, or refuses this one: check `username` and `password`, \
        or CONSUL_HTTP_AUTH";
    let source = Refusal { status: 401, text: "basic authentication".to_owned() };
    Failure::new(ErrorKind::Unauthenticated, Effect::Refused, message).error(call).with_source(source)
}

pub(crate) fn is_challenged(error: &Error) -> bool {
    *error.kind() == ErrorKind::Unauthenticated && has_status(error, 401)
}

/// Returns whether the agent may have rejected the key in the URL path. The status and message vary between Consul versions.
pub(crate) fn is_about_key(error: &Error) -> bool {
    refusal(error).is_some_and(|it| matches!(it.status, 400 | 500) && it.text.to_ascii_lowercase().contains("key"))
}

/// Returns whether Consul's ACLs or a gateway's rules have rejected the request.
pub(crate) fn is_forbidden(error: &Error) -> bool {
    *error.kind() == ErrorKind::PermissionDenied
        || (*error.kind() == ErrorKind::Unavailable
            && [401, 403, 404, 405].iter().any(|status| has_status(error, *status)))
}

/// Returns whether another server than Consul has replied.
pub(crate) fn is_from_gateway(error: &Error) -> bool {
    error.message().contains(FOREIGN)
}

pub(crate) const NO_NODE: &str = "Missing node registration";

pub(crate) const NEEDS_SERVER: &str = "cross datacenter lock must be created at server agent";

pub(crate) const NO_PATH: &str = "No path to datacenter";

/// Returns the error for an unreachable datacenter. It has replied before, so its name is not the problem.
pub(crate) fn datacenter_lost(call: Call) -> Error {
    Failure::new(ErrorKind::Unavailable, Effect::NotDone, "the servers have no path to the datacenter").error(call)
}

/// The error source that marks a read as abandoned so that it can be resent.
#[derive(Debug, derive_more::Display)]
#[display("the way to the leader has changed")]
struct Rerouted;

impl StdError for Rerouted {}

pub(crate) fn rerouted() -> Error {
    Error::new(ErrorKind::Unavailable, "the read got no reply").with_retry(Retry::Safe).with_source(Rerouted)
}

pub(crate) fn is_rerouted(error: &Error) -> bool {
    error.source().is_some_and(<dyn StdError>::is::<Rerouted>)
}

/// The error source that marks a connection as abandoned because its lookup has found more agents.
#[derive(Debug, derive_more::Display)]
#[display("the host has new addresses")]
pub(crate) struct NewAddresses;

impl StdError for NewAddresses {}

pub(crate) fn has_new_addresses(error: &dyn StdError) -> bool {
    std::iter::successors(error.source(), |&cause| cause.source()).any(<dyn StdError>::is::<NewAddresses>)
}

/// Strips the prefixes that forwarding servers add to the leader's error message.
fn innermost(mut text: &str) -> &str {
    const WRAPPERS: [&str; 3] = ["rpc error making call: ", "raft apply failed: ", "apply failed: "];
    while let Some(rest) = WRAPPERS.iter().find_map(|wrapper| text.strip_prefix(wrapper)) {
        text = rest;
    }
    text
}

/// Converts an error reply to an error. `marked` means that the reply has a header that only Consul sends.
pub(crate) fn refused(call: Call, status: u16, marked: bool, body: &[u8]) -> Error {
    /// The longest text that is kept; Consul's own are far shorter.
    const SHOWN: usize = 300;
    let text: String = String::from_utf8_lossy(body).chars().take(SHOWN).collect();
    let text = text.trim();
    failure(status, marked, text).error(call).with_source(Refusal { status, text: text.to_owned() })
}

fn failure(status: u16, marked: bool, text: &str) -> Failure {
    use Effect::{NotDone, Refused, Unknown};
    let is = |kind, effect, message: &'static str| Failure::new(kind, effect, message);
    let text = innermost(text);
    if let Some((min, max)) = ttl_bounds(text) {
        let kind = ErrorKind::TtlNotSupported { min, max: Some(max) };
        return is(kind, Refused, "the servers' session_ttl_min and Consul's longest session set these limits");
    }
    if let Some(failure) = identity(text) {
        return failure;
    }
    if text.starts_with("failed session lookup") || text.starts_with("invalid session") {
        return is(ErrorKind::LeaseNotFound, Refused, "the session was destroyed, has expired or never existed");
    }
    // A gateway can replace the reply to a write that it has forwarded.
    let foreign = || Failure::new(ErrorKind::Unavailable, Unknown, format!("HTTP {status} {FOREIGN}"));
    match status {
        // https://github.com/hashicorp/consul/blob/014fe548b3f1b282d4b33142940f6650f961eda6/agent/consul/rate/handler.go
        429 | 500 | 503 if text.starts_with("rate limit exceeded") => {
            is(ErrorKind::Unavailable, NotDone, "the servers are at their `limits.request_limits`")
        }
        // https://github.com/hashicorp/consul/pull/23185
        400 if text.contains("Invalid key in transaction") => {
            is(ErrorKind::InvalidArgument, Refused, if text.contains("must not begin") { SLASH } else { BAD_KEY })
        }
        _ if !marked && !origin::is_refusal(status, text) => foreign(),
        401 | 403 => is(ErrorKind::PermissionDenied, Refused, DENIED),
        413 => is(ErrorKind::TooLarge { limit: size_limit(text).unwrap_or(DEFAULT_BYTES) }, Refused, TOO_LARGE),
        429 => is(ErrorKind::Unavailable, NotDone, TOO_MANY),
        400 => is(ErrorKind::InvalidArgument, Refused, "the agent does not accept the request"),
        500.. => server_failure(text),
        _ => foreign(),
    }
}

const FOREIGN: &str = "from a server that is not Consul: check the endpoints, and any proxy in front of the agent";

const SLASH: &str = "this Consul refuses keys that begin with a slash: remove the slash from the key or the domain, or \
    set `trim_slashes=true`";

const BAD_KEY: &str =
    "this Consul refuses keys with `%20`, a `..` segment or outer spaces: give the key or the domain another name";

const TOO_LARGE: &str = "the request is above Consul's `limits.txn_max_req_len`, its `limits.kv_max_value_size` or its \
    number of operations: set `max_request_bytes`, `max_value_bytes` and `max_txn_ops` to the agent's limits";

const UNREGISTERED: &str = "the session's node is not in the catalog of the datacenter: wait for the agent to join, or set \
    `session_node` to a registered node";

const NO_REMOTE_SERVER: &str = "no server of the datacenter can be reached";

const NOT_A_SERVER: &str =
    "a client agent creates no session in another datacenter: connect to a server, or to an agent of that datacenter";

const TOO_MANY: &str = "the agent has too many connections or requests from here: see its \
    `limits.http_max_conns_per_client` and `limits.rpc_rate`";

/// Consul 1.8.7 closes a connection above its limit without a reply.
const AT_LIMIT: &str = "if the agent runs, this host may have reached its `limits.http_max_conns_per_client`";

const DENIED: &str = "the token may not do this: `acl_token` needs key_prefix and session_prefix rules for the domain";

/// Classifies an ACL error. `text` can come from a whole reply or from one operation in a transaction.
fn identity(text: &str) -> Option<Failure> {
    let is = |kind, message: &'static str| Some(Failure::new(kind, Effect::Refused, message));
    if text.starts_with("Permission denied") {
        is(ErrorKind::PermissionDenied, DENIED)
    } else if text.starts_with("ACL not found") || text.ends_with(": ACL not found") {
        is(
            ErrorKind::Unauthenticated,
            "the servers do not know the acl_token (the command also takes it from CONSUL_HTTP_TOKEN)",
        )
    } else {
        None
    }
}

/// Classifies a server-side failure. A write that was rejected before it reached the leader's log was definitely not
/// applied. Most messages are defined in [`errors.go`][1].
///
/// [1]: https://github.com/hashicorp/consul/blob/03658a093a6e785221f04380a4d86f87e9c0792a/agent/structs/errors.go
fn server_failure(text: &str) -> Failure {
    use Effect::{NotDone, Refused, Unknown};
    use ErrorKind::{InvalidConfig, NoQuorum, Unavailable};
    let by_start = [
        ("No cluster leader", NoQuorum, NotDone, "the servers have no leader"),
        ("Raft leader not found in server lookup mapping", NoQuorum, NotDone, "the servers have no leader"),
        ("node is not the leader", Unavailable, NotDone, "the leader is changing"),
        ("timed out enqueuing operation", Unavailable, NotDone, "the leader is changing"),
        ("leadership transfer in progress", Unavailable, NotDone, "the leader is changing"),
        ("leadership lost while committing log", Unavailable, Unknown, "the leader changed"),
        ("rpc error getting client", Unavailable, NotDone, "the agent cannot reach the leader"),
        ("No known Consul servers", Unavailable, NotDone, "the agent knows no server that is alive"),
        ("Remote DC has no server currently reachable", Unavailable, NotDone, NO_REMOTE_SERVER),
        (NEEDS_SERVER, Unavailable, NotDone, NOT_A_SERVER),
        (NO_PATH, InvalidConfig, Refused, "the servers know no such datacenter"),
    ];
    match by_start.into_iter().find(|(start, ..)| text.starts_with(start)) {
        Some((_, kind, effect, message)) => Failure::new(kind, effect, message),
        None if text.contains(NO_NODE) => Failure::new(Unavailable, NotDone, UNREGISTERED),
        None => Failure::new(Unavailable, Unknown, "the servers failed"),
    }
}

/// Converts a failed transaction operation to an error. Returns `None` if it failed because of the key's state.
pub(crate) fn operation_refused(what: &str) -> Option<Error> {
    let text = innermost(what);
    let reply = || Refusal { status: 409, text: what.to_owned() };
    if let Some(failure) = identity(text) {
        return Some(failure.error(Call::Write).with_source(reply()));
    }
    if text.starts_with("invalid session") || text.starts_with("failed session lookup") {
        return Some(lease_gone());
    }
    text.ends_with("due to lock delay").then(|| {
        Error::new(
            ErrorKind::Unavailable,
            "another client's session held the key, and its lock delay has not ended yet",
        )
        .with_retry(Retry::Safe)
        .with_source(reply())
    })
}

pub(crate) fn lease_gone() -> Error {
    Error::new(ErrorKind::LeaseNotFound, "the session was destroyed, has expired or never existed")
}

/// Parses the bounds from `Invalid Session TTL '1', must be between [10s=24h0m0s]`.
fn ttl_bounds(text: &str) -> Option<(Duration, Duration)> {
    let bounds = text.strip_prefix("Invalid Session TTL")?.rsplit_once('[')?.1.strip_suffix(']')?;
    let (min, max) = bounds.split_once('=')?;
    Some((duration::parse(min)?, duration::parse(max)?))
}

/// Parses the limit from `too large, max size: 512 bytes` or `too large (513 > 512 bytes)`.
fn size_limit(text: &str) -> Option<usize> {
    let (_, rest) = text.rsplit_once(" > ").or_else(|| text.split_once("max size: "))?;
    rest.split([' ', ')']).next()?.parse().ok()
}

pub(crate) fn unanswered(call: Call, source: reqwest::Error) -> Error {
    let source = source.without_url();
    let cause = root_cause(&source);
    let (effect, message) = match tls_problem(&source) {
        Some((kind, message)) => return Error::new(kind, message).with_source(source),
        None if source.is_builder() => return Error::invalid("the request cannot be written").with_source(source),
        None if has_new_addresses(&source) => {
            let failure = Failure::new(ErrorKind::Unavailable, Effect::NotDone, "the agent cannot be reached");
            return failure.error(call).with_source(NewAddresses);
        }
        None if source.is_connect() && was_closed(&source) => {
            (Effect::NotDone, format!("the agent cannot be reached: {cause}; {AT_LIMIT}"))
        }
        None if source.is_connect() && source.is_timeout() => {
            (Effect::NotDone, format!("the agent cannot be reached: {cause}; if it is only slow, raise `dial_timeout`"))
        }
        None if source.is_connect() => (Effect::NotDone, format!("the agent cannot be reached: {cause}")),
        None => (Effect::Unknown, format!("the connection broke: {cause}; {AT_LIMIT}")),
    };
    Failure::new(ErrorKind::Unavailable, effect, message).error(call)
}

/// Whether the other side accepted a connection and then closed it.
fn was_closed(error: &(dyn StdError + 'static)) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match error.downcast_ref::<std::io::Error>() {
        Some(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => true,
        Some(error) => error.get_ref().is_some_and(|inner| was_closed(inner)),
        None => error.source().is_some_and(was_closed),
    }
}

pub(crate) fn queued() -> Error {
    let message =
        "earlier calls kept all connections to the agent busy; make fewer concurrent calls, or raise `timeout`";
    Error::new(ErrorKind::Timeout, message).with_retry(Retry::Safe)
}

/// Returns the error for a request whose task was stopped by runtime shutdown.
pub(crate) fn interrupted(call: Call, source: tokio::task::JoinError) -> Error {
    Failure::new(ErrorKind::Unavailable, Effect::Unknown, "the request was interrupted").error(call).with_source(source)
}

pub(crate) fn silent(call: Call, limit: Duration) -> Error {
    Failure::new(ErrorKind::Timeout, Effect::Unknown, format!("the agent was silent for {limit:?}")).error(call)
}

/// Returns the error for a write whose connection silently drops packets.
pub(crate) fn dead_connection() -> Error {
    let message = "the connection to the agent stopped replying; later calls use new connections";
    Failure::new(ErrorKind::Unavailable, Effect::Unknown, message).error(Call::Write)
}

/// Returns the error for a reply that cannot be parsed. A write may still have been applied.
pub(crate) fn unreadable(call: Call, source: serde_json::Error) -> Error {
    let message = "the agent's reply does not follow its API";
    Failure::new(ErrorKind::Internal, Effect::Unreadable, message).error(call).with_source(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO: Retry = Retry::Never;
    const YES: Retry = Retry::Safe;
    const MAYBE: Retry = Retry::Ambiguous;

    #[test]
    fn each_reply_has_a_kind_and_a_retry_class() {
        use ErrorKind as K;
        let second = Duration::from_secs(1);
        let table = [
            (403, "Permission denied", K::PermissionDenied, NO, NO),
            (403, "Permission denied: token with AccessorID 'x' lacks permission", K::PermissionDenied, NO, NO),
            (403, "rpc error making call: Permission denied", K::PermissionDenied, NO, NO),
            (403, "ACL not found", K::Unauthenticated, NO, NO),
            (403, "rpc error making call: ACL not found", K::Unauthenticated, NO, NO),
            (403, "ACL support disabled", K::PermissionDenied, NO, NO),
            (401, "", K::Unavailable, YES, MAYBE),
            (500, "raft apply failed: leadership lost while committing log", K::Unavailable, YES, MAYBE),
            (413, "Request body(524289 bytes) too large", K::TooLarge { limit: 512 << 10 }, NO, NO),
            (429, "Your IP is issuing too many concurrent connections", K::Unavailable, YES, YES),
            (400, "Failed to parse body", K::InvalidArgument, NO, NO),
            (500, "No cluster leader", K::NoQuorum, YES, YES),
            (500, "rpc error making call: No cluster leader", K::NoQuorum, YES, YES),
            (500, "Raft leader not found in server lookup mapping", K::NoQuorum, YES, YES),
            (500, "node is not the leader", K::Unavailable, YES, YES),
            (500, "rpc error making call: node is not the leader", K::Unavailable, YES, YES),
            (500, "timed out enqueuing operation", K::Unavailable, YES, YES),
            (500, "leadership lost while committing log", K::Unavailable, YES, MAYBE),
            (500, "rpc error getting client: failed to get conn: refused", K::Unavailable, YES, YES),
            (500, "rpc error making call: EOF", K::Unavailable, YES, MAYBE),
            (500, "rpc error making call: stream closed", K::Unavailable, YES, MAYBE),
            (500, "No path to datacenter", K::InvalidConfig, NO, NO),
            (500, "anything else", K::Unavailable, YES, MAYBE),
            (500, "failed session lookup: index error: UUID must be 36 characters", K::LeaseNotFound, NO, NO),
            (502, "", K::Unavailable, YES, MAYBE),
            (503, "", K::Unavailable, YES, MAYBE),
            (504, "", K::Unavailable, YES, MAYBE),
            (301, "Moved", K::Unavailable, YES, MAYBE),
            (404, "404 page not found", K::Unavailable, YES, MAYBE),
            (
                500,
                "Invalid Session TTL '1', must be between [1s=24h0m0s]",
                K::TtlNotSupported { min: second, max: Some(24 * 3600 * second) },
                NO,
                NO,
            ),
            (
                500,
                "rpc error making call: Invalid Session TTL '1', must be between [1m30s=24h0m0s]",
                K::TtlNotSupported { min: 90 * second, max: Some(24 * 3600 * second) },
                NO,
                NO,
            ),
        ];
        for (status, text, kind, read, write) in table {
            for (call, retry) in [(Call::Read, read), (Call::Write, write)] {
                let error = refused(call, status, false, text.as_bytes());
                assert_eq!((error.kind(), error.retry()), (&kind, retry), "{status} {text} of a {call:?}");
                assert!(error.source().is_some_and(|cause| cause.to_string().contains(&status.to_string())));
            }
        }
    }

    #[test]
    fn a_refusal_is_an_error_unless_the_state_of_the_key_is_its_reason() {
        let session = "00000000-0000-0000-0000-000000000000";
        let table = [
            ("Permission denied".to_owned(), Some((ErrorKind::PermissionDenied, NO))),
            ("rpc error making call: Permission denied".to_owned(), Some((ErrorKind::PermissionDenied, NO))),
            ("ACL not found".to_owned(), Some((ErrorKind::Unauthenticated, NO))),
            (format!("invalid session \"{session}\""), Some((ErrorKind::LeaseNotFound, NO))),
            ("failed session lookup: index error".to_owned(), Some((ErrorKind::LeaseNotFound, NO))),
            ("failed to lock key \"a\" due to lock delay".to_owned(), Some((ErrorKind::Unavailable, YES))),
            ("failed to set key \"Permission denied\", index is stale".to_owned(), None),
            ("key \"invalid session\" doesn't exist".to_owned(), None),
        ];
        for (what, expected) in table {
            let found = operation_refused(&what).map(|error| (error.kind().clone(), error.retry()));
            assert_eq!(found, expected, "{what}");
        }
    }

    #[test]
    fn a_long_reply_is_cut() {
        let error = refused(Call::Read, 500, false, "x".repeat(100_000).as_bytes());
        assert!(format!("{error:?}").len() < 1000);
    }
}
