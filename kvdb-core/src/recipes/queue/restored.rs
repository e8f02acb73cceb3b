//! Claims without a lease. An import or a mirror copies the claim of a running job, but not its lease. No expiry would ever free
//! that job, so workers delete such claims.

use std::time::Duration;

use tokio::time::Instant;

use super::Queue;
use crate::{ErrorKind, KvdbExt, Result, txn};

impl Queue {
    /// Deletes the claims without a lease, unless a clone has searched for them within `interval`. Returns when the next search
    /// is due if there was none now.
    pub(super) async fn expire_restored_claims(&self, interval: Duration) -> Result<Option<Instant>> {
        let now = Instant::now();
        {
            let mut searched = self.shared.searched.lock();
            if let Some(last) = searched.filter(|last| now.duration_since(*last) < interval) {
                return Ok(last.checked_add(interval));
            }
            *searched = Some(now);
        }
        let directory = self.key("claims", "");
        let claims = match self.kv.engine().list_unless_leased(&directory).await {
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_) | ErrorKind::TooLarge { .. }) => {
                self.kv.list(&directory).await?
            }
            claims => claims?,
        };
        for claim in claims.into_iter().filter(|claim| claim.lease.is_none()) {
            // If the claim has changed, another worker was faster.
            let _ = self
                .kv
                .txn()
                .when(txn::modified(&*claim.key).eq(claim.modified_index))
                .then(txn::delete(claim.key))
                .await?;
        }
        Ok(None)
    }
}
