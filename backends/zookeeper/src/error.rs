//! Maps errors from ZooKeeper and its client to kvdb errors.

use std::time::Duration;

use kvdb_core::{Capabilities, Error, ErrorKind, Retry};
use kvdb_net::{Call, Effect, Failure, root_cause};
use zookeeper::Error as Cause;

use crate::config::{AuthScheme, REQUEST_BYTES};

pub(crate) fn explain(call: Call, cause: Cause) -> Error {
    use Effect::{NotDone, Refused, Unknown, Unreadable};
    use ErrorKind as K;
    // `Custom` wraps the error that broke the connection.
    if let Cause::Custom(_) = &cause {
        let message = format!("the connection broke: {}", root_cause(&cause));
        return Failure::new(K::Unavailable, Unknown, message).error(call);
    }
    let (kind, effect, message) = match &cause {
        Cause::ConnectionLoss => (K::Unavailable, Unknown, "the connection broke"),
        Cause::SessionExpired => (K::Unavailable, Unknown, "the servers have ended the session"),
        Cause::SessionMoved => (K::Unavailable, NotDone, "the session has moved to another server"),
        Cause::ClientClosed => (K::Unavailable, Unknown, "the session was closed"),
        Cause::Throttled => (K::Unavailable, NotDone, "the server has too much to do"),
        Cause::NotReadOnly => (K::NoQuorum, NotDone, "the server has no quorum and takes no writes"),
        Cause::NoHosts | Cause::Timeout => (
            K::Unavailable,
            NotDone,
            "no server can be reached within `dial_timeout`, the ports expect TLS (`zk+https://`), or this host has all \
             connections that the servers' `maxClientCnxns` allows",
        ),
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
        Cause::Unimplemented => {
            (K::InvalidConfig, Refused, "the server is older than ZooKeeper 3.6, which this store needs")
        }
        Cause::ReconfigDisabled => (K::Unsupported(Capabilities::MEMBERS), Refused, "reconfiguration is disabled"),
        Cause::BadArguments(_) => (K::InvalidArgument, Refused, "ZooKeeper does not accept the request"),
        Cause::MarshallingError => (
            K::TooLarge { limit: REQUEST_BYTES },
            Refused,
            "the request is too large for the server's `jute.maxbuffer`",
        ),
        Cause::UnmarshalError { .. } | Cause::UnexpectedError(_) | Cause::UnexpectedErrorCode(_) => {
            (K::Internal, Unreadable, "the client does not understand the server's reply")
        }
        // NoWatcher, RuntimeInconsistent, and what later versions of the client may have.
        _ => (K::Internal, Unreadable, "the client failed"),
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
            "the SASL login failed: the user name or the password is wrong, or the servers do not offer DIGEST-MD5. \
             kvdb has no Kerberos"
        }
    };
    Failure::new(ErrorKind::Unauthenticated, Effect::Refused, message).error(Call::Read).with_source(Cause::AuthFailed)
}

/// Returns the error for a write that got no reply. It may have been too large, which makes a server close the connection.
pub(crate) fn unanswered(bytes: usize, cause: Cause) -> Error {
    if bytes < 16 << 10 || !matches!(cause, Cause::ConnectionLoss | Cause::Custom(_)) {
        return explain(Call::Write, cause);
    }
    let message = format!("the connection broke; if this repeats, check that `jute.maxbuffer` allows {bytes} bytes");
    Failure::new(ErrorKind::Unavailable, Effect::Unknown, message).error(Call::Write).with_source(cause)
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

pub(crate) fn mismatched() -> Error {
    Error::new(ErrorKind::Internal, "the reply does not fit the request").with_retry(Retry::Ambiguous)
}

/// Returns the error for a failed reconnection. The client does not report the reason.
pub(crate) fn disconnected(limit: Duration) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        format!(
            "the connection broke and did not come back within {limit:?}; if the servers run, check `maxClientCnxns` \
             and `dial_timeout`"
        ),
    )
}

pub(crate) fn dial_timed_out(limit: Duration) -> Error {
    let message = format!("no server replied within {limit:?}; if connecting is only slow, raise `dial_timeout`");
    Error::new(ErrorKind::Timeout, message).with_retry(Retry::Safe)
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
            (Cause::ConnectionLoss, K::Unavailable, YES, MAYBE),
            (Cause::SessionExpired, K::Unavailable, YES, MAYBE),
            (Cause::ClientClosed, K::Unavailable, YES, MAYBE),
            (Cause::SessionMoved, K::Unavailable, YES, YES),
            (Cause::Throttled, K::Unavailable, YES, YES),
            (Cause::NotReadOnly, K::NoQuorum, YES, YES),
            (Cause::NoHosts, K::Unavailable, YES, YES),
            (Cause::Timeout, K::Unavailable, YES, YES),
            (Cause::NoAuth, K::PermissionDenied, NO, NO),
            (Cause::AuthFailed, K::Unauthenticated, NO, NO),
            (Cause::InvalidAcl, K::PermissionDenied, NO, NO),
            (Cause::QuotaExceeded, K::StorageFull, NO, NO),
            (Cause::NotEmpty, K::NotEmpty, NO, NO),
            (Cause::NoChildrenForEphemerals, K::InvalidArgument, NO, NO),
            (Cause::NoNode, K::Contention, YES, YES),
            (Cause::NodeExists, K::Contention, YES, YES),
            (Cause::BadVersion, K::Contention, YES, YES),
            (Cause::Unimplemented, K::InvalidConfig, NO, NO),
            (Cause::ReconfigDisabled, K::Unsupported(Capabilities::MEMBERS), NO, NO),
            (Cause::BadArguments(&"x"), K::InvalidArgument, NO, NO),
            (Cause::MarshallingError, K::TooLarge { limit: 0xf_ffff }, NO, NO),
            (Cause::UnexpectedError("x".to_owned()), K::Internal, NO, MAYBE),
            (Cause::UnexpectedErrorCode(-7), K::Internal, NO, MAYBE),
            (Cause::UnmarshalError { entity: "x", reason: &"y" }, K::Internal, NO, MAYBE),
            (Cause::NoWatcher, K::Internal, NO, MAYBE),
            (Cause::RuntimeInconsistent, K::Internal, NO, MAYBE),
        ] {
            for (call, retry) in [(Call::Read, read), (Call::Write, write)] {
                let error = explain(call, cause.clone());
                assert_eq!((error.kind(), error.retry()), (&kind, retry), "{cause:?} of a {call:?}");
                let source = error.source().map(ToString::to_string);
                // The option's name contains the text of `Cause::Timeout`, but doesn't repeat that cause.
                let message = error.to_string().replace("`dial_timeout`", "");
                assert!(source.is_some_and(|source| !message.contains(&source)), "{error}");
            }
        }
    }
}
