//! Sends the claims and finishes of a dispatcher.
//!
//! The first request assumes that the job has never been tried. If it has, the reply contains its attempt count, and a
//! second request claims the job provided that the count is unchanged. A parked job also needs two requests: one reads
//! it, and the other claims and moves it.
//!
//! The store has to parse the reads that explain a lost claim even if the claim wins. A worker that keeps winning therefore
//! leaves them out, and repeats a lost claim with them.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures_util::future::join_all;
use kvdb_core::backend::Backoff;
use kvdb_core::for_recipes::{BeforeWrite, HeldKey, ToTheEnd, process_id};
use kvdb_core::{
    Bytes, CallOptions, Error, ErrorKind, Fence, KvPair, KvdbExt as _, Result, Retry, Txn, TxnOp, TxnReply, TxnResult,
};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::layout::{
    Candidate, ClaimReply, Directory, FailedAttempt, LastFailure, Layout, Line, ParkedReply, Parking, Pause, Tries,
};
use super::leases::{self, ClaimLease};
use super::outcome::{log_if_failed, report_buried};
use super::{Job, Queue, groups};
use crate::supervisor::can_pass;

pub(super) enum ClaimOutcome {
    Won(Box<WonClaim>),
    /// The job may be waiting, and the candidate has what the next request needs.
    NeedsSecondRequest(Candidate),
    /// Another worker was faster.
    Taken,
    /// The job is finished, parked or dead.
    Gone,
    /// The job must not run now, and this worker has moved it instead.
    Moved,
    /// The queue is paused.
    Paused,
}

/// A request for one job.
enum SentRequest {
    /// Reads a parked job.
    Read(Candidate),
    Claim(Box<SentClaim>),
}

/// A claim that the store may have applied. If this is dropped while it still owns the lease, the job never reached a
/// worker, and is given back without counting the attempt.
struct SentClaim {
    queue: Queue,
    candidate: Candidate,
    /// `None` once the lease has passed to the job, or the claim has certainly failed.
    lease: Option<ClaimLease>,
    before: BeforeWrite,
    _claiming: Arc<()>,
}

/// A claim that the store has confirmed. Dropping it gives the job back.
pub(super) struct WonClaim {
    sent: SentClaim,
    value: Bytes,
    fence: Fence,
    held_key: HeldKey,
}

impl WonClaim {
    pub(super) fn into_job(mut self) -> Result<Job> {
        let lease = self.sent.lease.take().ok_or_else(mismatched)?;
        Ok(Job::new(&self.sent.queue, &self.sent.candidate, self.value, lease, self.fence, self.held_key))
    }
}

/// The replies to [`claim_and_finish`].
pub(super) struct Replies {
    /// In the order of the finishes.
    pub(super) finishes: Vec<Result<TxnReply>>,
    pub(super) claims: Vec<Result<ClaimOutcome>>,
    pub(super) giving_back: GivingBack,
}

/// The tasks that give back the claims whose outcome is unknown.
pub(super) struct GivingBack(Vec<JoinHandle<()>>);

impl GivingBack {
    /// Waits until the jobs have been given back, so that they keep their positions when the worker claims again. This
    /// can take a TTL, so the worker must release the watch lock first.
    pub(super) async fn wait(self) {
        join_all(self.0).await;
    }
}

/// Claims `candidates` and sends `finishes`, in one request if possible. Each claim and each finish can fail independently.
///
/// # Cancel safety
/// If the future is dropped, a request in flight runs to completion, and the jobs that it claimed are given back.
pub(super) async fn claim_and_finish(queue: &Queue, candidates: Vec<Candidate>, finishes: Vec<Txn>) -> Replies {
    let finish_count = finishes.len();
    let mut parts = finishes;
    let mut claims = Vec::new();
    let mut requests = Vec::new();
    for prepared in join_all(candidates.into_iter().map(|candidate| prepare(queue, candidate))).await {
        match prepared {
            Ok(ControlFlow::Continue((request, txn))) => {
                requests.push(request);
                parts.push(txn);
            }
            Ok(ControlFlow::Break(outcome)) => claims.push(Ok(outcome)),
            Err(error) => claims.push(Err(error)),
        }
    }
    let runtime = queue.kv.engine().runtime();
    let queue = queue.clone();
    let sending = |_| async move {
        let mut finishes = send(&queue, parts).await;
        let replies = finishes.split_off(finish_count);
        let mut giving_back = Vec::new();
        for (request, reply) in requests.iter_mut().zip(&replies) {
            if let (SentRequest::Claim(claim), Err(error)) = (request, reply)
                && error.retry() == Retry::Ambiguous
            {
                giving_back.extend(claim.give_back());
            }
        }
        let replies = requests.into_iter().zip(replies);
        claims.extend(join_all(replies.map(|(request, reply)| request.settle(&queue, reply))).await);
        Replies { finishes, claims, giving_back: GivingBack(giving_back) }
    };
    ToTheEnd::new(runtime, sending).await
}

