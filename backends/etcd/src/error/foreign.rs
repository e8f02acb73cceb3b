//! Replies that come from a gateway in front of etcd.

use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use tonic::{Code, Status};

use super::messages;

/// Describes a reply that did not come from etcd, and returns `None` otherwise. `status` is the gRPC status from its headers.
pub(crate) fn describe<B>(response: &Response<B>, status: Option<&Status>) -> Option<String> {
    let is_grpc =
        response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if response.status() != StatusCode::OK || !is_grpc {
        return Some(format!("HTTP {}", response.status()));
    }
    let status = status.filter(|status| !may_be_etcds(status))?;
    Some(format!("gRPC {:?} ({})", status.code(), status.message()))
}

/// A gRPC gateway uses the same status codes as etcd, so only the message can distinguish them.
fn may_be_etcds(status: &Status) -> bool {
    let words = status.message();
    messages::failure(words).is_some()
        || ["etcdserver: ", "grpc: ", "unknown service ", "unknown method "]
            .iter()
            .any(|start| words.starts_with(start))
        || match status.code() {
            // These codes mean an outage, whether etcd or a gateway sent them.
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => true,
            // etcd forwards errors from Go packages, such as "bcrypt: ..".
            Code::Unknown => words.contains(": "),
            _ => false,
        }
}
