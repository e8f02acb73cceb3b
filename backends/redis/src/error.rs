//! Maps server errors and script statuses to kvdb errors.

use std::time::Duration;

use kvdb_core::backend::Recovery;
use kvdb_core::{Error, ErrorKind, Key, Result, Retry};
use kvdb_net::Effect::{NotDone, Refused, Unreadable};
use kvdb_net::{Call, ConnectError, Failure, invalid, root_cause};
use redis::{RedisError, ServerError};

use crate::script::Values;

/// The start of the message about a store that lacks some of its keys.
pub(crate) const DAMAGED: &str = "some of the store's seven Redis keys";

const FULL: &str = "the server is full: raise `maxmemory`, delete keys, or lower `history_bytes`";

/// Converts an error reply. For every code listed here, the script either has not started or has rolled back its writes.
pub(crate) fn refused(error: &ServerError, call: Call) -> Error {
    let code = error.code();
    let details = error.details().unwrap_or_default();
    let unavailable = |cause| Failure::new(ErrorKind::Unavailable, NotDone, cause);
    let mut failure = match code {
        "OOM" => Failure::new(ErrorKind::StorageFull, Refused, FULL),
        "BUSY" => unavailable("the server runs a long script of some client; `SCRIPT KILL` ends it"),
        "LOADING" => unavailable("the server is loading its data"),
        "MISCONF" => unavailable("the server cannot write to its disk, and refuses scripts until it can: see its log"),
        "READONLY" | "UNBLOCKED" | "MASTERDOWN" | "REDIRECT" => unavailable("the server is a replica now"),
        "NOREPLICAS" => unavailable("the server has fewer replicas than `min-replicas-to-write`"),
        "NOSCRIPT" => unavailable("the server has dropped its scripts"),
        "CLUSTERDOWN" => unavailable("the cluster is down, or the node is partitioned from it"),
        "MOVED" | "ASK" | "TRYAGAIN" => {
            unavailable("the store's slot is migrating; `redis-cli --cluster fix` ends a stopped migration")
        }
        "ERR" if details.starts_with("max number of clients") => unavailable("the server has reached `maxclients`"),
        "NOAUTH" | "WRONGPASS" => Failure::new(
            ErrorKind::Unauthenticated,
            Refused,
            "the server refused the user or the password: write `redis://user:password@host`, or set `password_file`",
        ),
        "DENIED" => {
            Failure::new(ErrorKind::PermissionDenied, Refused, "the server is in `protected-mode`: give it a password")
        }
        _ if code == "NOPERM" || details.contains("ACL failure") || details.contains("user executing the script") => {
            Failure::new(ErrorKind::PermissionDenied, Refused, format!("{details}; {RIGHTS}"))
        }
        "WRONGTYPE" => Failure::new(ErrorKind::Corrupt, Refused, "another program uses the store's keys: set `prefix`"),
        _ => Failure::new(ErrorKind::Internal, Unreadable, format!("the server replied: {details}")),
    };
    failure.message.to_mut().extend([" (", code, ")"]);
    failure.error(call)
}

const RIGHTS: &str = "give the user `~kvdb:* +@all -@dangerous +info`, with the store's `prefix` in place of `kvdb:`";

