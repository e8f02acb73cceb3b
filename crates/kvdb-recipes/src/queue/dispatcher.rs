//! The claim loop. Each call to `run_until` or `next` has a dispatcher, which finishes completed jobs and claims new ones
//! for all free slots. A *slot* is the capacity to run one job. `run_until` has `concurrency` of them, and `next` has one.
//!
//! With NATIVE_TXN, the finishes and claims are sent as one batch. A batch contains whatever accumulated during the
//! previous request, so no timer is needed to fill it. A busy dispatcher with many slots keeps two batches in flight, so that its work
//! overlaps with the server's. The caller's future polls the dispatcher, so no jobs are claimed while that future is not being polled.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use futures_util::future::{OptionFuture, join};
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use kvdb_core::backend::Backoff;
use kvdb_core::{Error, ErrorKind, Kvdb as _, Result};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::candidates::Candidates;
use super::claim::{ClaimOutcome, Replies, claim_and_finish};
use super::finder::WaitHints;
use super::layout::{Candidate, Slot, key_hash};
use super::throttle::Permits;
use super::waiter::{Heartbeat, Waiter};
use super::{Job, Queue};
use crate::supervisor::{Owned as _, Supervisor};

/// A batch has at most this many finishes, and as many claims. etcd allows 128 operations, including those of one nested
/// transaction.
const MOST_IN_BATCH: usize = 56;

/// The most claims that are sent concurrently without a batch.
const MOST_SINGLE_CLAIMS: usize = 16;

/// The most claims in the first batch, which is sent before any job sizes are known.
const FIRST_CLAIMS: usize = 8;

/// With fewer slots, two small batches cost the server more than their overlap gains.
const FEWEST_SLOTS_TO_OVERLAP: usize = 16;

/// A batch that has been answered.
struct Answered {
    finishes: Vec<Arc<Job>>,
    claims: usize,
    replies: Replies,
}

impl Answered {
    /// Returns how many slots the batch has occupied.
    fn size(&self) -> usize {
        self.finishes.len().max(self.claims)
    }

    fn has_failed(&self) -> bool {
        self.replies.finishes.iter().any(Result::is_err) || self.replies.claims.iter().any(Result::is_err)
    }
}

async fn exchange(queue: &Queue, finishes: Vec<Arc<Job>>, candidates: Vec<Candidate>) -> Answered {
    let claims = candidates.len();
    let replies = claim_and_finish(queue, candidates, finishes.iter().map(|job| job.finish_step()).collect()).await;
    Answered { finishes, claims, replies }
}

/// How the work of a slot has ended.
pub(super) enum SlotEnd {
    /// The dispatcher has to finish the job.
    Done(Arc<Job>),
    /// Nothing is left to write.
    Free,
}

/// The dispatcher's position among the waiting workers. Any failed write resets it to `Busy`, so that a worker that
/// cannot write does not block the others while it retries.
enum Position {
    /// Not queued for the watch lock. Becomes `Idle` when a search finds no job.
    Busy,
    /// Claims nothing until the waiter wakes it, and then becomes `First`.
    Idle(Waiter),
    /// Holds the watch lock. Becomes `Busy` after claiming its jobs, or `Idle` if it finds none.
    First(Waiter),
}

