//! The free jobs that a dispatcher has read, and its way around other dispatchers.
//!
//! Dispatchers that all claim at the head of the queue lose most of their claims. After a collision, each one therefore goes on
//! at a random place among the first free jobs. Every one of those jobs is equally likely to be next, so none is passed for ever.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::claim::{Candidate, Claimed};
use super::head::{Ask, Outlook};
use super::{Job, Queue, SPREAD_LASTS};
use crate::Result;

/// How long the ids of a look are used.
const LOOK_LASTS: Duration = Duration::from_secs(1);

/// The fewest ids that a look asks for, and the most without a collision. Between them, it asks for twice what the last look gave.
const FEWEST_IDS: usize = 16;
const MOST_IDS: usize = 448;

/// A collision spreads the dispatchers over this many jobs for each claim of its batch, and each further one over twice as many.
const SPREAD_PER_CLAIM: usize = 56;
const WIDEST_SPREAD: usize = 1024;

pub(super) struct Backlog {
    /// The jobs whose first request has only read them. They come first, also on a store that is slower than [`LOOK_LASTS`].
    again: VecDeque<Candidate>,
    free: VecDeque<Candidate>,
    looked: Instant,
    /// How many jobs of the last look were taken.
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

impl Backlog {
    pub(super) fn new() -> Self {
        Self {
            again: VecDeque::new(),
            free: VecDeque::new(),
            looked: Instant::now(),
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
    pub(super) fn needs_look(&mut self) -> bool {
        if self.looked.elapsed() >= LOOK_LASTS {
            self.free.clear();
        }
        self.is_empty()
    }

    pub(super) async fn look(&mut self, queue: &Queue, is_first: bool) -> Result<Outlook> {
        queue.expire_restored_claims(queue.ttl).await?;
        self.contention.take_if(|contention| contention.at.elapsed() >= SPREAD_LASTS);
        let taken = std::mem::take(&mut self.taken);
        self.looked = Instant::now();
        let ask = Ask {
            ticket: queue.shared.draw_tickets(taken as u64),
            is_first,
            spread: self.contention.map_or(1, |contention| contention.spread),
            misses: self.misses + usize::from(self.contention.is_some()),
            run: Some((2 * taken).clamp(FEWEST_IDS, MOST_IDS)),
        };
        let look = queue.look(ask).await?;
        self.free = look.free;
        Ok(look.outlook)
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
    pub(super) fn note(&mut self, claims: &[Result<Claimed>]) {
        let mut is_taken = false;
        let mut is_gone = false;
        for claimed in claims {
            match claimed {
                Ok(Claimed::Again(candidate)) => self.again.push_back(candidate.clone()),
                Ok(Claimed::Taken) => is_taken = true,
                Ok(Claimed::Gone) => is_gone = true,
                _ => {}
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