/// Converts a failure status from the script. The call has written nothing.
pub(crate) fn failed(status: &str, mut details: Values) -> Result<Error> {
    let too_large = |limit: u64, before: &str, after: &str| {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Error::new(ErrorKind::TooLarge { limit }, format!("{before} at most {limit} {after}"))
    };
    Ok(match status {
        "no lease" => no_lease(),
        "recovering" => Recovery::refusal(Duration::from_millis(details.number()?)),
        "not found" => Error::new(ErrorKind::NotFound, "a put that keeps the value or lease needs a present key")
            .with_key(Key::new(details.bytes()?).to_string()),
        "twice" => {
            Error::invalid("the transaction writes the key twice").with_key(Key::new(details.bytes()?).to_string())
        }
        "lease keys" => too_large(details.number()?, "a lease has", "keys: use several leases"),
        "lease bytes" => too_large(details.number()?, "a lease has", "bytes of keys and values: use several leases"),
        "changes" => too_large(details.number()?, "a transaction, with those inside it, changes", "keys: split it"),
        "range keys" => too_large(
            details.number()?,
            "the ranges of a transaction, or a lock's queue, have",
            "keys; a deleted key counts twice",
        ),
        "call bytes" => {
            too_large(details.number()?, "a transaction reads or replaces", "bytes of keys and values: split it")
        }
        "no right" => {
            Error::new(ErrorKind::PermissionDenied, format!("the user may not run {}; {RIGHTS}", details.text()?))
        }
        "layout" => {
            let layout = details.number()?;
            invalid(format!("the store has layout {layout}, and this release of kvdb knows layout 1: upgrade kvdb"))
        }
        "damaged" => Error::new(
            ErrorKind::Corrupt,
            format!(
                "{DAMAGED} (`kvdb:{{store}}:*`, or with your `prefix`) were deleted or evicted: `kvdb restore \
                 --replace-store` sets the others aside, and restores a snapshot"
            ),
        ),
        "32 bits" => narrow_server(),
        "stale" => Error::new(ErrorKind::Unavailable, "the server keeps losing its data or its scripts"),
        _ => unexpected(),
    })
}

/// Returns the error of a call that got no reply.
pub(crate) fn broken(error: &RedisError, call: Call) -> Error {
    let message = format!("the connection to the server broke: {}", root_cause(error));
    Failure::new(ErrorKind::Unavailable, kvdb_net::Effect::Unknown, message).error(call)
}

/// Converts a failed TLS handshake to an error with Redis-specific advice.
pub(crate) fn no_tls(error: ConnectError) -> Error {
    const ADVICE: &str = "the server did not accept TLS: if it has none, write redis:// instead of rediss://";
    match error {
        ConnectError::Closed(_) => ConnectError::Closed("the server closed the connection in the TLS handshake: it has reached `maxclients`, or this port has no TLS"),
        ConnectError::Protocol(_) => ConnectError::Protocol(ADVICE),
        other => other,
    }
    .into()
}

pub(crate) const SILENT_HANDSHAKE: &str = "the server does not reply to the TLS handshake: if it is only slow, raise \
    `dial_timeout`; if it has no TLS, write redis:// instead of rediss://";

/// Returns the timeout of a call that was not sent.
pub(crate) fn unconnected(message: String) -> Error {
    Error::new(ErrorKind::Timeout, message).with_retry(Retry::Safe)
}

pub(crate) fn narrow_server() -> Error {
    invalid("the server is a 32-bit build, whose scripts cannot count revisions: use a 64-bit build")
}

/// Like [`refused`], with advice for a Sentinel.
pub(crate) fn refused_by_sentinel(error: &ServerError) -> Error {
    match error.code() {
        "NOAUTH" | "WRONGPASS" => {
            Error::new(ErrorKind::Unauthenticated, "a Sentinel refused the login: set `sentinel_password`")
        }
        "NOPERM" => Error::new(
            ErrorKind::PermissionDenied,
            "a Sentinel refused the command: give its user `+sentinel|get-master-addr-by-name +sentinel|ckquorum \
             +sentinel|sentinels`",
        ),
        _ => refused(error, Call::Read),
    }
}

/// Returns the error of a Sentinel that may be partitioned from its peers. `name` is its name for the primary.
pub(crate) fn no_quorum(name: &str) -> Error {
    let name = name.escape_debug();
    let message = format!(
        "the only named Sentinel cannot reach a quorum, so its primary may have been replaced. If it runs alone, run \
         `SENTINEL SET {name} quorum 1`. Otherwise name each Sentinel in the URI, or run `SENTINEL RESET {name}` if it only \
         remembers dead peers. `sentinel_quorum_check=false` turns this check off"
    );
    Error::new(ErrorKind::NoQuorum, message)
}

pub(crate) fn no_lease() -> Error {
    Error::new(ErrorKind::LeaseNotFound, "the lease has expired or never existed; grant a new one")
}

pub(crate) fn unexpected() -> Error {
    Error::new(
        ErrorKind::Corrupt,
        "the server's reply has an unknown form: check that only kvdb writes the store's keys",
    )
}
