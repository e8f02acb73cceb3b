//! Finds the first waiting jobs without reading the whole backlog each time.
//!
//! There are two algorithms: [`counting`] for stores with NATIVE_TXN, and [`caching`] for the others. With either, a
//! queue's clones share one search and pick different jobs from its result. That result can be stale, so a claim checks
//! everything again. [`lines`] then applies the limits of groups. A worker that picks at random gets only jobs of the highest priority that is waiting.

mod caching;
mod counting;
mod hurried;
mod lines;
mod parked;
mod priorities;

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use kvdb_core::{KvdbExt as _, Result, Revision};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use self::caching::{CachingSearch, MOST_CHECKED};
use self::lines::LineSearch;
pub(super) use self::parked::NextDue;
use self::priorities::PrioritySearch;
use super::layout::Candidate;
use super::{Queue, runtime_ended};

/// The most waiting jobs that one search keeps for the clones of a queue.
const MOST_KEPT: usize = 256;

/// A worker's request for jobs to claim.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobRequest {
    /// A sequence number, shared by all clones. Only a search that began after the request can serve it.
    pub(super) number: u64,
    /// Whether the worker has the watch lock. Other workers leave the first jobs to the idle ones.
    pub(super) has_watch_lock: bool,
    /// To avoid other workers, the worker starts at a random job among the first `spread` jobs.
    pub(super) spread: usize,
    /// How many jobs in a row were already finished when the worker tried to claim them.
    pub(super) misses: usize,
    pub(super) amount: Amount,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Amount {
    /// One job for [`Queue::next`]. Other clones skip that job until its candidate is dropped.
    One,
    /// About this many jobs for a dispatcher. They are not reserved, because claiming them can take a long time.
    Many(usize),
}

/// The result of a search.
#[derive(Default)]
pub(super) struct FoundJobs {
    /// Empty if no job is waiting.
    pub(super) candidates: VecDeque<Candidate>,
    pub(super) hints: WaitHints,
    /// Whether `jobs/` has an id that lies in the future. Only known if the search [asked](Search::looks_ahead).
    has_future_id: bool,
    /// Whether more jobs of the candidates' priority may be waiting.
    has_more: bool,
    /// Whether a group may have blocked jobs.
    has_lines: bool,
    /// Changes whenever the claimed jobs do. It is always 0 with NATIVE_TXN.
    claims_hash: u64,
    /// How many of the first jobs belong to the idle workers.
    left_to_others: usize,
    /// Whether the queue has jobs of another priority than the normal one, and a new search would find any new ones.
    pub(super) has_priorities: bool,
}

/// What a worker needs to know when it starts or stops waiting for jobs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WaitHints {
    pub(super) has_claims: bool,
    /// Whether workers may be waiting behind the first one.
    pub(super) has_other_waiters: bool,
    pub(super) next_due: Option<NextDue>,
    /// The revision of the pause that keeps the worker from claiming.
    pub(super) pause: Option<Revision>,
    /// Whether the search has moved jobs out of the way, so that the next one can find others.
    pub(super) must_search_again: bool,
}

impl WaitHints {
    fn expect(&mut self, due: impl Into<Option<NextDue>>) {
        self.next_due = self.next_due.into_iter().chain(due.into()).reduce(NextDue::earlier);
    }
}

/// The input of either algorithm.
struct Search<'a> {
    queue: &'a Queue,
    request: JobRequest,
    /// How many jobs to return.
    wanted: usize,
    /// The ids that other clones are claiming.
    picked: HashSet<String>,
    /// Whether to look for an id in `jobs/` that lies in the future.
    looks_ahead: bool,
}

/// The finder that the clones of a queue share.
pub(super) struct JobFinder {
    /// Only spawned tasks lock this mutex, so a worker that is not being polled cannot block the others. Lock it before `gone`.
    last_search: tokio::sync::Mutex<LastSearch>,
    /// How many requests the workers have made.
    requests: AtomicU64,
    /// The keys of jobs that were deleted since the last search. `None` if the algorithm caches no ids.
    gone: Option<Mutex<Vec<String>>>,
    /// The first foreign name in `claims/`, as of the last check.
    foreign_claim: Mutex<Option<String>>,
    /// Set when the pause refuses a claim. Until then, searches don't read the pause.
    is_paused: AtomicBool,
    has_seen_lines: AtomicBool,
}