/// Returns the next request for a job with its transaction, or moves a job that must not run now.
async fn prepare(queue: &Queue, candidate: Candidate) -> Result<ControlFlow<ClaimOutcome, (SentRequest, Txn)>> {
    let layout = queue.layout();
    let attempts = candidate.attempts();
    if queue.retry_policy().is_exhausted(&candidate) {
        return bury_waiting(queue, &candidate).await.map(ControlFlow::Break);
    }
    // The job may be crashing its workers. A backoff separates it from the jobs that were running alongside it.
    if queue.is_supervised && attempts > 1 && candidate.has_expired() {
        let reason = &last_reason(queue, &candidate).await?;
        let parking = |value| {
            let length = queue.retry_policy().pause_after(attempts, queue.kv.engine().random());
            let pause = Pause::Backoff { length, reason };
            layout.park(Parking { id: &candidate.id, value, attempts, pause, now: queue.now() })
        };
        return move_waiting(queue, &candidate, parking).await.map(ControlFlow::Break);
    }
    if candidate.needs_reading() {
        let txn = layout.read_parked(&candidate);
        return Ok(ControlFlow::Continue((SentRequest::Read(candidate), txn)));
    }
    let mut lease = leases::take(queue).await?;
    match &candidate.slot {
        Some(slot) => (lease.set_keys)(&[&candidate.id, slot.name()]),
        None => (lease.set_keys)(&[&candidate.id]),
    }
    let txn = layout.claim(&candidate, &lease.kept.id, &queue.worker_id.clone().unwrap_or_else(process_id));
    let claim = SentClaim {
        queue: queue.clone(),
        candidate,
        lease: Some(lease),
        before: queue.kv.engine().before_write(queue.ttl),
        _claiming: Arc::clone(&queue.shared.claiming),
    };
    Ok(ControlFlow::Continue((SentRequest::Claim(Box::new(claim)), txn)))
}

/// Runs conditional transactions on disjoint keys, in one batch if possible and otherwise concurrently. Returns a reply
/// for each.
async fn send(queue: &Queue, parts: Vec<Txn>) -> Vec<Result<TxnReply>> {
    let count = parts.len();
    let Some(store) = queue.batch_store().filter(|_| count > 1) else {
        return join_all(parts.into_iter().map(|txn| queue.commit(txn))).await;
    };
    let replies = store.txn_opts(Layout::batch(parts), CallOptions::default()).await;
    let mut replies = replies.map(|reply| reply.results.into_iter());
    let next = |_| match replies.as_mut().map(Iterator::next) {
        Ok(Some(TxnResult::Nested(reply))) => Ok(reply),
        Ok(_) => Err(mismatched()),
        Err(error) => Err(error.duplicate()),
    };
    (0..count).map(next).collect()
}

/// Moves a waiting job that has no attempt left to the dead jobs.
async fn bury_waiting(queue: &Queue, candidate: &Candidate) -> Result<ClaimOutcome> {
    let reason = &last_reason(queue, candidate).await?;
    let failure = FailedAttempt { attempt: candidate.attempts(), at: queue.now(), reason };
    let burial = |value| queue.layout().bury(&candidate.id, value, failure);
    let outcome = move_waiting(queue, candidate, burial).await?;
    if matches!(outcome, ClaimOutcome::Moved) {
        report_buried(queue, &candidate.id, reason);
    }
    Ok(outcome)
}

/// Returns why the last attempt of a waiting job has failed.
async fn last_reason(queue: &Queue, candidate: &Candidate) -> Result<String> {
    let attempts = candidate.attempts();
    let why = queue.kv.get(&queue.layout().key(Directory::Reasons, &candidate.id)).await?;
    let failure = why.as_ref().map(LastFailure::read).filter(|failure| failure.attempt == Some(attempts));
    Ok(match failure.and_then(|failure| failure.reason) {
        Some(reason) => reason,
        None if candidate.has_expired() => {
            format!("the claim of attempt {attempts} expired, for example because its worker crashed")
        }
        None => format!("it has had {attempts} attempts, and the worker that found it allows no more"),
    })
}

/// Reads a job's value, passes it to `writes`, and commits the result if the job is still waiting.
async fn move_waiting(
    queue: &Queue,
    candidate: &Candidate,
    writes: impl FnOnce(Bytes) -> Vec<TxnOp>,
) -> Result<ClaimOutcome> {
    let Some(job) = queue.kv.get(&candidate.key(queue.layout())).await? else { return Ok(gone(queue, candidate)) };
    commit_move(queue, candidate, queue.layout().move_waiting(candidate, writes(job.value))).await
}

async fn commit_move(queue: &Queue, candidate: &Candidate, transition: Txn) -> Result<ClaimOutcome> {
    if !queue.commit(transition).await?.succeeded {
        return Ok(ClaimOutcome::Taken);
    }
    queue.shared.finder.forget(candidate.key(queue.layout()));
    Ok(ClaimOutcome::Moved)
}

fn gone(queue: &Queue, candidate: &Candidate) -> ClaimOutcome {
    queue.shared.finder.forget(candidate.key(queue.layout()));
    ClaimOutcome::Gone
}

