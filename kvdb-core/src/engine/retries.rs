//! Counts a call's retries for wrappers.

use std::cell::Cell;

tokio::task_local! {
    static RETRIES: Cell<u64>;
}

/// Runs a call and returns its output and its number of retries.
pub(crate) async fn count_retries<T>(call: impl Future<Output = T>) -> (T, u64) {
    let counted = async {
        let output = call.await;
        (output, RETRIES.with(Cell::get))
    };
    let (output, retries) = RETRIES.scope(Cell::new(0), counted).await;
    // Propagate the count, because an outer wrapper has its own counter.
    add_retries(retries);
    (output, retries)
}

/// Adds to the current call's retry count, if it has one.
pub(super) fn add_retries(more: u64) {
    let _ = RETRIES.try_with(|retries| retries.set(retries.get() + more));
}
