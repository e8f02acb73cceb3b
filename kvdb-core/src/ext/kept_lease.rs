//! A lease that is renewed in the background.
//!
//! A task sends a keep-alive after a third of the TTL, and writes no keys. The lease counts as lost when the store no
//! longer has it, or one TTL after the last successful keep-alive was sent.

use std::fmt;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::{CallOptions, ErrorKind, Handle, Kvdb, Lease, Result};

/// A lease that is renewed in the background until you close or drop it. Returned by
/// [`Grant::keep_alive`](crate::builders::Grant::keep_alive).
///
/// You can pass it wherever a lease is expected, as in `kv.put("a", "1").lease(&lease)`. When the lease ends, all of
/// its keys are deleted. To have a key recreated after its lease is lost, use
/// `PersistentLease`.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use std::time::Duration;
/// let lease = kv.lease(Duration::from_secs(30)).keep_alive().await?;
/// kv.put("workers/7", "10.0.0.7").lease(&lease).await?;
/// assert!(!lease.is_lost());
///
/// kv.close().await?; // or the store was unreachable for too long
/// lease.lost().await;
/// assert!(lease.is_lost());
/// # Ok(()) }
/// ```
#[derive(derive_more::Deref)]
#[must_use = "the lease ends when this is dropped"]
pub struct KeptLease {
    kv: Handle,
    #[deref]
    lease: Lease,
    /// The earliest time at which the lease can expire. The task closes this channel when the lease is lost.
    expires: watch::Receiver<Instant>,
    task: AbortHandle,
    /// If set, `Drop` does not revoke the lease.
    ended: bool,
}

impl KeptLease {
    pub(crate) async fn grant(kv: &Handle, ttl: Duration, options: CallOptions) -> Result<Self> {
        let began = Instant::now();
        let lease = kv.lease_grant(ttl, options).await?;
        let sent = kv.engine().grant_sent(&lease, began);
        let validity = kv.engine().lease_validity(lease.ttl);
        let (renewal, expires) = watch::channel(sent.checked_add(validity).unwrap_or(sent));
        let renewed = lease.clone();
        let store = kv.clone();
        let task = kv.engine().runtime().spawn(async move {
            tokio::select! {
                biased;
                () = store.engine().keep_reporting(&renewed, renewed.ttl, sent, |next| _ = renewal.send_replace(next)) => {}
                () = store.engine().until_closed() => {}
            }
        });
        Ok(Self { kv: kv.clone(), lease, expires, task: task.abort_handle(), ended: false })
    }

    /// Waits until the lease is lost.
    ///
    /// This happens if the lease is revoked, the store is unreachable for too long, or the handle is closed. By then,
    /// the lease's keys have been deleted, or will be soon if the store was unreachable.
    pub async fn lost(&self) {
        // No value matches, so this waits until the keep-alive task ends and closes the channel. The shutdown of the store's runtime
        // also ends that task.
        let _ = self.expires.clone().wait_for(|_| false).await;
    }

    /// Returns whether the lease is lost, as far as this process knows.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.expires.has_changed().is_err() || *self.expires.borrow() <= Instant::now()
    }

    /// Returns the earliest time at which the lease can expire, or `None` if it is already lost.
    #[doc(hidden)]
    pub fn valid_until(&self) -> Option<std::time::Instant> {
        (!self.is_lost()).then(|| self.expires.borrow().into_std())
    }

    /// Sets whether dropping this value revokes the lease. If it doesn't, the lease expires after its TTL.
    #[doc(hidden)]
    pub const fn revoke_on_drop(&mut self, revoke: bool) {
        self.ended = !revoke;
    }

    /// Revokes the lease, which deletes its keys. It is not an error if the lease no longer exists.
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the request fails. If the store is unreachable, kvdb
    /// revokes the lease in the background once the store is available again.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If you drop the future, the lease is revoked in the background.
    pub async fn close(mut self) -> Result<()> {
        self.task.abort();
        match self.kv.lease_revoke(&self.lease, CallOptions::default()).await {
            // `Closed` counts as success, because closing the handle has already ended the lease.
            Err(error) if !matches!(error.kind(), ErrorKind::LeaseNotFound | ErrorKind::Closed) => Err(error),
            _ => {
                self.ended = true;
                Ok(())
            }
        }
    }
}

impl Drop for KeptLease {
    fn drop(&mut self) {
        self.task.abort();
        if !self.ended {
            self.kv.engine().revoke_later(self.lease.id.clone());
        } else {
            self.kv.engine().leave_to_expire(&self.lease.id);
        }
    }
}

impl fmt::Debug for KeptLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeptLease")
            .field("lease", &self.lease)
            .field("is_lost", &self.is_lost())
            .finish_non_exhaustive()
    }
}
