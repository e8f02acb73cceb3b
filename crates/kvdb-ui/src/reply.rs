//! Results and keys as the page gets them.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use kvdb::{Error, ErrorKind, Retry, key_text};
use serde::Deserialize;
use serde_json::Value;

pub(crate) type Reply = Result<Json<Value>, Failure>;

/// An error from the store. Its message contains no secrets.
#[derive(Debug, derive_more::From)]
pub(crate) struct Failure(Error);

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status = match &self.0 {
            error if error.retry() == Retry::Ambiguous => StatusCode::GATEWAY_TIMEOUT,
            error if error.is_conflict() || error.is_not_found() => StatusCode::CONFLICT,
            // The key has expired while it was being saved.
            error if *error.kind() == ErrorKind::LeaseNotFound => StatusCode::CONFLICT,
            error if error.is_transient() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        // A conflict without an operation is about a job or a lock, where "key was modified" would mislead.
        let is_about_state = status == StatusCode::CONFLICT && self.0.operation().is_none();
        let text = if is_about_state { self.0.message().to_owned() } else { self.0.to_string() };
        (status, text).into_response()
    }
}

/// A key or part of a key in a request. The page uses the CLI's escaped form, so that any key can be sent as text.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "String")]
pub(crate) struct Name(pub(crate) String);

impl From<String> for Name {
    fn from(shown: String) -> Self {
        Self(key_text::unescape(&shown).into_owned())
    }
}

/// A request about one key, or one queue.
#[derive(Debug, Deserialize)]
pub(crate) struct Named {
    pub(crate) key: Name,
}
