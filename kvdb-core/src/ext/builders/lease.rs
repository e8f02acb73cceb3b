use std::time::Duration;

use crate::ext::KeptLease;
use crate::{CallOptions, Handle, Kvdb, Lease, Result};

/// A builder for granting a lease, returned by [`KvdbExt::lease`](crate::KvdbExt::lease).
#[must_use = "a builder does nothing until it is awaited"]
pub struct Grant<'a, K: ?Sized> {
    kv: &'a K,
    ttl: Duration,
    pub(super) options: CallOptions,
}

impl<'a, K: Kvdb + ?Sized> Grant<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K, ttl: Duration) -> Self {
        Self { kv, ttl, options: CallOptions::default() }
    }

    timeout!();
}

impl Grant<'_, Handle> {
    /// Grants a lease and renews it in the background until you close or drop it, or the process dies.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use std::time::Duration;
    /// let alive = kv.lease(Duration::from_secs(30)).keep_alive().await?;
    /// kv.put("workers/7", "10.0.0.7").lease(&alive).await?;
    /// kv.put("queues/7", "emails").lease(&alive).await?;
    /// alive.close().await?; // deletes both keys
    /// assert_eq!(kv.get("workers/7").await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `TtlNotSupported`, which reports the store's bounds, if the TTL is out of range. Returns `Unsupported`
    /// if the store lacks the `LEASES` capability.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no lease alive.
    pub async fn keep_alive(self) -> Result<KeptLease> {
        KeptLease::grant(self.kv, self.ttl, self.options).await
    }
}

awaited!(Grant, Lease, |grant| grant.kv.lease_grant(grant.ttl, grant.options));
