//! Retries lock calls through an outage, as the Go library does.

use std::ops::ControlFlow;

use super::key::stored;
use crate::ext::lock_retry::{self, is_outage, wait_of};
use crate::{Error, ErrorKind, Kvdb, LockGuard, LockOptions, Result};

/// Acquires a lock, and queues again after an outage or a lost place in the queue, until the wait is over.
pub(super) async fn acquire<K: Kvdb + ?Sized>(kv: &K, key: &str, mut options: LockOptions) -> Result<LockGuard> {
    options.wait = wait_of(kv, &options);
    let judge = |error: Error| {
        let is_retried = error == ErrorKind::LockLost || is_outage(kv, &error);
        if is_retried { ControlFlow::Continue(error) } else { ControlFlow::Break(error) }
    };
    lock_retry::acquire(kv, &stored(kv, key), options, judge).await
}
