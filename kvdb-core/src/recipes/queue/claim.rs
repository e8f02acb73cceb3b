//! Claims, for [`Queue::next`] and for the dispatcher.
//!
//! The first request for a job assumes that it was never tried. If it was, the reply has its `tries`, and a second request
//! claims it on the condition that they are unchanged. A parked job needs two requests as well: one reads it, and one moves it.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures_util::future::{OptionFuture, join_all};
use tokio::time::Instant;

use super::leases::ClaimLease;
use super::parked::FAILED_JOBS;
use super::tries::Tries;
use super::{Job, Queue, TRIES};
use crate::backend::Backoff;
use crate::engine::for_recipes::{HeldKey, ToTheEnd};
use crate::recipes::supervisor::can_pass;
use crate::{
    Bytes, CallOptions, Compare, Error, ErrorKind, Fence, KvPair, Kvdb as _, KvdbExt as _, Result, Retry, Txn, TxnOp,
    TxnReply, TxnResult, txn,
};

/// A job that was free when the worker looked.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) id: Arc<str>,
    /// `None` until a request has found that the job was tried.
    tries: Option<Tries>,
    /// `None` for a job in `jobs/`.
    parked: Option<Box<Parked>>,
}

#[derive(Clone, Debug)]
struct Parked {
    key: String,
    /// Sorts the job among the ids in `jobs/`.
    position: String,
    /// `None` until a request has read it.
    value: Option<Bytes>,
}

impl Candidate {
    pub(super) fn new(id: &str) -> Self {
        Self { id: id.into(), tries: None, parked: None }
    }

    pub(super) fn parked(id: &str, key: &str, position: &str) -> Self {
        let parked = Parked { key: key.to_owned(), position: position.to_owned(), value: None };
        Self { parked: Some(Box::new(parked)), ..Self::new(id) }
    }

    pub(super) fn position(&self) -> &str {
        self.parked.as_ref().map_or(&self.id, |parked| &parked.position)
    }

    pub(super) fn key(&self, queue: &Queue) -> String {
        self.parked.as_ref().map_or_else(|| queue.key("jobs", &self.id), |parked| parked.key.clone())
    }

    pub(super) fn tried(&self) -> u32 {
        self.tries.as_ref().map_or(0, |tries| tries.count)
    }

    /// Returns whether the last attempt has ended because its claim has expired.
    pub(super) fn has_expired(&self) -> bool {
        self.parked.is_none() && self.tries.as_ref().is_some_and(|tries| !tries.is_given_back)
    }

    fn needs_reading(&self) -> bool {
        self.parked.as_ref().is_some_and(|parked| parked.value.is_none())
    }
}

/// The outcome of a claim.
pub(super) enum Claimed {
    Won(Box<WonClaim>),
    /// The job is free, and the candidate now has what its claim needs.
    Again(Candidate),
    /// Another worker was faster.
    Taken,
    /// The job is finished or dead.
    Gone,
    /// The job is dead now, or has got its backoff.
    Moved,
}

/// A claim that the store may have. If it is dropped with its lease, its job has reached no worker. The job is then given back
/// without a counted attempt.
struct SentClaim {
    queue: Queue,
    candidate: Candidate,
    /// `None` for the request that only reads a parked job.
    lease: Option<ClaimLease>,
    /// The epoch of the store before the claim was sent.
    epoch: u64,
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
        let SentClaim { queue, candidate, .. } = &self.sent;
        let job = (candidate.id.to_string(), self.value);
        Ok(Job::new(queue, job, candidate.tried() + 1, lease, self.fence, self.held_key))
    }
}

/// The replies to [`Queue::claim`].
pub(super) struct Replies {
    /// In the order of the finishes.
    pub(super) finishes: Vec<Result<TxnReply>>,
    pub(super) claims: Vec<Result<Claimed>>,
}

impl Queue {
    /// Claims jobs, and sends the transactions that finish others with the same request. Each of them can fail alone.
    ///
    /// # Cancel safety
    /// A request that was sent runs to its end, and the jobs that it has claimed are given back.
    pub(super) async fn claim(&self, candidates: Vec<Candidate>, mut finishes: Vec<Txn>) -> Replies {
        let mut claims = Vec::new();
        let mut sent = Vec::new();
        for prepared in join_all(candidates.into_iter().map(|candidate| self.prepare(candidate))).await {
            match prepared {
                Ok(ControlFlow::Continue(claim)) => sent.push(claim),
                Ok(ControlFlow::Break(claimed)) => claims.push(Ok(claimed)),
                Err(error) => claims.push(Err(error)),
            }
        }
        let queue = self.clone();
        let request = |_| async move {
            let count = finishes.len();
            finishes.extend(sent.iter().map(SentClaim::transaction));
            let mut finishes = queue.send(finishes).await;
            let replies = sent.into_iter().zip(finishes.split_off(count));
            claims.extend(join_all(replies.map(|(claim, reply)| claim.settle(reply))).await);
            Replies { finishes, claims }
        };
        ToTheEnd::new(self.kv.engine().runtime(), request).await
    }

