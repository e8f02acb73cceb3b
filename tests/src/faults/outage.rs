//! Retries a scenario's setup and verification calls through outages. The clients have short timeouts, so even a
//! stalled machine looks like an outage.

use std::time::{Duration, Instant};

use kvdb::prelude::*;

/// How long a call is repeated.
const LIMIT: Duration = Duration::from_secs(60);

/// Returns whether an outage can cause this error.
pub(crate) fn is_outage(error: &Error) -> bool {
    error.retry() == Retry::Ambiguous
        || matches!(
            error.kind(),
            ErrorKind::Unavailable | ErrorKind::NoQuorum | ErrorKind::Timeout | ErrorKind::Contention
        )
}

/// Repeats an idempotent call until the store is in reach; returns how it ended.
pub(crate) async fn settled<T, F: IntoFuture<Output = Result<T>>>(mut call: impl FnMut() -> F) -> Result<T> {
    let began = Instant::now();
    loop {
        match call().await {
            Err(error) if is_outage(&error) && began.elapsed() < LIMIT => {}
            ended => return ended,
        }
    }
}