impl JobFinder {
    pub(super) fn new(has_native_txn: bool) -> Self {
        let algorithm = if has_native_txn {
            Algorithm::Counting(Box::default())
        } else {
            Algorithm::Caching(CachingSearch::default())
        };
        let last_search = LastSearch {
            algorithm,
            lines: LineSearch::default(),
            found: FoundJobs::default(),
            next_request: 0,
            picked: Vec::new(),
            looked_ahead: None,
        };
        Self {
            last_search: last_search.into(),
            requests: AtomicU64::new(0),
            gone: (!has_native_txn).then(Mutex::default),
            foreign_claim: Mutex::default(),
            is_paused: AtomicBool::new(false),
            has_seen_lines: AtomicBool::new(false),
        }
    }

    pub(super) fn note_pause(&self) {
        self.is_paused.store(true, Ordering::Relaxed);
    }

    fn note_lines(&self) {
        self.has_seen_lines.store(true, Ordering::Relaxed);
    }

    /// Returns whether the queue has had blocked jobs since this worker started.
    pub(super) fn has_seen_lines(&self) -> bool {
        self.has_seen_lines.load(Ordering::Relaxed)
    }

    /// Records `count` requests, and returns the sequence number of the first.
    pub(super) fn count_requests(&self, count: u64) -> u64 {
        self.requests.fetch_add(count, Ordering::SeqCst)
    }

    /// Returns whether candidates come from a cache, in which case they may have finished long ago.
    pub(super) const fn caches_ids(&self) -> bool {
        self.gone.is_some()
    }

    /// Records that a job's key has been deleted, so that the next search evicts it from the cache.
    pub(super) fn forget(&self, key: String) {
        if let Some(gone) = &self.gone {
            gone.lock().push(key);
        }
    }

    /// Records the first foreign name in `claims/`. Returns `true` if it is new, and so may have hidden a job.
    pub(super) fn note_foreign_claim(&self, name: Option<&str>) -> bool {
        let known = std::mem::replace(&mut *self.foreign_claim.lock(), name.map(str::to_owned));
        name.is_some() && name != known.as_deref()
    }

    fn take_gone(&self) -> Vec<String> {
        self.gone.as_ref().map(|gone| std::mem::take(&mut *gone.lock())).unwrap_or_default()
    }
}

/// Returns jobs to claim. Workers that ask at the same moment share one search.
pub(super) async fn find(queue: &Queue, request: JobRequest) -> Result<FoundJobs> {
    let is_paused = &queue.shared.finder.is_paused;
    if is_paused.load(Ordering::Relaxed) {
        if let Some(pause) = queue.kv.get(&queue.layout().pause()).await? {
            let hints = WaitHints { pause: Some(pause.modified_index), ..WaitHints::default() };
            return Ok(FoundJobs { hints, ..FoundJobs::default() });
        }
        is_paused.store(false, Ordering::Relaxed);
    }
    let clone = queue.clone();
    let finding = async move {
        let mut last = clone.shared.finder.last_search.lock().await;
        let candidates = match request.amount {
            Amount::One => last.pick_one(&clone, request).await?.into_iter().collect(),
            Amount::Many(_) => last.take_all(&clone, request).await?,
        };
        Ok(FoundJobs { candidates, ..last.found })
    };
    let task = AbortOnDropHandle::new(queue.kv.engine().runtime().spawn(finding.in_current_span()));
    task.await.map_err(|_| runtime_ended())?
}

enum Algorithm {
    Counting(Box<PrioritySearch>),
    Caching(CachingSearch),
}

struct LastSearch {
    algorithm: Algorithm,
    lines: LineSearch,
    /// The jobs from the last search that no clone has picked yet.
    found: FoundJobs,
    /// The sequence number of the first request made after the last search began.
    next_request: u64,
    /// The jobs that clones are claiming.
    picked: Vec<Weak<str>>,
    /// When a search last found that no hurried job is stranded.
    looked_ahead: Option<Instant>,
}

