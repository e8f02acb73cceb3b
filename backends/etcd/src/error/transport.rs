//! Classifies the calls that get no reply. The router returns these failures through `etcd_client`.

use std::error::Error as _;
use std::io;
use std::sync::Arc;

use kvdb_core::ErrorKind;
use kvdb_net::{ConnectError, Disagreement, Effect, Endpoint, Failure, root_cause, tls_problem};

/// A failed attempt to connect to a member.
pub(crate) struct FailedDial<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) error: Arc<ConnectError>,
}

/// Classifies a call that reached no endpoint. If TLS failed on every endpoint, the first TLS error decides the kind,
/// and the call is not retried.
pub(crate) fn unreached(dials: &[FailedDial<'_>]) -> Failure {
    let causes: Vec<_> = dials.iter().map(|dial| format!("{}: {}", dial.endpoint, dial.error)).collect();
    let mut causes = causes.join("; ");
    if dials.iter().any(|dial| matches!(*dial.error, ConnectError::Timeout(_))) {
        causes.push_str("; if connecting is only slow, raise `dial_timeout`");
    }
    let problems: Option<Vec<_>> = dials.iter().map(|dial| tls_problem(&*dial.error)).collect();
    if let Some((kind, advice)) = problems.and_then(|problems| problems.into_iter().next()) {
        return Failure::new(kind, Effect::Refused, format!("{causes} ({advice})"));
    }
    let is_silent = dials.iter().all(|dial| dial.error.is_timeout());
    let kind = if is_silent { ErrorKind::Timeout } else { ErrorKind::Unavailable };
    Failure::new(kind, Effect::NotDone, format!("no endpoint can be reached: {causes}"))
}

/// Classifies a call whose connection ended before the call was sent.
pub(crate) fn unsent(endpoint: &Endpoint, error: hyper::Error) -> Failure {
    unreached(&[FailedDial { endpoint, error: Arc::new(io::Error::other(error).into()) }])
}

/// Classifies a call whose connection broke after the call was sent. Its outcome is unknown, unless the member refused
/// the stream, or sent a graceful GOAWAY that excludes the stream (RFC 9113, 6.8 and 8.7).
pub(crate) fn lost(endpoint: &Endpoint, error: hyper::Error) -> Failure {
    let cause = error.source().and_then(|source| source.downcast_ref::<h2::Error>()).filter(|cause| cause.is_remote());
    let is_unprocessed = cause.is_some_and(|cause| match cause.reason() {
        Some(h2::Reason::NO_ERROR) => cause.is_go_away(),
        reason => reason == Some(h2::Reason::REFUSED_STREAM),
    });
    if is_unprocessed {
        return unsent(endpoint, error);
    }
    let message = format!("{endpoint}: the call was sent, but no reply came: {}", root_cause(&error));
    Failure::new(ErrorKind::Unavailable, Effect::Unknown, message)
}

/// Classifies a status that was caused by a transport failure rather than sent by a server.
pub(super) fn failure(status: &tonic::Status) -> Option<Failure> {
    let source = status.source()?;
    if let Some(failure) = source.downcast_ref::<Failure>() {
        return Some(failure.clone());
    }
    if let Some(disagreement) = source.downcast_ref::<Disagreement>() {
        return Some(Failure::new(ErrorKind::InvalidConfig, Effect::Refused, disagreement.to_string()));
    }
    let broken = source.downcast_ref::<hyper::Error>()?;
    Some(Failure::new(ErrorKind::Unavailable, Effect::Unknown, format!("the stream broke: {}", root_cause(broken))))
}
