//! Checks the claims for two kinds of key that no worker wrote.
//!
//! An import or a mirror copies a running job's claim and slot but not their lease, so they would never expire. They are deleted.
//! A foreign key is left alone, but the finder must know about it, because the counting search would count it as a claim.

use std::ops::Bound;
use std::time::Duration;

use kvdb_core::{ErrorKind, KvPair, KvdbExt as _, Result};
use tokio::time::Instant;

use super::Queue;
use super::layout::{AFTER_ALL_SLOTS, Claim, Directory, FIRST_NAME, Layout};

/// Checks the claims, unless a clone has done so within `interval`. Returns when the worker must search again: when the next check is
/// due, or now if the last search may have missed a job.
pub(super) async fn check_claims(queue: &Queue, interval: Duration) -> Result<Option<Instant>> {
    let now = Instant::now();
    {
        let mut checked = queue.shared.claims_checked.lock();
        if let Some(last) = checked.filter(|last| now.duration_since(*last) < interval) {
            return Ok(last.checked_add(interval));
        }
        *checked = Some(now);
    }
    let (claims, foreign): (Vec<_>, Vec<_>) =
        read_claims(queue).await?.into_iter().partition(|pair| queue.layout().owns(&pair.key));
    for claim in claims.iter().filter(|claim| Claim::of(claim) == Claim::Restored) {
        // If the claim has changed, another worker was faster.
        let _ = queue.commit(Layout::expire_restored(claim)).await?;
    }
    let directory = queue.layout().prefix(Directory::Claims);
    let first_foreign = foreign.first().and_then(|pair| pair.key.strip_prefix(&directory));
    Ok(queue.shared.finder.note_foreign_claim(first_foreign).then_some(now))
}

/// Reads all keys in `claims/`, or only the first if all have leases and the store can tell. A foreign key with a lease
/// is then found once the jobs whose ids sort before it have ended.
async fn read_claims(queue: &Queue) -> Result<Vec<KvPair>> {
    let start = queue.layout().key(Directory::Claims, FIRST_NAME);
    let end = queue.layout().key(Directory::Claims, AFTER_ALL_SLOTS);
    match queue.kv.engine().list_unless_leased(&start, &end).await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_) | ErrorKind::TooLarge { .. }) => {
            queue.kv.list_range(Bound::Included(&start), Bound::Excluded(&end)).await
        }
        claims => claims,
    }
}
