//! Maps errors from etcd and `etcd_client` to kvdb errors.
//!
//! Errors are classified by message first, because etcd sends several of them with the wrong gRPC code. Unknown
//! messages are classified by code. Unless that code shows a rejection, a write that was sent counts as ambiguous.
//!
//! If either side rejects the other's certificate, the error is `Unauthenticated`, as on every store, and the call is
//! not retried.

pub(crate) mod foreign;
pub(crate) mod messages;
pub(crate) mod transport;

use kvdb_core::{Error, ErrorKind};
use kvdb_net::{Call, Effect, Failure};
use tonic::{Code, Status};

pub(crate) fn error(call: Call, source: etcd_client::Error) -> Error {
    use etcd_client::Error as Client;
    let (kind, effect, message) = match source {
        Client::GRpcStatus(status) => return status_error(call, status),
        Client::TransportError(_) | Client::IoError(_) => {
            (ErrorKind::Unavailable, Effect::Unknown, "the connection to etcd broke")
        }
        Client::WatchError(_) | Client::LeaseKeepAliveError(_) => {
            (ErrorKind::Unavailable, Effect::NotDone, "the stream from etcd has ended")
        }
        Client::InvalidArgs(_) | Client::InvalidUri(_) => {
            (ErrorKind::InvalidArgument, Effect::Refused, "etcd's client refuses the arguments")
        }
        Client::Utf8Error(_) => (ErrorKind::Serialization, Effect::Refused, "etcd returned text that is not UTF-8"),
        Client::InvalidMetadataValue(_)
        | Client::ElectError(_)
        | Client::EndpointError(_)
        | Client::EndpointsNotManaged
        | Client::Internal(_) => (ErrorKind::Internal, Effect::Unknown, "etcd's client failed"),
    };
    Failure::new(kind, effect, message).error(call).with_source(source)
}

/// Converts a gRPC status, or a watch's cancel reason, to an error. The status is attached as the source unless the
/// error message already quotes it.
pub(crate) fn status_error(call: Call, status: Status) -> Error {
    if let Some(failure) = transport::failure(&status) {
        return failure.error(call);
    }
    let text = status.message().escape_debug().to_string();
    let failure = messages::failure(status.message()).unwrap_or_else(|| by_code(status.code(), &text));
    let quotes = failure.message.contains(&text);
    let error = failure.error(call);
    if quotes { error } else { error.with_source(status) }
}

/// Classifies an unknown message by its gRPC code.
fn by_code(code: Code, text: &str) -> Failure {
    use Effect::{NotDone, Refused, Unknown};
    match code {
        Code::Unavailable => Failure::new(ErrorKind::Unavailable, Unknown, format!("etcd is not available: {text}")),
        Code::Cancelled | Code::Aborted | Code::ResourceExhausted => {
            Failure::new(ErrorKind::Unavailable, Unknown, format!("etcd did not complete the call: {text}"))
        }
        Code::DeadlineExceeded => Failure::new(ErrorKind::Timeout, Unknown, "the server's own deadline passed"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            Failure::new(ErrorKind::InvalidArgument, Refused, format!("etcd refused the call: {text}"))
        }
        Code::NotFound => Failure::new(ErrorKind::NotFound, Refused, format!("etcd did not find it: {text}")),
        Code::AlreadyExists => Failure::new(ErrorKind::AlreadyExists, Refused, format!("it exists already: {text}")),
        Code::PermissionDenied => Failure::new(ErrorKind::PermissionDenied, Refused, format!("refused: {text}")),
        Code::Unauthenticated => Failure::new(ErrorKind::Unauthenticated, Refused, format!("refused: {text}")),
        Code::DataLoss => Failure::new(ErrorKind::Corrupt, Unknown, format!("etcd lost data: {text}")),
        Code::Unimplemented => Failure::new(
            ErrorKind::InvalidConfig,
            NotDone,
            "the server does not know this call: it is not etcd 3.5 or later",
        ),
        Code::Ok | Code::Unknown | Code::Internal => {
            Failure::new(ErrorKind::Internal, Unknown, format!("etcd failed: {text}"))
        }
    }
}

#[cfg(test)]
mod tests;
