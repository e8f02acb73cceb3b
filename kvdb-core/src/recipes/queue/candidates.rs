//! The waiting jobs that a dispatcher has found, and how it avoids other dispatchers.
//!
//! Dispatchers that all claim at the head of the queue lose most of their claims. After a collision, each one therefore continues
//! at a random place among the first waiting jobs. Every one of those jobs is equally likely to be next, so none is passed forever.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::claim::ClaimOutcome;
use super::finder::{self, Amount, JobRequest, WaitHints};
use super::layout::Candidate;
use super::{Job, Queue, SPREAD_LASTS, restored};
use crate::Result;

/// How long the ids of a search are used.
const IDS_MAX_AGE: Duration = Duration::from_secs(1);

/// The fewest ids that a search asks for, and the most without a collision. Between them, it asks for twice what the last search gave.
const FEWEST_IDS: usize = 16;
const MOST_IDS: usize = 448;

/// A collision spreads the dispatchers over this many jobs for each claim of its batch, and each further one over twice as many.
const SPREAD_PER_CLAIM: usize = 56;
const WIDEST_SPREAD: usize = 1024;

pub(super) struct Candidates {
    /// The jobs whose first request has only read them. They come first, also on a store that is slower than [`IDS_MAX_AGE`].
    again: VecDeque<Candidate>,
    free: VecDeque<Candidate>,
    searched: Instant,
    /// How many jobs of the last search were taken.
    taken: usize,
    /// How many batches in a row have lost a claim.
    misses: usize,
    contention: Option<Contention>,
}

#[derive(Clone, Copy)]
struct Contention {
    /// Among how many jobs the next place is chosen.
    spread: usize,
    /// The time of the last collision.
    at: Instant,
}

impl Candidates {
    pub(super) fn new() -> Self {
        Self {
            again: VecDeque::new(),
            free: VecDeque::new(),
            searched: Instant::now(),
            taken: 0,
            misses: 0,
            contention: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.again.is_empty() && self.free.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.again.clear();
        self.free.clear();
    }

    /// Drops the ids that are too old, and returns whether none is left.
    pub(super) fn needs_search(&mut self) -> bool {
        if self.searched.elapsed() >= IDS_MAX_AGE {
            self.free.clear();
        }
        self.is_empty()
    }

    pub(super) async fn search(&mut self, queue: &Queue, has_watch_lock: bool) -> Result<WaitHints> {
        restored::expire_claims(queue, queue.ttl).await?;
        self.contention.take_if(|contention| contention.at.elapsed() >= SPREAD_LASTS);
        let taken = std::mem::take(&mut self.taken);
        self.searched = Instant::now();
        let request = JobRequest {
            number: queue.shared.finder.count_requests(taken as u64),
            has_watch_lock,
            spread: self.contention.map_or(1, |contention| contention.spread),
            misses: self.misses + usize::from(self.contention.is_some()),
            amount: Amount::Many((2 * taken).clamp(FEWEST_IDS, MOST_IDS)),
        };
        let found = finder::find(queue, request).await?;
        self.free = found.candidates;
        Ok(found.hints)
    }

    /// Removes the next jobs to claim. A batch writes a key only once, so it leaves out a job whose lost attempt it finishes.
    pub(super) fn take(&mut self, count: usize, finishes: &[Arc<Job>]) -> Vec<Candidate> {
        let next = std::iter::from_fn(|| self.again.pop_front().or_else(|| self.free.pop_front()));
        let mut ids: HashSet<Arc<str>> = finishes.iter().map(|job| job.id.as_str().into()).collect();
        let taken = Vec::from_iter(next.filter(|it| ids.insert(Arc::clone(&it.id))).take(count));
        self.taken += taken.len();
        taken
    }

    /// Notes the outcomes of a batch's claims.
    pub(super) fn note(&mut self, claims: &[Result<ClaimOutcome>]) {
        let mut is_taken = false;
        let mut is_gone = false;
        for claimed in claims {
            match claimed {
                Ok(ClaimOutcome::NeedsSecondRequest(candidate)) => self.again.push_back(candidate.clone()),
                Ok(ClaimOutcome::Taken) => is_taken = true,
                Ok(ClaimOutcome::Gone) => is_gone = true,
                Ok(ClaimOutcome::Won(_) | ClaimOutcome::Moved) | Err(_) => {}
            }
        }
        if !is_taken && !is_gone {
            self.misses = if claims.is_empty() { self.misses } else { 0 };
            return;
        }
        self.free.clear();
        self.misses += 1;
        // A lone worker must keep the order, and one of its jobs can be gone because a worker has just stopped.
        if is_taken || self.misses > 1 || self.contention.is_some() {
            let doubled = self.contention.map_or(0, |contention| 2 * contention.spread);
            let spread = doubled.max(SPREAD_PER_CLAIM * claims.len()).min(WIDEST_SPREAD);
            self.contention = Some(Contention { spread, at: Instant::now() });
        }
    }
}
