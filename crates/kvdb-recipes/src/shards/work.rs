//! Runs one shard's work, and restarts it after a failure.

use kvdb_core::LockGuard;
use kvdb_core::for_recipes::{Report, sleep};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::Shards;
use super::log::ShardLog;
use crate::supervisor::{Ended, Failure, Ownership, RetryDelay, Supervisor, Tenure, has_tenure};

/// A partition that this member owns.
///
/// To fence a write with the shard, use `.fenced_by(&shard)`.
#[derive(Clone, Debug)]
pub struct Shard {
    number: u32,
    tenure: Tenure,
}

has_tenure!(Shard);

impl Shard {
    /// Returns the shard's number, counting from 0.
    #[must_use]
    pub const fn number(&self) -> u32 {
        self.number
    }
}

/// One call of `run_until`, with the app's closure and the log, which all of its shards share.
pub(super) struct Replica<'a, F> {
    pub(super) set: &'a Shards,
    pub(super) supervisor: &'a Supervisor<'a>,
    pub(super) work: Mutex<F>,
    pub(super) log: ShardLog<'a>,
}

impl<F: FnMut(Shard) -> W, W: Future<Output = Result<(), E>>, E: Into<Failure>> Replica<'_, F> {
    /// Runs the work of a shard until it has drained or the shard is lost.
    pub(super) async fn run_shard(&self, number: u32, lock: &Ownership<LockGuard>) {
        let Self { set, supervisor, work, log } = self;
        let monitor = set.kv.engine().monitor();
        let _counted = monitor.report(&set.name, Report::OwnsShard);
        log.note(|moves| moves.acquired.push(number));
        let span = tracing::info_span!("shard", set = set.name, shard = number);
        let shard = Shard { number, tenure: lock.tenure() };
        let report = |failure: Failure| {
            log.failed(number, &failure);
            monitor.report(&set.name, Report::Failed("shards"));
            (set.on_failure.0)(number, failure);
        };
        let restarting = async {
            let mut backoff = RetryDelay::DEFAULT;
            while !shard.is_leaving() {
                let began = Instant::now();
                let ended = supervisor.attempt(|| (work.lock())(shard.clone())).instrument(span.clone()).await;
                let Err(failure) = ended.and_then(|()| shard.tenure.ensure_leaving()) else { break };
                report(failure);
                backoff.note_attempt(began.elapsed());
                tokio::select! {
                    biased;
                    () = shard.leaving() => {}
                    () = sleep(backoff.next_pause()) => {}
                }
            }
            Ok(())
        };
        match supervisor.supervise(lock, restarting).await {
            Ended::Done => {}
            Ended::Failed(failure) => report(failure),
            Ended::Lost => {
                monitor.report(&set.name, Report::Lost("shards"));
                return log.note(|moves| moves.lost.push(number));
            }
        }
        log.note(|moves| moves.released.push(number));
    }
}
