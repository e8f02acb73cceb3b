//! The place of something that several calls share, such as a lease or a feed. Only the first call asks the store for it.
//!
//! The other calls can spend their whole timeout waiting for that call. Without its error, they would take a store that is
//! down for one that is silent (contract 10.1).

use std::time::Duration;

use tokio::time::Instant;

use super::deadline::Deadline;
use crate::types::Mutex;
use crate::{Error, ErrorKind, Result};

/// Longer than the pause between two attempts of a call.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Slot<T> {
    /// Locked while a call asks the store for it.
    pub(super) value: tokio::sync::Mutex<T>,
    /// Boxed, because there is a slot for each watched key.
    refusal: Mutex<Option<Box<Refusal>>>,
}

/// Why the last attempt to get the value has failed.
struct Refusal {
    at: Instant,
    kind: ErrorKind,
    message: String,
}

impl<T> Slot<T> {
    /// Locks the value. The call that has it has its own deadline; waiting for that call must not add up with this one.
    pub(super) async fn enter(&self, deadline: &mut Deadline) -> Result<tokio::sync::MutexGuard<'_, T>> {
        let lock = async {
            let Ok(value) = self.value.try_lock() else { return Ok(self.value.lock().await) };
            // The call that was refused has ended before this one.
            *self.refusal.lock() = None;
            Ok(value)
        };
        deadline.one(lock).await.map_err(|error| self.explain(error, deadline))
    }

    /// Notes the result of one attempt to get the value.
    pub(super) fn note<R>(&self, result: &Result<R>) {
        *self.refusal.lock() = match result {
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NoQuorum) => {
                let message = error.message().to_owned();
                Some(Box::new(Refusal { at: Instant::now(), kind: error.kind().clone(), message }))
            }
            _ => None,
        };
    }

    /// Replaces the timeout of a call with the refusal that another call has got meanwhile.
    pub(super) fn explain(&self, error: Error, deadline: &Deadline) -> Error {
        let oldest = deadline.limit().saturating_add(LONGEST_PAUSE);
        match self.refusal.lock().as_deref() {
            Some(Refusal { at, kind, message }) if error == ErrorKind::Timeout && at.elapsed() <= oldest => {
                Error::new(kind.clone(), message.clone()).with_retry(error.retry())
            }
            _ => error,
        }
    }
}
