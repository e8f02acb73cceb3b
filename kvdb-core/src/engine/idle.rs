//! Detects when a handle's runtime is not being driven (contract 10.12).
//!
//! A current-thread runtime drives its timers, tasks and connections only inside `block_on`. A call awaited elsewhere
//! would hang forever, because its timeout is one of those timers.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::deadline::rounded;
use crate::backend::sleep_outside;
use crate::{Error, ErrorKind, Retry};

/// Returns whether the runtime can be idle while the caller runs.
pub(super) fn can_be_idle(runtime: &Handle) -> bool {
    runtime.runtime_flavor() == RuntimeFlavor::CurrentThread
        && Handle::try_current().map_or(true, |current| current.id() != runtime.id())
}

/// Resolves once the runtime has failed to run a spawned task within `limit`.
pub(super) async fn until_idle(runtime: &Handle, limit: Duration) -> Error {
    if !can_be_idle(runtime) {
        return std::future::pending().await;
    }
    // Boxed, because this is rare and otherwise every call would reserve memory for it.
    Box::pin(async {
        while let Either::Left(_) = select(runtime.spawn(async {}), pin!(sleep_outside(limit))).await {
            sleep_outside(limit / 10).await;
        }
    })
    .await;
    let message = format!(
        "the handle was opened in a current-thread runtime that has not run for {:?}; open it in a multi-thread runtime, \
         or await its calls in `block_on` of its own runtime",
        rounded(limit)
    );
    Error::new(ErrorKind::Timeout, message).with_retry(Retry::Safe)
}
