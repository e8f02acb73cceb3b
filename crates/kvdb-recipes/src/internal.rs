//! What kvdb's own crates need beyond the public API. Any release can change or remove these items.

use crate::{Job, Queue};

/// Returns whether a claim is waiting for the store's reply, in which case exiting now may use up an attempt.
#[must_use]
pub fn is_claiming(queue: &Queue) -> bool {
    queue.is_claiming()
}

/// Lets another worker have a job whose work has been stopped, as soon as the store can be reached. The attempt counts.
pub fn abandon(job: Job) {
    job.abandon();
}

/// Moves the jobs that wait in the store's inbox into their queues, for the queues in `directory`.
///
/// # Errors
/// Returns one of the [common errors](kvdb_core::Kvdb#errors).
pub async fn empty_inbox(kv: &kvdb_core::Handle, directory: &str) -> kvdb_core::Result<()> {
    crate::queue::inbox::empty(kv, directory).await
}

/// Returns how many of a queue's jobs wait in the store's inbox.
///
/// # Errors
/// Returns one of the [common errors](kvdb_core::Kvdb#errors).
pub async fn inbox_count(queue: &crate::Queue) -> kvdb_core::Result<u64> {
    Ok(queue.inbox_count().await?.waiting)
}
