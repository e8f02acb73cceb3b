//! Maps errors from PostgreSQL and tokio-postgres to kvdb errors.
//!
//! An error of severity ERROR proves that the statement was undone. If the connection ended before the reply, it is
//! unknown whether the statement was applied, even if the server sent a reason.

use std::error::Error as StdError;
use std::time::Duration;

use kvdb_core::backend::Recovery;
use kvdb_core::{Error, ErrorKind, LeaseId};
use kvdb_net::{Call, Effect, Failure, invalid, root_cause, tls_problem};
use tokio_postgres::error::{DbError, Severity};

/// The text of the error for a server that has only TLS 1.2, if the options ask for more.
pub(crate) const TOO_OLD: &str = "the server has no TLS 1.3: allow it there, or set `ssl_min_protocol_version=TLSv1.2`";

/// The `tracing` target for warnings that the CLI prints.
pub(crate) const NOTICE: &str = "kvdb::notice";

/// The start of every message about a store that lacks tables, rows or indexes, including those of the store's functions.
pub(crate) const INCOMPLETE: &str = "the store is incomplete";

/// Follows such a message. Neither waiting nor restoring helps a test database that was created without its rows.
const SEE_REPAIRS: &str = "; for other causes, such as a test database with empty tables, see \"Repairing an incomplete store\" in docs/backup.md";

/// Follows the cause if a handle's store has vanished.
const VANISHED: &str = ": the store has vanished, so this handle waits for its restore. To start with an empty store instead, open a new handle";

/// Converts a login error. `has_options` is true if the login sent session settings in `options`.
pub(crate) fn login_error(source: tokio_postgres::Error, has_options: bool) -> Error {
    if source.source().is_some_and(|cause| cause.to_string() == TOO_OLD) {
        return invalid(TOO_OLD);
    }
    // Matches invalid syntax, an unknown setting, an invalid value, a read-only setting, and pgbouncer's rejection of
    // settings.
    let is_about_options = |refused: &&DbError| {
        matches!(refused.code().code(), "42601" | "42602" | "42704" | "22023" | "55P02")
            || refused.message().starts_with("unsupported startup parameter")
    };
    match source.as_db_error().filter(|_| has_options).filter(is_about_options) {
        Some(refused) => invalid(format!("{}: change or remove `options`", refused.message().escape_debug())),
        None => read_error(source),
    }
}

pub(crate) fn is_missing_function(error: &Error) -> bool {
    error.message().contains(VANISHED)
}

/// Why a statement has no result.
#[derive(Debug, derive_more::From)]
pub(crate) enum NoResult {
    #[from]
    Failed(tokio_postgres::Error),
    /// The connection was closed while the call waited for its turn.
    NotSent,
    /// The reply belongs to another call.
    Mismatch,
}

/// Converts the error of a statement that is safe to repeat.
pub(crate) fn read_error(source: impl Into<NoResult>) -> Error {
    error(Call::Read, source)
}

pub(crate) fn error(call: Call, source: impl Into<NoResult>) -> Error {
    let unavailable = |effect, message| Failure::new(ErrorKind::Unavailable, effect, message).error(call);
    let source = match source.into() {
        NoResult::Failed(source) => source,
        NoResult::NotSent => return unavailable(Effect::NotDone, "the connection to PostgreSQL has ended"),
        NoResult::Mismatch => {
            let message = "the reply belongs to another call: update the pooler, or connect directly";
            return unavailable(Effect::Unknown, message);
        }
    };
    if let Some(refused) = source.as_db_error() {
        if refused.constraint() == Some("recovery_delay")
            && let Some(milliseconds) = refused.detail().and_then(|detail| detail.parse().ok())
        {
            return Recovery::refusal(Duration::from_millis(milliseconds));
        }
        // Do not attach the source, because its detail can contain stored values.
        return by_state(refused).error(call);
    }
    let failure = if let Some((kind, advice)) = tls_problem(&source) {
        Failure::new(kind, Effect::Refused, advice)
    } else if source.is_closed() {
        Failure::new(ErrorKind::Unavailable, Effect::Unknown, "the connection to PostgreSQL has ended")
    } else if source.source().is_some_and(|cause| cause.is::<std::io::Error>()) {
        let message = format!("the connection to PostgreSQL broke: {}", root_cause(&source));
        return Failure::new(ErrorKind::Unavailable, Effect::Unknown, message).error(call);
    } else {
        by_text(&source)
    };
    failure.error(call).with_source(source)
}