    /// Returns a claim that is ready to be sent, or moves a job that must not run now.
    async fn prepare(&self, candidate: Candidate) -> Result<ControlFlow<Claimed, SentClaim>> {
        let tried = candidate.tried();
        if tried >= self.tries.unwrap_or(TRIES) {
            return self.bury_free(&candidate).await.map(ControlFlow::Break);
        }
        // The job may crash its workers. Its backoff separates it from the jobs that ran beside it.
        if self.is_supervised && tried > 1 && candidate.has_expired() {
            let parking = |value| self.parking(FAILED_JOBS, &candidate.id, value, tried, self.retry_pause(tried));
            return self.move_free(&candidate, parking).await.map(ControlFlow::Break);
        }
        let mut lease = if candidate.needs_reading() { None } else { Some(self.take_lease().await?) };
        if let Some(lease) = &mut lease {
            (lease.set_job)(Some(&candidate.id));
        }
        Ok(ControlFlow::Continue(SentClaim {
            queue: self.clone(),
            candidate,
            lease,
            epoch: self.kv.engine().recovery().map_or(0, |recovery| recovery.epoch),
            _claiming: Arc::clone(&self.shared.claiming),
        }))
    }

    /// Runs transactions that have conditions and share no key: in one request with NATIVE_TXN, and otherwise concurrently.
    /// Returns a reply for each.
    async fn send(&self, parts: Vec<Txn>) -> Vec<Result<TxnReply>> {
        let send = |txn| self.kv.txn_opts(txn, CallOptions::default());
        let count = parts.len();
        if count <= 1 || !self.is_native() {
            return join_all(parts.into_iter().map(send)).await;
        }
        let then = parts.into_iter().map(|part| TxnOp::Nested(Box::new(part))).collect();
        let replies = send(Txn { then, ..Txn::default() }).await;
        let mut replies = replies.map(|reply| reply.results.into_iter());
        let next = |_| match replies.as_mut().map(Iterator::next) {
            Ok(Some(TxnResult::Nested(reply))) => Ok(reply),
            Ok(_) => Err(mismatched()),
            Err(error) => Err(error.duplicate()),
        };
        (0..count).map(next).collect()
    }

    /// Commits the writes that `writes` makes of the value of a job, if the job is still free.
    pub(super) async fn move_free(
        &self,
        candidate: &Candidate,
        writes: impl FnOnce(Bytes) -> Vec<TxnOp>,
    ) -> Result<Claimed> {
        let key = candidate.key(self);
        let Some(job) = self.kv.get(&key).await? else {
            self.forget(key);
            return Ok(Claimed::Gone);
        };
        let mut then = writes(job.value);
        then.extend(candidate.parked.as_ref().map(|parked| txn::delete(&parked.key)));
        let moving = Txn { when: self.is_free(candidate), then, ..Txn::default() };
        if !self.kv.txn_opts(moving, CallOptions::default()).await?.succeeded {
            return Ok(Claimed::Taken);
        }
        self.forget(key);
        Ok(Claimed::Moved)
    }

    /// Returns the conditions that a job exists, and was not claimed since its `tries` were read.
    fn is_free(&self, candidate: &Candidate) -> Vec<Compare> {
        let key = |kind| self.key(kind, &candidate.id);
        let is_unchanged = match &candidate.tries {
            Some(tries) => txn::modified(key("tries")).eq(tries.revision),
            None => txn::absent(key("tries")),
        };
        vec![txn::absent(key("claims")), txn::present(candidate.key(self)), is_unchanged]
    }

    /// Returns the writes that take back the claim of a job with so many earlier attempts.
    pub(super) fn unclaim(&self, id: &str, tried: u32) -> Vec<TxnOp> {
        vec![txn::put(self.key("tries", id), Tries::of_given_back_job(tried)), txn::delete(self.key("claims", id))]
    }

    /// Repeats a write that ends a claim while its error can pass. The write itself can be the cause, so that lasts one TTL at most.
    pub(super) async fn retry<T, F: Future<Output = Result<T>>>(&self, write: impl Fn() -> F) -> Result<T> {
        let began = Instant::now();
        let mut backoff = Backoff::new();
        loop {
            match write().await {
                Err(error) if can_pass(&self.kv, &error) && began.elapsed() < self.ttl => backoff.pause().await,
                written => return written,
            }
        }
    }
}

