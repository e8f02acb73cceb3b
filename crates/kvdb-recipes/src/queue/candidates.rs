//! The waiting jobs that a dispatcher has found, and how `run_until` avoids other dispatchers.
//!
//! If all dispatchers claimed at the head of the queue, most of their claims would *collide*, that is, lose to another
//! dispatcher. After a collision, a dispatcher therefore continues at a random position among the first waiting jobs. The
//! size of that window is the *spread*. Every job in it is equally likely to be next, so none starves.
//!
//! A store cannot skip to a position, so a search has to list all names before it. The dispatcher therefore lists no
//! further, and works from there towards the head, through the names that it has paid for. Its next collision shows that
//! the others have been working on these names too. It then searches again, because trying the remaining names would lose
//! more claims than the search costs.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::Result;
use tokio::time::Instant;

use super::claim::ClaimOutcome;
use super::finder::{self, Amount, JobRequest, WaitHints};
use super::layout::Candidate;
use super::next::SinglePicks;
use super::restored::check_claims;
use super::{Job, Queue, SPREAD_LASTS};

/// How long a search's results are used before they count as stale.
const IDS_MAX_AGE: Duration = Duration::from_secs(1);

/// In a queue with priorities, they last only this many times as long as the search took, so that an urgent job is soon found.
const AGE_PER_SEARCH: u32 = 20;
const IDS_MIN_AGE: Duration = Duration::from_millis(50);

/// Without a collision, a search asks for twice as many ids as were taken from the previous search, within these bounds.
const FEWEST_IDS: usize = 16;
const MOST_IDS: usize = 448;

/// The first collision sets the spread to this many jobs per claim in the batch. Each further collision doubles the spread.
const SPREAD_PER_CLAIM: usize = 56;
const WIDEST_SPREAD: usize = 1024;

/// After this many claims in a row have won, the next ones are [likely to win](Candidate::is_likely_free) too.
const WINNING_STREAK: usize = 64;

pub(super) struct Candidates {
    /// The jobs that need a second request. They are claimed first and never go stale, even if the store is slower than
    /// [`IDS_MAX_AGE`].
    again: VecDeque<Candidate>,
    free: VecDeque<Candidate>,
    stale_at: Option<Instant>,
    strategy: Strategy,
}

/// How a dispatcher asks for jobs, and what it does after a collision.
enum Strategy {
    /// For `next`. It is `None` until the first search, and after a search that has found no job.
    Single(Option<SinglePicks>),
    /// For `run_until`.
    Runs(Runs),
}

/// Claims the jobs of one search in a row, until a claim is lost.
#[derive(Default)]
struct Runs {
    /// How many claims were sent since the last search.
    taken: usize,
    /// How many batches in a row have lost a claim.
    misses: usize,
    /// How many claims in a row have won.
    wins: usize,
    /// Whether a job of the last search was lost. A batch that was in flight by then is no further miss.
    has_missed: bool,
    contention: Option<Contention>,
}

#[derive(Clone, Copy)]
struct Contention {
    /// How many of the first jobs the next starting position is chosen from.
    spread: usize,
    /// The time of the last collision.
    at: Instant,
}

impl Candidates {
    pub(super) fn new(queue: &Queue) -> Self {
        let strategy = if queue.is_supervised { Strategy::Runs(Runs::default()) } else { Strategy::Single(None) };
        Self { again: VecDeque::new(), free: VecDeque::new(), stale_at: None, strategy }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.again.is_empty() && self.free.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.again.clear();
        self.free.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.again.len() + self.free.len()
    }

    /// Like [`Candidates::clear`], but also makes the next search a new one, if clones share their searches.
    pub(super) fn forget(&mut self) {
        self.clear();
        if let Strategy::Single(picks) = &mut self.strategy {
            *picks = None;
        }
    }

    /// Drops the ids that are too old, and returns whether none is left.
    pub(super) fn needs_search(&mut self) -> bool {
        if self.stale_at.is_some_and(|at| at <= Instant::now()) {
            self.free.clear();
        }
        self.is_empty()
    }

