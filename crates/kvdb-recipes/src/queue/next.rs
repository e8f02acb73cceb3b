//! Claims a single job, for [`Queue::next`], by running a dispatcher until it has started that job.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures_util::FutureExt as _;
use kvdb_core::Result;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::claim::ClaimOutcome;
use super::dispatcher::Dispatcher;
use super::finder::{Amount, JobRequest};
use super::restored::check_claims;
use super::{Job, Queue, SPREAD_LASTS, runtime_ended};
use crate::supervisor::Supervisor;

/// Under contention, a worker picks at random among at most this many jobs.
const WIDEST_SPREAD: usize = 64;

/// A worker searches again after losing this many claims to other workers.
const CONFLICTS_PER_SEARCH: u32 = 3;

/// Tracks how heavily a queue's clones have recently competed with other workers for jobs.
#[derive(Default)]
pub(super) struct Contention {
    /// How many of the first jobs a worker picks from at random.
    spread: AtomicUsize,
    last_conflict: Mutex<Option<Instant>>,
}

impl Contention {
    fn spread(&self) -> usize {
        let is_contended = self.last_conflict.lock().is_some_and(|at| at.elapsed() < SPREAD_LASTS);
        if is_contended { self.spread.load(Ordering::Relaxed).max(1) } else { 1 }
    }
}

/// Claims a job, and waits for one if necessary. After an error, the worker has lost its position among the idle workers.
pub(super) async fn wait_and_claim(queue: &Queue) -> Result<Job> {
    check_claims(queue, queue.ttl).await?;
    let supervisor = Supervisor::new(&queue.kv, &queue.name, queue.drain);
    let (starts, mut started) = mpsc::unbounded_channel();
    let (_ends, ended) = mpsc::unbounded_channel();
    let mut dispatching = Box::pin(Dispatcher::new(queue, &supervisor, starts, ended).run());
    // The job must leave the channel in the poll that has put it there. If it were dropped there, its attempt would count.
    let first_job = poll_fn(|context| {
        let polled = dispatching.poll_unpin(context);
        match started.try_recv() {
            Ok(job) => Poll::Ready(Ok(job)),
            Err(_) => polled.map(|ended| Err(ended.err().unwrap_or_else(runtime_ended))),
        }
    });
    queue.kv.engine().within(first_job).await
}

/// How `next` avoids other workers while jobs are waiting. It takes one job at a time from the search that the clones
/// share, and stays as close to the head of the queue as it can.
pub(super) struct SinglePicks {
    pub(super) request: JobRequest,
    conflicts: u32,
}

impl SinglePicks {
    pub(super) fn new(queue: &Queue, has_watch_lock: bool) -> Self {
        let number = queue.shared.finder.count_requests(1);
        let spread = queue.shared.contention.spread();
        Self { request: JobRequest { number, has_watch_lock, spread, misses: 0, amount: Amount::One }, conflicts: 0 }
    }

    pub(super) fn note(&mut self, queue: &Queue, outcome: &ClaimOutcome) {
        let Self { request, conflicts } = self;
        let finder = &queue.shared.finder;
        let contention = &queue.shared.contention;
        match outcome {
            ClaimOutcome::Won(_) => {
                let spread = if *conflicts == 0 { request.spread / 2 } else { request.spread };
                contention.spread.store(spread, Ordering::Relaxed);
            }
            ClaimOutcome::NeedsSecondRequest(_) | ClaimOutcome::Moved | ClaimOutcome::Paused => {}
            // A cached id may be stale, so a missing job is not a sign of contention.
            ClaimOutcome::Gone if finder.caches_ids() => request.misses += 1,
            ClaimOutcome::Gone | ClaimOutcome::Taken => {
                // Other workers want the same job, so pick from a wider range.
                request.spread = (request.spread * 2).min(WIDEST_SPREAD);
                request.misses = 0;
                *contention.last_conflict.lock() = Some(Instant::now());
                *conflicts += 1;
                if conflicts.is_multiple_of(CONFLICTS_PER_SEARCH) {
                    request.number = finder.count_requests(1);
                }
            }
        }
    }
}
