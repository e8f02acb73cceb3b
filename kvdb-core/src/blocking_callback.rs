//! Functions of the app that the library calls. They may block, and must not stop other tasks by that.

use std::panic::resume_unwind;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{block_in_place, spawn_blocking};

/// Calls a function of the app, on another thread if the runtime has only one. Returns `None` if the runtime ends before.
///
/// # Panics
/// If the function panics.
pub(crate) async fn run_blocking_callback<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        return Some(block_in_place(call));
    }
    match spawn_blocking(call).await {
        Ok(result) => Some(result),
        Err(error) => error.try_into_panic().map_or(None, |panic| resume_unwind(panic)),
    }
}
