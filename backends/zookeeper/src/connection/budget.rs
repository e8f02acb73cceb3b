//! Limits a session's in-flight bytes and commits, because a server keeps each request and reply in its heap until sent.

use std::mem::DropGuard;
use std::sync::Arc;

use kvdb_core::Result;
use kvdb_core::backend::Gate;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::connection::wire::Session;

/// The limit on in-flight bytes. A server's default heap is 1,000 MB.
const BYTES: u32 = 64 << 20;

/// The limit on concurrent commits. More would mostly cause retries, because commits share 64 generation nodes.
const WRITERS: u32 = 64;

/// A session with its budget. Keep-alives and other small requests do not wait for the budget.
#[derive(Debug, derive_more::Deref)]
pub(crate) struct Client {
    #[deref]
    inner: Session,
    bytes: Arc<Semaphore>,
    writers: Semaphore,
    /// The maximum size of a request, and therefore of a znode.
    pub(crate) request_bytes: usize,
}

impl Client {
    pub(crate) fn new(inner: Session, request_bytes: usize) -> Self {
        Self {
            inner,
            bytes: Arc::new(Semaphore::new(BYTES as usize)),
            writers: Semaphore::new(WRITERS as usize),
            request_bytes,
        }
    }

    /// Calls `send` once there is room for `bytes`, and returns its reply.
    pub(crate) async fn spend<F: Future>(&self, bytes: usize, send: impl FnOnce() -> F) -> Result<F::Output> {
        let bytes = u32::try_from(bytes).unwrap_or(BYTES).min(BYTES);
        let permit = Arc::clone(&self.bytes).acquire_many_owned(bytes).await.map_err(|_| Gate::closed_error())?;
        let in_flight = DropGuard::new(permit, |permit| self.release_after_reply(permit));
        let reply = send().await;
        drop(DropGuard::dismiss(in_flight));
        Ok(reply)
    }

    /// Keeps the bytes of a cancelled call reserved until the server has replied.
    fn release_after_reply(&self, permit: OwnedSemaphorePermit) {
        let Ok(runtime) = Handle::try_current() else { return };
        // Replies arrive in the order of their requests.
        let later = self.exists("/");
        runtime.spawn(async move {
            let _ = later.await;
            drop(permit);
        });
    }

    pub(crate) async fn writer(&self) -> Result<SemaphorePermit<'_>> {
        self.writers.acquire().await.map_err(|_| Gate::closed_error())
    }

    /// Upgrades a commit's permit to an exclusive one, which blocks the session's other commits.
    pub(crate) async fn only_writer<'a>(&'a self, permit: SemaphorePermit<'a>) -> Result<SemaphorePermit<'a>> {
        if permit.num_permits() > 1 {
            return Ok(permit);
        }
        drop(permit);
        self.writers.acquire_many(WRITERS).await.map_err(|_| Gate::closed_error())
    }
}