/// Classifies an error from tokio-postgres itself by its text, because these errors have no codes.
fn by_text(source: &tokio_postgres::Error) -> Failure {
    let cause = source.source().map(ToString::to_string).unwrap_or_default();
    match cause.as_str() {
        "server does not support TLS" => Failure::new(
            ErrorKind::InvalidConfig,
            Effect::Refused,
            "the server has no TLS: set `ssl = on` there, or the option `sslmode=disable`",
        ),
        "server did not use channel binding" => Failure::new(
            ErrorKind::Unauthenticated,
            Effect::Refused,
            "the server offers no channel binding: set `channel_binding=prefer`, or store the password as SCRAM-SHA-256",
        ),
        _ if source.to_string().starts_with("authentication error") => Failure::new(
            ErrorKind::Unauthenticated,
            Effect::Refused,
            "the server wants a login that this client does not have: allow scram-sha-256 in pg_hba.conf",
        ),
        _ => Failure::new(ErrorKind::Internal, Effect::Unreadable, "PostgreSQL's client failed"),
    }
}

fn by_state(refused: &DbError) -> Failure {
    use Effect::{NotDone, Refused, Unknown};
    // Errors that the functions of the store raise.
    match refused.code().code() {
        "KV001" => return Failure::new(ErrorKind::NotFound, Refused, refused.message().to_owned()),
        "KV003" => return Failure::new(ErrorKind::InvalidConfig, Refused, refused.message().to_owned()),
        "KV002" => {
            return Failure::new(ErrorKind::LeaseNotFound, Refused, format!("{}: grant a new one", refused.message()));
        }
        _ => {}
    }
    // PostgreSQL names the routine that raised an error. A pooler does not, and its error codes are unspecific: see
    // `send_pooler_error` in <https://github.com/pgbouncer/pgbouncer/blob/master/src/proto.c>, and
    // <https://github.com/pgflow-dev/pgflow/issues/5> for Supavisor's XX000.
    let is_pooler = refused.routine().is_none();
    let undone = !is_pooler && refused.parsed_severity() == Some(Severity::Error);
    let later = if undone { NotDone } else { Unknown };
    let state = refused.code();
    // Leave out the detail, which can contain stored values.
    let text = refused.message().escape_debug().to_string();
    let (kind, effect, advice) = match state.code() {
        "28P01" => (ErrorKind::Unauthenticated, Refused, ": check `username` and `password`"),
        "08P01" if matches!(text.split_once(' '), Some((_, "authentication failed"))) => {
            (ErrorKind::Unauthenticated, Refused, ": check `username`, `password` and the users of the pooler")
        }
        "28000" => (ErrorKind::Unauthenticated, Refused, ": check `username`, `sslmode` and the server's pg_hba.conf"),
        "3D000" => (ErrorKind::InvalidConfig, Refused, ": create it, or name another one in the path of the URI"),
        "42501" => (
            ErrorKind::PermissionDenied,
            Refused,
            ": the owner of the store grants the permissions with the script grant.sql of the package kvdb-postgres",
        ),
        "53300" => (
            ErrorKind::Unavailable,
            later,
            ": raise `max_connections`, lower the option `connections`, or put a pooler such as pgbouncer in front",
        ),
        "53100" => (ErrorKind::StorageFull, later, ": free space on the server's disk"),
        // A replica returns 0A000 for tables that it cannot write to at all.
        "25006" | "0A000" => (
            ErrorKind::Unavailable,
            NotDone,
            ": the server is a replica or was made read-only; name the primary or all servers of the cluster, or turn off \
             `default_transaction_read_only`",
        ),
        "57014" => (ErrorKind::Timeout, later, ": the role's `statement_timeout` is shorter than the call takes"),
        // Only `Link::isolated` leaves a transaction open, and its `SET LOCAL` overrides the role's limit.
        "25P03" => (
            ErrorKind::Timeout,
            later,
            ": the call stalled for 15 s inside a transaction, which is kvdb's own limit; check whether this process, \
             the network or the pooler was paused",
        ),
        "25P04" => (ErrorKind::Timeout, later, ": the role's `transaction_timeout` is shorter than the call takes"),
        // A store function could not find a table or its row type. A restore creates those after the functions.
        "42P01" | "42704" if refused.where_().is_some() => (
            ErrorKind::Unavailable,
            later,
            ": the store is incomplete. Wait if a restore is running, or else restore it again",
        ),
        // The schema or a function of the store is missing.
        "3F000" | "42883" => (ErrorKind::Unavailable, later, VANISHED),
        // A call has waited for a restore, which has dropped the objects that the call was using. These texts aren't translated.
        "XX000" if text.starts_with("cache lookup failed") || text.starts_with("could not open relation with OID") => {
            (ErrorKind::Unavailable, later, ": the store was replaced during the call")
        }
        // Below level 4, a client can add a row during a restore, which then fails to create that table's primary key.
        "21000" => (
            ErrorKind::Unavailable,
            later,
            ": the store is incomplete, because a table has duplicate rows and lacks its primary key, usually deadlines_pkey. \
             If its owner opens it with `create=true`, a warning shows the repair",
        ),
        // The write lock is named after a table's OID, so a call that has waited for a restore can collide with a newer one.
        "23505" if matches!(refused.constraint(), Some("log_pkey" | "lost_pkey")) => (
            ErrorKind::Unavailable,
            later,
            ": the store was replaced during the call. If this persists, restore the store again",
        ),
        "23505" => (ErrorKind::InvalidArgument, Refused, ": the transaction writes a key twice"),
        "54000" => (ErrorKind::InvalidArgument, Refused, ""),
        code => match code.get(..2).unwrap_or_default() {
            "28" => (ErrorKind::Unauthenticated, Refused, ""),
            _ if is_pooler => (ErrorKind::Unavailable, Unknown, ""),
            "40" | "55" => (ErrorKind::Contention, later, ""),
            "08" | "53" | "57" | "58" => (ErrorKind::Unavailable, later, ""),
            "XX" => (ErrorKind::Corrupt, if undone { Refused } else { Unknown }, ": see the server's log"),
            _ => (ErrorKind::Internal, if undone { Refused } else { Unknown }, ""),
        },
    };
    let repairs = if text.starts_with(INCOMPLETE) || advice.contains(INCOMPLETE) { SEE_REPAIRS } else { "" };
    Failure::new(kind, effect, format!("{text} (PostgreSQL error {}){advice}{repairs}", state.code()))
}

/// The error for a store below level 4 that lacks its rows. From level 4 on, the store's functions raise it.
pub(crate) fn empty_table(table: &str) -> Error {
    let message = format!(
        "{INCOMPLETE}: the table {table} is empty. Wait if a restore is running, or else restore it again{SEE_REPAIRS}"
    );
    Error::new(ErrorKind::Unavailable, message)
}

pub(crate) fn vanished(cause: &str) -> Error {
    Error::new(ErrorKind::Unavailable, format!("{cause}{VANISHED}"))
}

/// Returns whether a login failed because the database does not exist.
pub(crate) fn is_missing_database(error: &Error) -> bool {
    *error == ErrorKind::InvalidConfig && error.message().contains("(PostgreSQL error 3D000)")
}

pub(crate) fn no_lease(lease: &LeaseId) -> Error {
    Error::new(
        ErrorKind::LeaseNotFound,
        format!("lease {lease} has expired, was revoked or never existed: grant a new one"),
    )
}

/// Returns the error for a reply with unexpected rows.
pub(crate) fn unexpected() -> Error {
    Error::new(ErrorKind::Internal, "a function of the store returned other rows than this version of kvdb expects")
}