impl LastSearch {
    async fn pick_one(&mut self, queue: &Queue, request: JobRequest) -> Result<Option<Candidate>> {
        let mut must_search = request.has_watch_lock || request.number >= self.next_request;
        loop {
            if std::mem::take(&mut must_search) || self.found.candidates.is_empty() {
                self.search(queue, request).await?;
                if self.found.candidates.is_empty() {
                    return Ok(None);
                }
            }
            let candidates = &mut self.found.candidates;
            if let Algorithm::Caching(cache) = &mut self.algorithm
                && request.misses > 1
            {
                cache.drop_finished(queue, candidates, (request.misses * 2).min(MOST_CHECKED)).await?;
            }
            let among = request.spread.min(candidates.len()).max(1);
            let Some(job) = candidates.remove(queue.kv.engine().random().within(0..among)) else { continue };
            if request.has_watch_lock {
                // Leave the remaining jobs to the workers queued behind this one.
                candidates.clear();
            }
            self.picked.push(Arc::downgrade(&job.id));
            return Ok(Some(job));
        }
    }

    /// Returns the jobs in the order in which a dispatcher claims them. With a spread, that is from a random start back to
    /// the head, followed by the few jobs that were listed behind the start.
    async fn take_all(&mut self, queue: &Queue, request: JobRequest) -> Result<VecDeque<Candidate>> {
        let random = queue.kv.engine().random();
        loop {
            // The start is chosen first, so that the search does not have to list the jobs behind it.
            let start = if request.spread > 1 { random.within(0..request.spread) } else { 0 };
            self.search(queue, JobRequest { spread: start + 1, ..request }).await?;
            let candidates = &mut self.found.candidates;
            if candidates.is_empty() {
                return Ok(VecDeque::new());
            }
            if request.spread > 1 {
                candidates.truncate(request.spread);
                let start = if start < candidates.len() { start } else { random.within(0..candidates.len()) };
                let behind = candidates.split_off(start + 1);
                candidates.make_contiguous().reverse();
                candidates.extend(behind);
            }
            // Other workers have finished some of the cached ids.
            if let Algorithm::Caching(cache) = &mut self.algorithm
                && request.misses > 0
            {
                candidates.truncate(MOST_CHECKED);
                cache.drop_finished(queue, candidates, MOST_CHECKED).await?;
            }
            if !candidates.is_empty() {
                return Ok(std::mem::take(candidates));
            }
        }
    }

    async fn search(&mut self, queue: &Queue, request: JobRequest) -> Result<()> {
        let next_request = queue.shared.finder.requests.load(Ordering::SeqCst);
        self.picked.retain(|id| id.strong_count() > 0);
        // The watch lock's holder must not skip picked jobs. If a clone gave up before sending its claim, no event would
        // wake the holder.
        let picked = self.picked.iter().filter(|_| !request.has_watch_lock).filter_map(Weak::upgrade);
        let picked = picked.map(|id| id.to_string()).collect();
        let requests = usize::try_from(next_request.saturating_sub(self.next_request)).unwrap_or(MOST_KEPT);
        let wanted = match request.amount {
            Amount::Many(jobs) => jobs.max(request.spread),
            Amount::One => requests.saturating_add(2 * request.spread).min(MOST_KEPT),
        };
        let looks_ahead = self.looked_ahead.is_none_or(|at| at.elapsed() >= queue.ttl);
        let search = Search { queue, request, wanted: self.lines.widened(wanted), picked, looks_ahead };
        let mut found = match &mut self.algorithm {
            Algorithm::Counting(counting) => counting.search(&search).await?,
            Algorithm::Caching(caching) => caching.search(&search, requests).await?,
        };
        if looks_ahead && !hurried::put_stranded_first(&search, &mut found).await? {
            self.looked_ahead = Some(Instant::now());
        }
        self.lines.apply(&search, wanted, &mut found).await?;
        self.found = found;
        let FoundJobs { candidates, left_to_others, .. } = &mut self.found;
        candidates.drain(..candidates.len().min(*left_to_others));
        if matches!(request.amount, Amount::One) || request.spread > 1 {
            let highest = candidates.front().map(Candidate::priority);
            candidates.retain(|job| Some(job.priority()) == highest);
        }
        self.next_request = next_request;
        Ok(())
    }
}