/// Retries a write that ends a claim, as long as its error is transient. Gives up after one TTL, because the write itself
/// may be causing the error.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(queue: &Queue, write: impl Fn() -> F) -> Result<T> {
    let began = Instant::now();
    Backoff::retry(write, |error| can_pass(&queue.kv, error) && began.elapsed() < queue.ttl).await
}

impl SentRequest {
    async fn settle(self, queue: &Queue, reply: Result<TxnReply>) -> Result<ClaimOutcome> {
        match self {
            Self::Claim(claim) => claim.settle(reply).await,
            Self::Read(candidate) => match ParkedReply::read(queue.layout(), &reply?) {
                Some(reply) => settle_read(queue, candidate, reply).await,
                None => Ok(gone(queue, &candidate)),
            },
        }
    }
}

async fn settle_read(queue: &Queue, mut candidate: Candidate, reply: ParkedReply) -> Result<ClaimOutcome> {
    if reply.has_claim {
        return commit_move(queue, &candidate, queue.layout().merge(&candidate, reply.value)).await;
    }
    candidate.set_parked_value(reply.value);
    candidate.tries = reply.tries;
    Ok(ClaimOutcome::NeedsSecondRequest(candidate))
}

impl SentClaim {
    async fn settle(mut self, reply: Result<TxnReply>) -> Result<ClaimOutcome> {
        let has_won = reply.as_ref().is_ok_and(|reply| reply.succeeded);
        // A batch fails as a whole if one of its leases has ended.
        let may_have_ended = reply.as_ref().is_err_and(|error| *error == ErrorKind::LeaseNotFound);
        if let Some(lease) = self.lease.take_if(|_| !has_won).filter(|_| !may_have_ended) {
            leases::keep(&self.queue, lease);
        }
        let reply = reply?;
        match ClaimReply::read(self.queue.layout(), &self.candidate, &reply).ok_or_else(mismatched)? {
            ClaimReply::Won { claim, value } => self.confirm(claim, value).await,
            ClaimReply::Paused => {
                self.queue.shared.finder.note_pause();
                Ok(ClaimOutcome::Paused)
            }
            ClaimReply::Claimed => Ok(ClaimOutcome::Taken),
            ClaimReply::Unclaimed { tries } => Ok(self.compare_tries(tries)),
            ClaimReply::Unexplained => Ok(ClaimOutcome::NeedsSecondRequest(self.candidate.clone())),
        }
    }

    /// Determines why claiming an unclaimed job failed, by comparing the `tries` in the reply with those that the worker
    /// assumed.
    fn compare_tries(&self, found: Option<Tries>) -> ClaimOutcome {
        let Self { queue, candidate, .. } = self;
        match (&candidate.tries, found) {
            (None, Some(found)) if !candidate.is_parked() => {
                let mut candidate = candidate.clone();
                candidate.tries = Some(found);
                ClaimOutcome::NeedsSecondRequest(candidate)
            }
            (Some(assumed), Some(found)) if found.revision != assumed.revision => ClaimOutcome::Taken,
            (None | Some(_), None | Some(_)) => gone(queue, candidate),
        }
    }

    async fn confirm(self, claim: &KvPair, value: Bytes) -> Result<ClaimOutcome> {
        if self.candidate.is_parked() {
            self.queue.shared.finder.forget(self.candidate.key(self.queue.layout()));
        }
        if let Some(line) = Line::of(&self.candidate.id).filter(|_| self.candidate.ends_its_line) {
            // If this fails, a later search closes the line.
            let _ = Box::pin(groups::close_if_empty(&self.queue, &line)).await;
        }
        let engine = self.queue.kv.engine();
        let fence = engine.fence(claim)?;
        let lease = self.lease.as_ref().ok_or_else(mismatched)?;
        let held_key = engine.held_key(&lease.kept.id, &fence, self.before).await;
        if held_key.is_lost() {
            return Err(Error::new(ErrorKind::LockLost, "the store may have lost the claim"));
        }
        Ok(ClaimOutcome::Won(Box::new(WonClaim { sent: self, value, fence, held_key })))
    }

    /// Spawns a task that gives the job back. Returns `None` if this claim no longer owns its lease.
    fn give_back(&mut self) -> Option<JoinHandle<()>> {
        let lease = self.lease.take()?;
        let queue = self.queue.clone();
        let id = self.candidate.id.to_string();
        let txn = queue.layout().give_back_unconfirmed(&self.candidate, &lease.kept.id);
        Some(self.queue.kv.engine().runtime().spawn(async move {
            let given_back = retry(&queue, || queue.commit(txn.clone())).await;
            log_if_failed(&given_back, "give_back", &queue, &id);
            // Dropping the lease revokes it, which frees the job even if that write failed or the claim is still in flight.
            drop(lease);
        }))
    }
}

impl Drop for SentClaim {
    fn drop(&mut self) {
        self.give_back();
    }
}

fn mismatched() -> Error {
    Error::new(ErrorKind::Internal, "the reply does not fit the claim").with_retry(Retry::Ambiguous)
}