impl SentClaim {
    fn transaction(&self) -> Txn {
        let Self { queue, candidate, .. } = self;
        let key = |kind| queue.key(kind, &candidate.id);
        let Some(lease) = &self.lease else {
            let then = vec![txn::get(candidate.key(queue)), txn::get(key("tries"))];
            return Txn { when: vec![txn::present(candidate.key(queue))], then, ..Txn::default() };
        };
        let mut then = vec![
            txn::put(key("claims"), "").lease(&lease.kept.id),
            txn::put(key("tries"), (candidate.tried() + 1).to_string()),
        ];
        match candidate.parked.as_deref() {
            Some(Parked { key: parked, value: Some(value), .. }) => {
                then.extend([txn::put(key("jobs"), value.clone()), txn::delete(parked)]);
            }
            _ => then.push(txn::get(key("jobs"))),
        }
        let otherwise = vec![txn::get(key("claims")), txn::get(key("tries"))];
        Txn { when: queue.is_free(candidate), then, otherwise, ..Txn::default() }
    }

    async fn settle(mut self, reply: Result<TxnReply>) -> Result<Claimed> {
        let may_have_won = reply.as_ref().map_or_else(|error| error.retry() == Retry::Ambiguous, |it| it.succeeded);
        // A batch fails as a whole if one of its leases has ended.
        let is_doubted = reply.as_ref().is_err_and(|error| *error == ErrorKind::LeaseNotFound);
        if let Some(lease) = self.lease.take_if(|_| !may_have_won).filter(|_| !is_doubted) {
            self.queue.keep_lease(lease);
        }
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => {
                // The worker waits for this, so that the job keeps its position.
                let give_back = OptionFuture::from(self.give_back());
                drop(self);
                give_back.await;
                return Err(error);
            }
        };
        let pair = |index: usize| reply.results.get(index).and_then(TxnResult::pair);
        let mut candidate = self.candidate.clone();
        if reply.succeeded && self.lease.is_some() {
            if candidate.parked.is_some() {
                self.queue.forget(candidate.key(&self.queue));
            }
            let claim = pair(0).ok_or_else(mismatched)?;
            return self.confirm(claim, pair(2).ok_or_else(mismatched)?.value.clone()).await;
        }
        let before = std::mem::replace(&mut candidate.tries, pair(1).map(Tries::read));
        if let Some(parked) = candidate.parked.as_mut().filter(|_| reply.succeeded) {
            parked.value = Some(pair(0).ok_or_else(mismatched)?.value.clone());
            return Ok(Claimed::Again(candidate));
        }
        Ok(match (pair(0), &candidate.tries, before) {
            (Some(_), ..) => Claimed::Taken,
            (None, Some(now), None) if now.parked.is_none() && candidate.parked.is_none() => Claimed::Again(candidate),
            (None, Some(now), Some(before)) if now.revision != before.revision => Claimed::Taken,
            (None, ..) => {
                self.queue.forget(candidate.key(&self.queue));
                Claimed::Gone
            }
        })
    }

    async fn confirm(self, claim: &KvPair, value: Bytes) -> Result<Claimed> {
        let engine = self.queue.kv.engine();
        let fence = engine.fence(claim)?;
        let lease = self.lease.as_ref().ok_or_else(mismatched)?;
        let held_key = engine.held_key(&lease.kept.id, &fence, self.epoch).await;
        if held_key.is_lost() {
            return Err(Error::new(ErrorKind::LockLost, "the store may have lost the claim"));
        }
        Ok(Claimed::Won(Box::new(WonClaim { sent: self, value, fence, held_key })))
    }

    /// Takes the lease, and returns the future that takes back its claim.
    fn give_back(&mut self) -> Option<impl Future<Output = ()> + use<>> {
        let lease = self.lease.take()?;
        let queue = self.queue.clone();
        let when = vec![txn::attached(queue.key("claims", &self.candidate.id), &lease.kept.id)];
        let unclaim = Txn { when, then: queue.unclaim(&self.candidate.id, self.candidate.tried()), ..Txn::default() };
        Some(async move {
            let _ = queue.retry(|| queue.kv.txn_opts(unclaim.clone(), CallOptions::default())).await;
            // This revokes the lease. So the job is free also if that write has failed, or if the claim is still on its way.
            drop(lease);
        })
    }
}

impl Drop for SentClaim {
    fn drop(&mut self) {
        if let Some(give_back) = self.give_back() {
            self.queue.kv.engine().runtime().spawn(give_back);
        }
    }
}

fn mismatched() -> Error {
    Error::new(ErrorKind::Internal, "the reply does not fit the claim").with_retry(Retry::Ambiguous)
}
