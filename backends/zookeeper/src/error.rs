//! Maps errors from ZooKeeper to kvdb errors.

use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Retry};
use kvdb_net::{Call, ConnectError, Effect, Failure};

use crate::config::{AuthScheme, REQUEST_BYTES};

/// Why a request has failed. Most variants are codes of `KeeperException`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Cause {
    /// The session had no connection, so the request never left this process.
    NotSent,
    /// The connection ended before the reply.
    ConnectionLoss,
    /// The server was silent for too long, so the client has ended the connection.
    Silence,
    /// The reply is not what the protocol prescribes.
    Malformed,
    SessionExpired,
    SessionMoved,
    Throttled,
    NotReadOnly,
    NoAuth,
    AuthFailed,
    InvalidAcl,
    QuotaExceeded,
    NotEmpty,
    NoChildrenForEphemerals,
    NoNode,
    NodeExists,
    BadVersion,
    EphemeralOnLocalSession,
    Unimplemented,
    BadArguments,
    Marshalling,
    #[display("ZooKeeper error {_0}")]
    Other(i32),
}

impl Cause {
    /// Converts the error code of a reply, in which 0 means success.
    pub(crate) const fn check(code: i32) -> Result<(), Self> {
        Err(match code {
            0 => return Ok(()),
            -4 => Self::ConnectionLoss,
            -5 => Self::Marshalling,
            -6 => Self::Unimplemented,
            -8 => Self::BadArguments,
            -101 => Self::NoNode,
            -102 => Self::NoAuth,
            -103 => Self::BadVersion,
            -108 => Self::NoChildrenForEphemerals,
            -110 => Self::NodeExists,
            -111 => Self::NotEmpty,
            -112 => Self::SessionExpired,
            -114 => Self::InvalidAcl,
            // The second code means that the server requires a login.
            -115 | -124 => Self::AuthFailed,
            -118 => Self::SessionMoved,
            -119 => Self::NotReadOnly,
            -120 => Self::EphemeralOnLocalSession,
            -125 => Self::QuotaExceeded,
            -127 => Self::Throttled,
            code => Self::Other(code),
        })
    }
}

impl std::error::Error for Cause {}

pub(crate) fn explain(call: Call, cause: Cause) -> Error {
    use Effect::{NotDone, Refused, Unknown, Unreadable};
    use ErrorKind as K;
    let (kind, effect, message) = match cause {
        Cause::NotSent => (K::Unavailable, NotDone, "the session has no connection"),
        Cause::ConnectionLoss => (K::Unavailable, Unknown, "the connection broke"),
        Cause::Silence => (K::Unavailable, Unknown, "the server was silent for `dial_timeout`"),
        Cause::SessionExpired => (K::Unavailable, Unknown, "the servers have ended the session"),
        Cause::SessionMoved => (K::Unavailable, NotDone, "the session has moved to another server"),
        Cause::Throttled => (K::Unavailable, NotDone, "the server has too much to do"),
        Cause::NotReadOnly => (K::NoQuorum, NotDone, "the server has no quorum and takes no writes"),
        Cause::NoAuth => (K::PermissionDenied, Refused, "the user may not do this with the znode"),
        Cause::AuthFailed => (K::Unauthenticated, Refused, "the servers no longer accept the login of the session"),
        Cause::InvalidAcl => (K::PermissionDenied, Refused, "the servers do not accept the ACL of this user"),
        Cause::QuotaExceeded => (K::StorageFull, Refused, "a quota of ZooKeeper is used up"),
        Cause::NotEmpty => (K::NotEmpty, Refused, "another program created znodes below the key's znode"),
        Cause::NoChildrenForEphemerals => (
            K::InvalidArgument,
            Refused,
            "the znode above is ephemeral (a key with a lease, for example) and cannot have children",
        ),
        Cause::NoNode | Cause::NodeExists | Cause::BadVersion => {
            (K::Contention, NotDone, "others kept changing the znodes; try again later")
        }
        Cause::EphemeralOnLocalSession => (
            K::InvalidConfig,
            Refused,
            "the servers' local sessions cannot hold locks or leases: set `localSessionsUpgradingEnabled=true` on them",
        ),
        Cause::Unimplemented => {
            (K::InvalidConfig, Refused, "the server is older than ZooKeeper 3.6, which this store needs")
        }
        Cause::BadArguments => (K::InvalidArgument, Refused, "ZooKeeper does not accept the request"),
        Cause::Marshalling => (
            K::TooLarge { limit: REQUEST_BYTES },
            Refused,
            "the request is too large for the server's `jute.maxbuffer`",
        ),
        Cause::Malformed | Cause::Other(_) => {
            (K::Internal, Unreadable, "the client does not understand the server's reply")
        }
    };
    Failure::new(kind, effect, message).error(call).with_source(cause)
}

/// Returns the error for a rejected login. The `digest` scheme never rejects a password.
pub(crate) fn login_refused(scheme: AuthScheme) -> Error {
    let message = match scheme {
        AuthScheme::Digest => {
            "the servers require a login that was not made, usually SASL: set `auth_scheme=sasl`, `username` and a \
             password. kvdb supports DIGEST-MD5, but not Kerberos"
        }
        AuthScheme::Sasl => {
            "the SASL login failed: either the servers do not offer DIGEST-MD5, which needs `fips-mode=false` since \
             ZooKeeper 3.9.6, or the user name or the password is wrong. kvdb has no Kerberos"
        }
    };
    Failure::new(ErrorKind::Unauthenticated, Effect::Refused, message).error(Call::Read).with_source(Cause::AuthFailed)
}

