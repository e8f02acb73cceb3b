//! The search for stores without NATIVE_TXN, which can only list a directory in full.
//!
//! Reading the whole backlog for each job would take quadratic time, so the ids are cached and a search reads only the
//! claims. Each request for a job adds to a read budget, and the cache is refilled once the budget covers all its ids.
//!
//! The cache contains every remaining job that existed at the last refill. It may also contain jobs that other workers
//! have since finished, and it lacks newer jobs. A search must therefore refill the cache before it reports that no job
//! is waiting.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::time::Duration;

use kvdb_core::for_recipes::stable_hash;
use kvdb_core::{Kvdb as _, KvdbExt as _, Result, txn};

use super::parked::ParkedJobs;
use super::{FoundJobs, Search, WaitHints};
use crate::queue::Queue;
use crate::queue::layout::{Candidate, Directory, Layout, Priority};
use crate::queue::waiter::WATCH_LOCK_LAYOUT;

/// How many ids of the backlog may be read for each job, on average: about 5 kB.
pub(super) const IDS_PER_JOB: usize = 64;

/// Discovering that a cached job has finished costs as much as reading about this many ids.
const IDS_PER_MISS: usize = 16;

/// The most jobs whose existence is checked in one request. ZooKeeper reads this many without fetching their sizes first.
pub(super) const MOST_CHECKED: usize = 16;

#[derive(Default)]
pub(super) struct CachingSearch {
    /// The ids of the waiting and running jobs that are not parked.
    ids: BTreeSet<String>,
    parked: ParkedJobs,
    /// How many ids may be read now.
    read_budget: usize,
}

impl CachingSearch {
    /// Searches for waiting jobs. `requests` is how many requests the workers have made since the last search.
    pub(super) async fn search(&mut self, search: &Search<'_>, requests: usize) -> Result<FoundJobs> {
        let Search { queue, request, picked, .. } = search;
        let layout = queue.layout();
        let wanted = search.wanted + MOST_CHECKED;
        for key in queue.shared.finder.take_gone() {
            self.forget(layout, &key);
        }
        let earned = IDS_PER_JOB.saturating_mul(requests.max(1)).saturating_add(request.misses.min(1) * IDS_PER_MISS);
        self.read_budget = self.read_budget.saturating_add(earned);
        let mut refills = self.read_budget >= self.ids.len() + self.parked.keys.len();
        let all_jobs = layout.unblocked_jobs();
        let all_claims = layout.all_of(Directory::Claims);
        loop {
            let jobs = async { if refills { all_jobs.keys(&queue.kv).await.map(Some) } else { Ok(None) } };
            let (left_to_others, claims, jobs) =
                tokio::try_join!(left_to_others(search), all_claims.keys(&queue.kv), jobs)?;
            let has_lines = jobs.iter().flatten().any(|key| layout.line_of_marker(key).is_some());
            if let Some(keys) = jobs {
                self.refill(layout, keys);
            }
            let claims: HashSet<&str> =
                claims.iter().filter_map(|key| layout.name_in(Directory::Claims, key)).collect();
            let by_priority = Priority::ALL.into_iter().flat_map(|it| self.ids.range(it.start()..it.end()));
            let waiting = by_priority.filter(|id| !claims.contains(id.as_str()) && !picked.contains(*id));
            let mut waiting = waiting.take(left_to_others + wanted).map(|id| Candidate::new(id)).collect();
            let next_due = self.parked.add_due_jobs(queue, &mut waiting, picked);
            let candidates: VecDeque<_> = waiting.into_iter().take(left_to_others + wanted).collect();
            if refills || candidates.len() > left_to_others {
                let hints = WaitHints {
                    has_claims: !claims.is_empty(),
                    has_other_waiters: true,
                    next_due,
                    ..WaitHints::default()
                };
                let future = |priority: Priority| priority.name_after(queue.now(), Duration::ZERO)..priority.end();
                let has_future_id = Priority::ALL.into_iter().any(|it| self.ids.range(future(it)).next().is_some());
                let has_more = candidates.len() == left_to_others + wanted;
                let claims_hash = claims.iter().fold(0, |hash, id| hash ^ stable_hash(id.as_bytes()));
                return Ok(FoundJobs {
                    candidates,
                    hints,
                    has_future_id,
                    has_more,
                    has_lines,
                    claims_hash,
                    left_to_others,
                    ..FoundJobs::default()
                });
            }
            refills = true;
        }
    }

    fn refill(&mut self, layout: Layout<'_>, keys: Vec<String>) {
        self.ids = keys.iter().filter_map(|key| layout.name_in(Directory::Jobs, key)).map(str::to_owned).collect();
        self.parked.keys = keys.into_iter().filter(|key| layout.parked_name(key).is_some()).collect();
        self.read_budget = 0;
    }

    /// Checks the first `count` candidates, and removes those that other workers have finished.
    pub(super) async fn drop_finished(
        &mut self,
        queue: &Queue,
        candidates: &mut VecDeque<Candidate>,
        count: usize,
    ) -> Result<()> {
        let layout = queue.layout();
        let first = candidates.iter().take(count.min(queue.kv.limits().batch_ops));
        let keys: Vec<String> = first.map(|job| job.key(layout)).collect();
        let reads = keys.iter().fold(queue.kv.txn(), |reads, key| reads.then(txn::get(key)));
        for (key, job) in keys.iter().zip(reads.await?.results) {
            if job.pair().is_none() {
                candidates.retain(|candidate| candidate.key(layout) != *key);
                self.forget(layout, key);
                self.read_budget += IDS_PER_MISS;
            }
        }
        Ok(())
    }

    fn forget(&mut self, layout: Layout<'_>, key: &str) {
        match layout.name_in(Directory::Jobs, key) {
            Some(id) => self.ids.remove(id),
            None => self.parked.keys.remove(key),
        };
    }
}

/// Returns how many of the first jobs a worker leaves to the idle workers.
async fn left_to_others(search: &Search<'_>) -> Result<usize> {
    if search.request.has_watch_lock {
        return Ok(0);
    }
    search.queue.kv.engine().lock_queue(&search.queue.watch_lock(), WATCH_LOCK_LAYOUT).await
}
