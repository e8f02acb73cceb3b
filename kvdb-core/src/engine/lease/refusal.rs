//! Why the last request for a lease has failed (contract 8.3).
//!
//! Locks share a lease, and only the first call asks for it. The other calls can spend their whole timeout waiting for that
//! call. Without its error, they would take a store that is down for one that is silent.

use std::time::Duration;

use tokio::time::Instant;

use crate::types::Mutex;
use crate::{Error, ErrorKind, Result};

/// Longer than the pause between two attempts of a call.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct LastRefusal(Mutex<Option<Refusal>>);

#[derive(Debug)]
struct Refusal {
    at: Instant,
    kind: ErrorKind,
    message: String,
}

impl LastRefusal {
    /// Notes the result of one attempt to get a lease.
    pub(super) fn note<T>(&self, result: &Result<T>) {
        *self.0.lock() = match result {
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NoQuorum) => {
                Some(Refusal { at: Instant::now(), kind: error.kind().clone(), message: error.message().to_owned() })
            }
            _ => None,
        };
    }

    /// Replaces the timeout of a call with the refusal that another call has got meanwhile. `limit` is that timeout.
    pub(super) fn explain(&self, error: Error, limit: Duration) -> Error {
        match &*self.0.lock() {
            Some(Refusal { at, kind, message })
                if error == ErrorKind::Timeout && at.elapsed() <= limit.saturating_add(LONGEST_PAUSE) =>
            {
                Error::new(kind.clone(), message.clone()).with_retry(error.retry())
            }
            _ => error,
        }
    }
}