/// Returns the error for a write that got no reply. It may have been too large, which makes a server close the connection.
pub(crate) fn unanswered(bytes: usize, cause: Cause) -> Error {
    let message = match cause {
        _ if bytes < 16 << 10 => return explain(Call::Write, cause),
        Cause::ConnectionLoss => {
            format!("the connection broke; if this repeats, check that `jute.maxbuffer` allows {bytes} bytes")
        }
        Cause::Silence => format!(
            "the server was silent during an upload of {bytes} bytes; on a slow network, raise `dial_timeout` and \
             `session_timeout`, or the lease's TTL"
        ),
        _ => return explain(Call::Write, cause),
    };
    Failure::new(ErrorKind::Unavailable, Effect::Unknown, message).error(Call::Write).with_source(cause)
}

/// Returns the error for a refused `addWatch`. A server reports any exception as `Marshalling`.
pub(crate) fn unwatched(cause: Cause) -> Error {
    if cause != Cause::Marshalling {
        return explain(Call::Read, cause);
    }
    let message =
        "the server has no recursive watches: remove `WatchManagerOptimized` from its `zookeeper.watchManagerName`";
    Error::new(ErrorKind::InvalidConfig, message).with_source(cause)
}

/// Returns whether a call failed because its connection broke. Earlier reads from that connection are then invalid.
pub(crate) fn is_lost(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout)
}

pub(crate) fn lease_gone() -> Error {
    Error::new(ErrorKind::LeaseNotFound, "the lease expired, was revoked or belongs to another handle")
}

pub(crate) fn contention() -> Error {
    Error::new(ErrorKind::Contention, "others kept changing the keys; try again later").with_retry(Retry::Safe)
}

/// Returns the error for a write whose task has panicked, or whose runtime has ended.
pub(crate) fn interrupted(message: &'static str, source: tokio::task::JoinError) -> Error {
    Error::new(ErrorKind::Internal, message).with_retry(Retry::Ambiguous).with_source(source)
}

pub(crate) fn mismatched() -> Error {
    Error::new(ErrorKind::Internal, "the reply does not fit the request").with_retry(Retry::Ambiguous)
}

/// Adds likely causes to a connection error, because a server at its connection limit closes connections without a reason.
pub(crate) fn unreached(error: ConnectError) -> Error {
    if !error.is_closed() && !matches!(error, ConnectError::Closed(_)) {
        return error.into();
    }
    let message = format!(
        "the server closed the new connection: it is not serving, its port expects TLS (`zk+https://`), or this host has all \
         connections that its `maxClientCnxns` allows, 60 by default ({error})"
    );
    Error::new(ErrorKind::Unavailable, message)
}

/// Returns the error for a session that is still reconnecting. `cause` is why the last attempt has failed.
pub(crate) fn disconnected(limit: Duration, cause: Option<&Error>) -> Error {
    let cause = cause.map(|cause| format!(": {}", cause.message())).unwrap_or_default();
    Error::new(ErrorKind::Unavailable, format!("the connection broke and did not come back within {limit:?}{cause}"))
}

pub(crate) fn silent(limit: Duration) -> Error {
    Error::new(ErrorKind::Timeout, format!("the server was silent for {limit:?}")).with_retry(Retry::Safe)
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn each_error_has_a_kind_and_a_retry_class() {
        use ErrorKind as K;
        const NO: Retry = Retry::Never;
        const YES: Retry = Retry::Safe;
        const MAYBE: Retry = Retry::Ambiguous;
        for (cause, kind, read, write) in [
            (Cause::NotSent, K::Unavailable, YES, YES),
            (Cause::ConnectionLoss, K::Unavailable, YES, MAYBE),
            (Cause::Silence, K::Unavailable, YES, MAYBE),
            (Cause::SessionExpired, K::Unavailable, YES, MAYBE),
            (Cause::SessionMoved, K::Unavailable, YES, YES),
            (Cause::Throttled, K::Unavailable, YES, YES),
            (Cause::NotReadOnly, K::NoQuorum, YES, YES),
            (Cause::NoAuth, K::PermissionDenied, NO, NO),
            (Cause::AuthFailed, K::Unauthenticated, NO, NO),
            (Cause::InvalidAcl, K::PermissionDenied, NO, NO),
            (Cause::QuotaExceeded, K::StorageFull, NO, NO),
            (Cause::NotEmpty, K::NotEmpty, NO, NO),
            (Cause::NoChildrenForEphemerals, K::InvalidArgument, NO, NO),
            (Cause::NoNode, K::Contention, YES, YES),
            (Cause::NodeExists, K::Contention, YES, YES),
            (Cause::BadVersion, K::Contention, YES, YES),
            (Cause::EphemeralOnLocalSession, K::InvalidConfig, NO, NO),
            (Cause::Unimplemented, K::InvalidConfig, NO, NO),
            (Cause::BadArguments, K::InvalidArgument, NO, NO),
            (Cause::Marshalling, K::TooLarge { limit: 0xf_ffff }, NO, NO),
            (Cause::Malformed, K::Internal, NO, MAYBE),
            (Cause::Other(-7), K::Internal, NO, MAYBE),
        ] {
            for (call, retry) in [(Call::Read, read), (Call::Write, write)] {
                let error = explain(call, cause);
                assert_eq!((error.kind(), error.retry()), (&kind, retry), "{cause:?} of a {call:?}");
                let source = error.source().map(ToString::to_string);
                let message = error.to_string();
                assert!(source.is_some_and(|source| !message.contains(&source)), "{error}");
            }
        }
    }
}
