//! Runs the app's callbacks, which may block, without stalling other tasks.

use std::panic::resume_unwind;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{block_in_place, spawn_blocking};

/// Runs a callback that may block. On a single-threaded runtime, the callback runs on the blocking thread pool, and the
/// result is `None` if the runtime shuts down first.
///
/// # Panics
/// Panics if the callback panics.
pub(crate) async fn run_blocking_callback<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        return Some(block_in_place(call));
    }
    match spawn_blocking(call).await {
        Ok(result) => Some(result),
        Err(error) => error.try_into_panic().map_or(None, |panic| resume_unwind(panic)),
    }
}
