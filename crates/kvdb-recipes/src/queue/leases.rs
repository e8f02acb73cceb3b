//! A pool of leases for claims. Each running job has its own lease, so dropping one job does not affect the others. Later
//! jobs reuse the leases.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kvdb_core::{KeptLease, KvdbExt as _, Result};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Queue;

/// A lease that carries one claim after another.
#[derive(derive_more::Debug)]
#[debug("{kept:?}")]
pub(super) struct ClaimLease {
    pub(super) kept: KeptLease,
    pub(super) set_keys: Box<SetKeys>,
}

/// Sets which names in `claims/` belong on a lease. The engine deletes all other claims on that lease, because finished jobs'
/// claims can reappear if the store loses its latest writes.
type SetKeys = dyn FnMut(&[&str]) + Send + Sync;

/// The leases that carry no claim. One is kept for the next job, and the others are revoked once they have been unused
/// for a TTL.
#[derive(Debug, Default)]
pub(super) struct SpareLeases {
    /// The most recently used one is last.
    spares: Vec<Spare>,
    is_trimming: bool,
}

#[derive(Debug)]
struct Spare {
    lease: ClaimLease,
    since: Instant,
}

/// Returns a spare lease, or a new one.
pub(super) async fn take(queue: &Queue) -> Result<ClaimLease> {
    let mut spares = std::iter::from_fn(|| queue.shared.leases.lock().spares.pop());
    if let Some(spare) = spares.find(|spare| !spare.lease.kept.is_lost()) {
        return Ok(spare.lease);
    }
    let kept = queue.kv.lease(queue.ttl).keep_alive().await?;
    Ok(ClaimLease { set_keys: Box::new(queue.kv.engine().sweep(&kept, &queue.layout().sample_claim())?), kept })
}

/// Returns a lease to the pool. The lease must not carry a claim.
pub(super) fn keep(queue: &Queue, mut lease: ClaimLease) {
    lease.kept.revoke_on_drop(true);
    (lease.set_keys)(&[]);
    let mut leases = queue.shared.leases.lock();
    leases.spares.push(Spare { lease, since: Instant::now() });
    if leases.spares.len() > 1 && !leases.is_trimming {
        leases.is_trimming = true;
        queue.kv.engine().runtime().spawn(trim(Arc::downgrade(&queue.shared.leases), queue.ttl));
    }
}

/// Revokes unused leases until only one is left, or the queue is dropped.
async fn trim(leases: Weak<Mutex<SpareLeases>>, ttl: Duration) {
    loop {
        sleep(ttl / 2).await;
        let Some(leases) = leases.upgrade() else { return };
        let SpareLeases { spares, is_trimming } = &mut *leases.lock();
        let unused = spares.partition_point(|spare| spare.since.elapsed() >= ttl);
        spares.drain(..unused.min(spares.len().saturating_sub(1)));
        *is_trimming = spares.len() > 1;
        if !*is_trimming {
            return;
        }
    }
}