    pub(super) async fn search(&mut self, queue: &Queue, has_watch_lock: bool) -> Result<WaitHints> {
        let request = match &mut self.strategy {
            Strategy::Single(picks) => picks.get_or_insert_with(|| SinglePicks::new(queue, has_watch_lock)).request,
            Strategy::Runs(runs) => {
                check_claims(queue, queue.ttl).await?;
                runs.request(queue, has_watch_lock)
            }
        };
        let began = Instant::now();
        let found = finder::find(queue, request).await?;
        let max_age =
            if found.has_priorities { (began.elapsed() * AGE_PER_SEARCH).max(IDS_MIN_AGE) } else { IDS_MAX_AGE };
        self.stale_at = Some(began + max_age.min(IDS_MAX_AGE));
        if let Strategy::Single(picks) = &mut self.strategy
            && found.candidates.is_empty()
        {
            *picks = None;
        }
        self.free = found.candidates;
        Ok(found.hints)
    }

    /// Removes and returns the next jobs to claim. Skips any job that has a lost attempt in `finishes`, or wants its slot,
    /// because a batch may write each key only once.
    pub(super) fn take(&mut self, count: usize, finishes: &[Arc<Job>]) -> Vec<Candidate> {
        let next = std::iter::from_fn(|| self.again.pop_front().or_else(|| self.free.pop_front()));
        let mut ids: HashSet<Arc<str>> = finishes.iter().map(|job| job.id.as_str().into()).collect();
        let next = next.filter(|it| it.slot.is_none() || finishes.iter().all(|job| job.slot() != it.slot.as_ref()));
        let mut taken = Vec::from_iter(next.filter(|it| ids.insert(Arc::clone(&it.id))).take(count));
        let is_winning = matches!(&self.strategy, Strategy::Runs(runs) if runs.is_winning());
        for candidate in &mut taken {
            candidate.is_likely_free = is_winning;
        }
        taken
    }

    /// Records the outcomes of a batch's claims.
    pub(super) fn note(&mut self, queue: &Queue, claims: &[Result<ClaimOutcome>]) {
        for outcome in claims.iter().flatten() {
            match outcome {
                ClaimOutcome::NeedsSecondRequest(candidate) => self.again.push_back(candidate.clone()),
                ClaimOutcome::Taken | ClaimOutcome::Gone => self.free.clear(),
                ClaimOutcome::Paused => self.clear(),
                ClaimOutcome::Won(_) | ClaimOutcome::Moved => {}
            }
            if let Strategy::Single(Some(picks)) = &mut self.strategy {
                picks.note(queue, outcome);
            }
        }
        if let Strategy::Runs(runs) = &mut self.strategy {
            runs.note(claims);
        }
    }
}

impl Runs {
    fn request(&mut self, queue: &Queue, has_watch_lock: bool) -> JobRequest {
        self.contention.take_if(|contention| contention.at.elapsed() >= SPREAD_LASTS);
        let taken = std::mem::take(&mut self.taken);
        self.has_missed = false;
        let ids = if self.contention.is_some() { FEWEST_IDS } else { (2 * taken).clamp(FEWEST_IDS, MOST_IDS) };
        JobRequest {
            number: queue.shared.finder.count_requests(taken as u64),
            has_watch_lock,
            spread: self.contention.map_or(1, |contention| contention.spread),
            misses: self.misses + usize::from(self.contention.is_some()),
            amount: Amount::Many(ids),
        }
    }

    const fn is_winning(&self) -> bool {
        self.wins >= WINNING_STREAK && self.contention.is_none()
    }

    fn note(&mut self, claims: &[Result<ClaimOutcome>]) {
        self.taken += claims.len();
        let have_all_won = claims.iter().all(|claim| matches!(claim, Ok(ClaimOutcome::Won(_))));
        self.wins = if have_all_won { self.wins.saturating_add(claims.len()) } else { 0 };
        let is_taken = claims.iter().any(|claim| matches!(claim, Ok(ClaimOutcome::Taken)));
        let is_gone = claims.iter().any(|claim| matches!(claim, Ok(ClaimOutcome::Gone)));
        if !is_taken && !is_gone {
            self.misses = if claims.is_empty() { self.misses } else { 0 };
            return;
        }
        if std::mem::replace(&mut self.has_missed, true) {
            return;
        }
        self.misses += 1;
        // Missing jobs in a single batch do not count as a collision. A worker that has just stopped may have finished
        // them, and a lone worker must keep FIFO order.
        if is_taken || self.misses > 1 || self.contention.is_some() {
            let doubled = self.contention.map_or(0, |contention| 2 * contention.spread);
            let spread = doubled.max(SPREAD_PER_CLAIM * claims.len()).min(WIDEST_SPREAD);
            self.contention = Some(Contention { spread, at: Instant::now() });
        }
    }
}