/// Each slot is free, `running` or `done`. A job is claimed only for a slot that is free, or whose finish is in the same batch.
pub(super) struct Dispatcher<'a> {
    queue: &'a Queue,
    supervisor: &'a Supervisor<'a>,
    starts: mpsc::UnboundedSender<Job>,
    ends: mpsc::UnboundedReceiver<SlotEnd>,
    slots: usize,
    running: usize,
    done: VecDeque<Arc<Job>>,
    /// A finish has failed. The dispatcher neither claims nor waits for jobs until that finish has succeeded or its job is lost.
    is_retrying_finish: bool,
    candidates: Candidates,
    /// `None` unless the queue has a rate limit.
    permits: Option<Permits<'a>>,
    position: Position,
    heartbeat: Heartbeat,
    hints: WaitHints,
    /// The most claims in the next batch, estimated from the sizes of the last jobs claimed.
    most_claims: usize,
    /// The next batch has at most this many finishes, and as many claims. The server's limits can be lower than the
    /// handle assumes, so this limit is halved when a batch is too large, and grows by one after each full batch.
    batch_limit: usize,
    has_logged_rejection: bool,
    /// When the backoff after a failed claim ends. Jobs are still finished in the meantime.
    paused_until: Option<Instant>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(
        queue: &'a Queue,
        supervisor: &'a Supervisor<'a>,
        starts: mpsc::UnboundedSender<Job>,
        ends: mpsc::UnboundedReceiver<SlotEnd>,
    ) -> Self {
        Self {
            queue,
            supervisor,
            starts,
            ends,
            slots: if queue.is_supervised { queue.concurrency } else { 1 },
            running: 0,
            done: VecDeque::new(),
            is_retrying_finish: false,
            candidates: Candidates::new(queue),
            permits: queue.throttle.as_ref().map(Permits::new),
            position: Position::Busy,
            heartbeat: Heartbeat::default(),
            hints: WaitHints::default(),
            most_claims: FIRST_CLAIMS,
            batch_limit: MOST_IN_BATCH,
            has_logged_rejection: false,
            paused_until: None,
        }
    }

    /// Runs until the call has stopped, and all its slots are free.
    pub(super) async fn run(mut self) -> Result<()> {
        self.queue.shared.sweeper.start(self.queue);
        self.queue.shared.mover.start(self.queue);
        self.heartbeat.clone().during(self.dispatch()).await
    }

    async fn dispatch(&mut self) -> Result<()> {
        let mut claim_backoff = Backoff::new();
        let mut finish_backoff = Backoff::new();
        loop {
            self.collect_ends();
            self.paused_until.take_if(|until| *until <= Instant::now());
            let is_stopping = self.supervisor.is_stopping();
            let lacks_permit = self.permits.as_ref().is_some_and(Permits::is_pending);
            let is_paused = self.paused_until.is_some() || self.is_retrying_finish || lacks_permit;
            let may_claim = !is_stopping && !is_paused && !matches!(self.position, Position::Idle(_));
            let result = if may_claim && self.running < self.slots {
                self.finish_and_claim().await.inspect(|()| claim_backoff.reset())
            } else if !self.done.is_empty() {
                if let Err(error) = self.finish().await {
                    self.supervisor.tolerate(error)?;
                    finish_backoff.pause().await;
                }
                continue;
            } else if may_claim && self.hints.must_search_again && self.queue.is_supervised {
                // Even without a free slot, keep moving a full group's backlog out of the way of the jobs behind it.
                self.candidates.forget();
                self.candidates.search(self.queue, false).await.map(|hints| self.hints = hints)
            } else if is_stopping && !matches!(self.position, Position::Busy) {
                self.leave().await;
                continue;
            } else if is_stopping && self.running == 0 {
                return Ok(());
            } else {
                self.wait(is_stopping).await
            };
            if let Err(error) = result {
                // `next` has no jobs to finish during a pause, so it starts again with a new dispatcher.
                if !self.queue.is_supervised {
                    return Err(error);
                }
                self.paused_until = Instant::now().checked_add(claim_backoff.next_after(&error));
                self.position = Position::Busy;
                self.candidates.clear();
                self.permits.iter_mut().for_each(Permits::clear);
                // Retry the finishes alone, since the store may have rejected their batch only because of its claims.
                let _ = self.finish().await;
                if !self.supervisor.is_stopping() {
                    self.supervisor.tolerate(error)?;
                }
            }
        }
    }

    /// Waits until a slot ends, a job may be free, a permit arrives, the backoff is over, or the call stops.
    async fn wait(&mut self, is_stopping: bool) -> Result<()> {
        let pause = self.paused_until.filter(|_| !is_stopping);
        let pause = pause.map(|until| self.supervisor.pause(until.saturating_duration_since(Instant::now())));
        let woken = match &mut self.position {
            Position::Idle(waiter) => Some(waiter.wait(self.queue, self.hints)),
            Position::Busy | Position::First(_) => None,
        };
        let permits = self.permits.as_mut().filter(|permits| permits.is_pending() && !is_stopping);
        let end = tokio::select! {
            biased;
            Some(end) = self.ends.recv() => Some(end),
            () = self.supervisor.stopped(), if !is_stopping => return Ok(()),
            Some(paused) = OptionFuture::from(pause) => return paused,
            Some(received) = OptionFuture::from(permits.map(Permits::receive)) => return received,
            Some(woken) = OptionFuture::from(woken) => woken.map(|()| None)?,
        };
        match end {
            Some(end) => self.note_end(end),
            None => self.position = self.take_waiter().map_or(Position::Busy, Position::First),
        }
        Ok(())
    }

    fn collect_ends(&mut self) {
        while let Ok(end) = self.ends.try_recv() {
            self.note_end(end);
        }
    }

    fn note_end(&mut self, end: SlotEnd) {
        self.running -= 1;
        if let SlotEnd::Done(job) = end {
            self.done.push_back(job);
        }
    }

    fn take_waiter(&mut self) -> Option<Waiter> {
        match std::mem::replace(&mut self.position, Position::Busy) {
            Position::Idle(waiter) | Position::First(waiter) => Some(waiter),
            Position::Busy => None,
        }
    }

    async fn leave(&mut self) {
        OptionFuture::from(self.take_waiter().map(Waiter::leave)).await;
    }

    async fn finish(&mut self) -> Result<()> {
        let finishes = self.take_finishes(MOST_IN_BATCH);
        self.send(finishes, Vec::new()).await
    }

    async fn finish_and_claim(&mut self) -> Result<()> {
        let sends_batches = self.queue.batch_store().is_some();
        let needs_search = self.candidates.needs_search();
        if !sends_batches || (needs_search && self.done.iter().any(|job| job.slot().is_some())) {
            // Finish first, so that the search finds the finished jobs' slots free, and the claims can reuse their leases. On ZooKeeper,
            // each lease is a connection.
            self.finish().await?;
        }
        if self.candidates.needs_search() {
            let has_watch_lock = matches!(self.position, Position::First(_));
            self.hints = self.candidates.search(self.queue, has_watch_lock).await?;
            if self.candidates.is_empty() {
                self.permits.iter_mut().for_each(Permits::clear);
                if self.hints.must_search_again {
                    return self.finish().await;
                }
                let waiter = self.take_waiter().unwrap_or_else(|| Waiter::enter(self.queue, &self.heartbeat));
                self.position = Position::Idle(waiter);
                return Ok(());
            }
        }
        if self.supervisor.is_stopping() {
            return Ok(());
        }
        let mut most = if sends_batches { self.most_in_batch() } else { MOST_SINGLE_CLAIMS };
        if let Some(permits) = &mut self.permits {
            most = permits.hold_or_request(most.min(self.slots - self.running).min(self.candidates.len()));
            if most == 0 {
                self.candidates.forget();
                return Ok(());
            }
        } else if sends_batches && self.slots >= FEWEST_SLOTS_TO_OVERLAP && matches!(self.position, Position::Busy) {
            return self.overlap_batches().await;
        }
        let finishes = if sends_batches { self.take_finishes(MOST_IN_BATCH) } else { Vec::new() };
        let free = self.slots.saturating_sub(self.running + self.done.len());
        let candidates = self.candidates.take(free.min(self.most_claims).min(most).min(self.batch_limit), &finishes);
        // In a burst, the next waiter gets the lock while this one claims.
        let early = if self.candidates.is_empty() { None } else { self.take_waiter() };
        let running = self.running;
        join(self.send(finishes, candidates), OptionFuture::from(early.map(Waiter::leave))).await.0?;
        // Give up the watch lock, so that jobs arriving one at a time go to the waiting workers in turn.
        if self.running > running && (self.hints.has_other_waiters || self.running == self.slots) {
            self.leave().await;
        }
        Ok(())
    }

    /// Sends batches for half of the slots each, two at a time, until the known candidates run out. No batch is in flight afterwards,
    /// because a search would list its jobs as waiting.
    async fn overlap_batches(&mut self) -> Result<()> {
        let most = self.slots.div_ceil(2).min(self.most_in_batch());
        let mut in_flight = FuturesOrdered::new();
        let mut occupied = 0;
        loop {
            self.collect_ends();
            let may_send = in_flight.len() < 2 && !self.supervisor.is_stopping();
            if may_send && !self.candidates.is_empty() && self.running + occupied < self.slots {
                let finishes = self.take_finishes(most);
                let free = self.slots.saturating_sub(self.running + self.done.len() + occupied);
                let candidates =
                    self.candidates.take(free.min(self.most_claims).min(most).min(self.batch_limit), &finishes);
                occupied += finishes.len().max(candidates.len());
                in_flight.push_back(exchange(self.queue, finishes, candidates));
                continue;
            }
            let answered = tokio::select! {
                biased;
                answered = in_flight.next() => answered,
                Some(end) = self.ends.recv(), if may_send => {
                    self.note_end(end);
                    continue;
                }
            };
            let Some(answered) = answered else { return Ok(()) };
            if answered.has_failed() {
                // Settling a failure can take a TTL, so the other batch goes first.
                let other = match in_flight.next().await {
                    Some(other) => self.settle(other).await,
                    None => Ok(()),
                };
                return self.settle(answered).await.and(other);
            }
            occupied -= answered.size();
            self.settle(answered).await?;
            // This drops stale candidates.
            self.candidates.needs_search();
        }
    }

    fn most_in_batch(&self) -> usize {
        let limits = self.queue.kv.limits();
        (limits.batch_ops * MOST_IN_BATCH / 128).min(limits.leases_per_batch).clamp(1, MOST_IN_BATCH)
    }

    /// Returns the size limit that applies separately to a batch's finished jobs and to its claimed jobs. Redis reads both.
    fn most_bytes(&self) -> usize {
        self.queue.kv.limits().batch_bytes / 2
    }

    /// Removes the jobs that fit into one batch from `done`, but no more than `most`.
    fn take_finishes(&mut self, most: usize) -> Vec<Arc<Job>> {
        let most = if self.queue.batch_store().is_some() { self.most_in_batch().min(most) } else { most };
        let most_bytes = self.most_bytes();
        let mut bytes = 0;
        // `done` can contain both a lost attempt and the next attempt of one job, but a transaction may write each key
        // only once. A lost attempt's slot can have a new holder too. After an import, two jobs can share the entry for a key.
        let mut ids = HashSet::new();
        let fitting = self.done.iter().take(most.min(self.batch_limit)).take_while(|job| {
            bytes += job.value.len();
            let mut names = [key_hash(&job.id).unwrap_or(&job.id)].into_iter().chain(job.slot().map(Slot::name));
            (ids.is_empty() || bytes <= most_bytes) && names.all(|name| ids.insert(name))
        });
        let count = fitting.count();
        self.done.drain(..count).collect()
    }

    async fn send(&mut self, finishes: Vec<Arc<Job>>, candidates: Vec<Candidate>) -> Result<()> {
        let answered = exchange(self.queue, finishes, candidates).await;
        self.settle(answered).await
    }

    /// Starts the jobs that a batch has claimed. If several parts have failed, returns one of their errors.
    async fn settle(&mut self, answered: Answered) -> Result<()> {
        let size = answered.size();
        let Answered { finishes, claims, replies } = answered;
        let is_alone = finishes.len() + claims == 1;
        let mut failure = None;
        let queued = self.done.len();
        for (job, reply) in finishes.into_iter().zip(replies.finishes) {
            match job.note_finish(reply).await {
                Ok(()) => Job::keep_lease_of(job),
                Err(error) => {
                    failure = Some(error);
                    if job.may_be_finished() { self.done.push_back(job) } else { job.mark_lost() }
                }
            }
        }
        // Failed finishes are requeued behind those that did not fit into this batch, so the flag stays set until `done`
        // is empty.
        self.is_retrying_finish = self.done.len() > queued || (self.is_retrying_finish && !self.done.is_empty());
        self.candidates.note(self.queue, &replies.claims);
        let mut largest = None;
        for claimed in replies.claims {
            match claimed {
                Ok(ClaimOutcome::Won(claim)) => {
                    let turn = self.permits.as_mut().map(Permits::spend);
                    // `run_until` waits for the turn in the job's slot. `next` waits here, so that dropping it gives the job back.
                    let is_in_time = match turn {
                        Some(Some(turn)) => self.queue.is_supervised || turn.arrive().await,
                        Some(None) => false,
                        None => true,
                    };
                    if !is_in_time {
                        continue;
                    }
                    let mut job = claim.into_job()?;
                    job.turn = turn.flatten();
                    largest = largest.max(Some(job.value.len()));
                    self.running += usize::from(self.starts.send(job).is_ok());
                }
                Ok(_) => {}
                Err(error) => failure = Some(error),
            }
        }
        if let Some(largest) = largest {
            self.most_claims = (self.most_bytes() / largest.max(1)).clamp(1, self.most_claims.min(MOST_IN_BATCH) * 2);
        }
        let Some(error) = failure else {
            self.batch_limit = MOST_IN_BATCH.min(self.batch_limit.max(size + 1));
            return Ok(());
        };
        self.position = Position::Busy;
        replies.giving_back.wait().await;
        Err(self.shrink_batch(error, size, is_alone))
    }

    /// Shrinks later batches if this one was too large or timed out. That can happen because a job's size is unknown
    /// until it is claimed.
    fn shrink_batch(&mut self, error: Error, size: usize, is_alone: bool) -> Error {
        let is_too_large = matches!(error.kind(), ErrorKind::TooLarge { .. });
        if is_too_large || error == ErrorKind::Timeout {
            self.most_claims = 1;
        }
        if is_alone || !is_too_large {
            return error;
        }
        self.batch_limit = (size / 2).max(1);
        if !std::mem::replace(&mut self.has_logged_rejection, true) {
            let queue = &self.queue.name;
            tracing::warn!(event = "batch_rejected", queue, %error, "the store rejected a batch of jobs; sending smaller ones");
        }
        Error::new(ErrorKind::Contention, "a batch is too large").with_source(error)
    }
}
