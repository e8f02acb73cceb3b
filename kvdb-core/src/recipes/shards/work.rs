//! The work of one shard, which starts again after a failure.

use super::Shards;
use crate::LockGuard;
use crate::backend::Backoff;
use crate::recipes::supervisor::{
    Ended, FIRST_RETRY_DELAY, Failure, LONGEST_RETRY_DELAY, Ownership, Supervisor, Tenure, attempt, has_tenure,
};
use crate::types::Mutex;

/// One partition that this member owns. It can fence a write: `.fenced_by(&shard)`.
#[derive(Clone, Debug)]
pub struct Shard {
    number: u32,
    tenure: Tenure,
}

has_tenure!(Shard);

impl Shard {
    /// Returns its number, from 0.
    #[must_use]
    pub const fn number(&self) -> u32 {
        self.number
    }
}

/// Runs the work of a shard until it has drained or the shard is lost.
pub(super) async fn run<W, E>(
    set: &Shards,
    supervisor: &Supervisor<'_>,
    number: u32,
    lock: &Ownership<LockGuard>,
    work: &Mutex<impl FnMut(Shard) -> W>,
) where
    W: Future<Output = Result<(), E>>,
    E: Into<Failure>,
{
    let shard = Shard { number, tenure: lock.tenure() };
    let report = |failure: Failure| {
        tracing::warn!(set = set.name, shard = number, error = &*failure, "the work of a shard has failed");
        (set.on_failure.0)(number, failure);
    };
    let restarting = async {
        let mut backoff = Backoff::between(FIRST_RETRY_DELAY, LONGEST_RETRY_DELAY);
        while !shard.is_leaving() {
            let ended = attempt(|| (work.lock())(shard.clone())).await;
            let Err(failure) = ended.and_then(|()| shard.tenure.ensure_leaving()) else { break };
            report(failure);
            tokio::select! {
                biased;
                () = shard.leaving() => {}
                () = backoff.pause() => {}
            }
        }
        Ok(())
    };
    if let Ended::Failed(failure) = supervisor.supervise(lock, restarting).await {
        report(failure);
    }
}
