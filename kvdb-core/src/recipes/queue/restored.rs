//! Deletes claims that have no lease. An import or a mirror copies a running job's claim but not its lease, so the claim
//! would never expire.

use std::time::Duration;

use tokio::time::Instant;

use super::Queue;
use super::layout::{Claim, Directory, Layout};
use crate::{CallOptions, ErrorKind, Kvdb as _, KvdbExt as _, Result};

/// Deletes the claims that have no lease. If a clone has already checked within `interval`, does nothing and returns when
/// the next check is due.
pub(super) async fn expire_claims(queue: &Queue, interval: Duration) -> Result<Option<Instant>> {
    let now = Instant::now();
    {
        let mut checked = queue.shared.claims_checked.lock();
        if let Some(last) = checked.filter(|last| now.duration_since(*last) < interval) {
            return Ok(last.checked_add(interval));
        }
        *checked = Some(now);
    }
    let directory = queue.layout().prefix(Directory::Claims);
    let claims = match queue.kv.engine().list_unless_leased(&directory).await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_) | ErrorKind::TooLarge { .. }) => {
            queue.kv.list(&directory).await?
        }
        claims => claims?,
    };
    for claim in claims.iter().filter(|claim| Claim::of(claim) == Claim::Restored) {
        // If the claim has changed, another worker was faster.
        let _ = queue.kv.txn_opts(Layout::expire_restored(claim), CallOptions::default()).await?;
    }
    Ok(None)
}
