//! Retries lock calls through an outage, as the Go library does.

use std::any::Any;
use std::time::Duration;

use tokio::time::Instant;

use super::key::stored;
use crate::backend::sleep;
use crate::{CallOptions, Error, ErrorKind, Handle, Kvdb, LockGuard, LockOptions, Operation, Result};

/// The pause before each retry, in case the call has failed immediately.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Acquires a lock, and queues again after an outage until the wait is over.
///
/// A failed attempt removes its own waiter, and so does a dropped one (contract 8.4).
pub(super) async fn acquire<K: Kvdb + ?Sized>(kv: &K, key: &str, mut options: LockOptions) -> Result<LockGuard> {
    let name = stored(kv, key);
    let Some(wait) = options.wait.or_else(|| handle_of(kv).map(Handle::lock_try_duration)) else {
        return kv.lock_opts(&name, options).await;
    };
    let started = Instant::now();
    let left = || wait.saturating_sub(started.elapsed());
    options.wait = Some(wait);
    loop {
        let error = match kv.lock_opts(&name, options.clone()).await {
            Err(error) if is_retryable(kv, &error) && !left().is_zero() => error,
            outcome => return outcome,
        };
        let recovery = async {
            tokio::select! {
                biased;
                () = sleep(left()) => Err(error),
                () = until_reachable(kv, &name) => Ok(()),
            }
        };
        // As in any call, the timers belong to the handle's runtime, which can be idle or shut down.
        match handle_of(kv) {
            Some(handle) => {
                let engine = handle.engine();
                engine.within(recovery).await.map_err(|error| engine.explain(Operation::Lock, &name, error))?;
            }
            None => recovery.await?,
        }
        options.wait = Some(left());
    }
}

/// Resolves when a read succeeds or fails permanently, or when the handle is closed. Unlike an attempt to lock, a read
/// leaves nothing to clean up if the wait ends in the meantime.
async fn until_reachable<K: Kvdb + ?Sized>(kv: &K, name: &str) {
    loop {
        sleep(RETRY_PAUSE).await;
        let read = tokio::select! {
            biased;
            () = until_closed(kv) => return,
            read = kv.lock_holder_opts(name, CallOptions::default()) => read,
        };
        if !read.is_err_and(|error| is_retryable(kv, &error)) {
            return;
        }
    }
}

async fn until_closed<K: Kvdb + ?Sized>(kv: &K) {
    match handle_of(kv) {
        Some(handle) => handle.engine().until_closed().await,
        None => std::future::pending().await,
    }
}

fn is_retryable<K: Kvdb + ?Sized>(kv: &K, error: &Error) -> bool {
    match error.kind() {
        // The `no-quorum` wrapper exists to make calls fail fast, and it returns the same kind as the store.
        ErrorKind::NoQuorum => !kv.info().wrappers.contains(&"no-quorum"),
        // The waiter has lost its place in the queue. It never held the lock.
        ErrorKind::LockLost => true,
        _ => error.is_transient(),
    }
}

/// Like [`Handle::of`], but for a `K` that may be unsized and therefore cannot be coerced to `dyn Kvdb`. The coercion is
/// looked up by the type of its argument instead.
fn handle_of<K: Kvdb + ?Sized>(kv: &K) -> Option<&Handle> {
    type Coercion<K> = fn(&K) -> &dyn Kvdb;
    const HANDLE: Coercion<Handle> = |kv| kv;
    const OBJECT: Coercion<dyn Kvdb> = |kv| kv;
    const OBJECT_WITH_BOUNDS: Coercion<dyn Kvdb + Send + Sync> = |kv| kv;
    let coercions: [&dyn Any; 3] = [&HANDLE, &OBJECT, &OBJECT_WITH_BOUNDS];
    let coerce = coercions.into_iter().find_map(<dyn Any>::downcast_ref::<Coercion<K>>)?;
    Handle::of(coerce(kv))
}
