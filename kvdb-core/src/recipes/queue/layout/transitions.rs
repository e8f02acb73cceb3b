//! One function for each transition of a job. Each builds a transaction or its writes, and sends nothing.
//!
//! A transition of a running job is fenced by its claim. One of a waiting job checks that nobody has claimed the job since it
//! was read. A store that is full recognises transitions by their shape, so [`is_worker_step`] must accept each of them.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use super::candidate::ParkedJob;
use super::{
    Candidate, Claim, Directory, JobKeys, JobName, LastFailure, Layout, Tries, WATCH_LOCK, claimed_id, queue_of,
};
use crate::{Bytes, Compare, Fence, KvPair, LeaseId, NativeOp, NativeTxn, Op, Txn, TxnOp, TxnReply, TxnResult, txn};

/// The most bytes that a worker may add to a full store with one transition, not counting the job that it moves.
const MOST_NEW_BYTES: usize = 4096;

/// Why a job is parked.
#[derive(Clone, Copy, Debug)]
pub(in crate::recipes::queue) enum Pause {
    Backoff(Duration),
    Snooze(Duration),
}

/// A job that is about to be parked.
#[derive(Debug)]
pub(in crate::recipes::queue) struct Parking<'a> {
    pub(in crate::recipes::queue) id: &'a str,
    pub(in crate::recipes::queue) value: Bytes,
    /// The attempts that count.
    pub(in crate::recipes::queue) attempts: u32,
    pub(in crate::recipes::queue) pause: Pause,
    pub(in crate::recipes::queue) now: SystemTime,
}

impl Layout<'_> {
    /// Returns the key under which a new job is added.
    pub(in crate::recipes::queue) fn new_job(self, id: &str, is_delayed: bool) -> String {
        self.key(if is_delayed { Directory::Scheduled } else { Directory::Jobs }, id)
    }

    /// Reads what the claim of a parked job needs. The reply is a [`ParkedReply`].
    pub(in crate::recipes::queue) fn read_parked(self, job: &Candidate) -> Txn {
        let then = vec![txn::get(job.key(self)), txn::get(self.key(Directory::Tries, &job.id))];
        Txn { when: vec![txn::present(job.key(self))], then, ..Txn::default() }
    }

    /// Waiting → running. A parked job moves to `jobs/`. The reply is a [`ClaimReply`].
    pub(in crate::recipes::queue) fn claim(self, job: &Candidate, lease: &LeaseId) -> Txn {
        let key = |directory| self.key(directory, &job.id);
        let mut then = vec![
            txn::put(key(Directory::Claims), "").lease(lease),
            txn::put(key(Directory::Tries), Tries::of_claimed_job(job.attempts() + 1)),
        ];
        if let Some(ParkedJob { key: parked, value: Some(value), .. }) = job.parked.as_deref() {
            then.extend([txn::put(key(Directory::Jobs), value.clone()), txn::delete(parked)]);
        } else {
            then.push(txn::get(key(Directory::Jobs)));
        }
        let otherwise = vec![txn::get(key(Directory::Claims)), txn::get(key(Directory::Tries))];
        Txn { when: self.is_waiting(job), then, otherwise, ..Txn::default() }
    }

    /// Applies the writes of [`Layout::park`] or [`Layout::bury`] to a job that no worker has.
    pub(in crate::recipes::queue) fn move_waiting(self, job: &Candidate, mut writes: Vec<TxnOp>) -> Txn {
        writes.extend(job.parked.as_ref().map(|parked| txn::delete(&parked.key)));
        Txn { when: self.is_waiting(job), then: writes, ..Txn::default() }
    }

    /// Returns the conditions that a job exists, and was not claimed since its `tries` were read.
    fn is_waiting(self, job: &Candidate) -> Vec<Compare> {
        let tries = self.key(Directory::Tries, &job.id);
        let is_unchanged = match &job.tries {
            Some(known) => txn::modified(tries).eq(known.revision),
            None => txn::absent(tries),
        };
        vec![txn::absent(self.key(Directory::Claims, &job.id)), txn::present(job.key(self)), is_unchanged]
    }

    /// Running → gone.
    pub(in crate::recipes::queue) fn finish(self, id: &str) -> Vec<TxnOp> {
        [Directory::Jobs, Directory::Tries, Directory::Claims]
            .map(|directory| txn::delete(self.key(directory, id)))
            .into()
    }

    /// [`Layout::finish`] as a part of a batch, where a lost fence must fail only this part. The reply is a [`FinishReply`].
    pub(in crate::recipes::queue) fn finish_in_batch(self, id: &str, fence: Fence, may_have_finished: bool) -> Txn {
        let otherwise = Vec::from_iter(may_have_finished.then(|| txn::get(self.key(Directory::Tries, id))));
        Txn { when: vec![fence.into()], then: self.finish(id), otherwise, ..Txn::default() }
    }

    /// Running → waiting. The job keeps its position, and only its earlier `attempts` count.
    pub(in crate::recipes::queue) fn give_back(self, id: &str, attempts: u32) -> Vec<TxnOp> {
        let tries = txn::put(self.key(Directory::Tries, id), Tries::of_given_back_job(attempts));
        vec![tries, txn::delete(self.key(Directory::Claims, id))]
    }

    /// [`Layout::give_back`] for a claim whose reply has not arrived, so that it has no fence.
    pub(in crate::recipes::queue) fn give_back_unconfirmed(self, job: &Candidate, lease: &LeaseId) -> Txn {
        let when = vec![txn::attached(self.key(Directory::Claims, &job.id), lease)];
        Txn { when, then: self.give_back(&job.id, job.attempts()), ..Txn::default() }
    }

    /// Running → retrying or scheduled.
    pub(in crate::recipes::queue) fn park(self, job: Parking<'_>) -> Vec<TxnOp> {
        let (directory, pause) = match job.pause {
            Pause::Backoff(pause) => (Directory::Failed, pause),
            Pause::Snooze(pause) => (Directory::Scheduled, pause),
        };
        let name = JobName::format(job.id, job.now, pause);
        vec![
            txn::delete(self.key(Directory::Jobs, job.id)),
            txn::delete(self.key(Directory::Claims, job.id)),
            txn::put(self.key(Directory::Tries, job.id), Tries::of_parked_job(job.attempts, directory, &name)),
            txn::put(self.key(directory, &name), job.value),
        ]
    }

    /// Running → retrying, until the lease expires. This is how a worker without a backoff fails a job.
    pub(in crate::recipes::queue) fn mark_failed(self, id: &str, lease: &LeaseId) -> Vec<TxnOp> {
        vec![txn::put(self.key(Directory::Claims, id), Claim::FAILED).lease(lease)]
    }

    /// Running → dead.
    pub(in crate::recipes::queue) fn bury(
        self,
        id: &str,
        value: Bytes,
        now: SystemTime,
        reason: Option<&str>,
    ) -> Vec<TxnOp> {
        let why = match reason {
            Some(reason) => txn::put(self.key(Directory::Reasons, id), LastFailure::value(now, reason)),
            // A release that does not know this key leaves it behind when it revives a job.
            None => txn::delete(self.key(Directory::Reasons, id)),
        };
        let mut writes = self.finish(id);
        writes.extend([txn::put(self.key(Directory::Dead, id), value), why]);
        writes
    }

    /// Deletes a [`Claim::Restored`], which no lease would ever end.
    pub(in crate::recipes::queue) fn expire_restored(claim: &KvPair) -> Txn {
        let when = vec![txn::modified(&claim.key).eq(claim.modified_index)];
        Txn { when, then: vec![txn::delete(&claim.key)], ..Txn::default() }
    }

    /// Waiting, retrying or scheduled → gone.
    pub(in crate::recipes::queue) fn cancel(self, job: &JobKeys) -> Txn {
        let mut then = Vec::from(JobKeys::DIRECTORIES.map(|directory| txn::delete(self.key(directory, &job.id))));
        then.extend(job.tries.as_ref().and_then(Tries::parked_key).map(txn::delete));
        Txn { when: job.unchanged(self), then, ..Txn::default() }
    }

    /// Dead → waiting.
    pub(in crate::recipes::queue) fn revive(self, id: &str, dead: KvPair) -> Txn {
        let mut txn = self.discard(id);
        txn.when = vec![txn::modified(dead.key).eq(dead.modified_index)];
        txn.then.push(txn::put(self.key(Directory::Jobs, id), dead.value));
        txn
    }

    /// Dead → gone.
    pub(in crate::recipes::queue) fn discard(self, id: &str) -> Txn {
        let dead = self.key(Directory::Dead, id);
        let then = vec![txn::delete(&dead), txn::delete(self.key(Directory::Reasons, id))];
        Txn { when: vec![txn::present(dead)], then, ..Txn::default() }
    }
}

/// The reply to [`Layout::read_parked`], if the parked key still exists.
#[derive(Debug)]
pub(in crate::recipes::queue) struct ParkedReply {
    pub(in crate::recipes::queue) value: Bytes,
    pub(in crate::recipes::queue) tries: Option<Tries>,
}

impl ParkedReply {
    pub(in crate::recipes::queue) fn read(layout: Layout<'_>, reply: &TxnReply) -> Option<Self> {
        let [job, tries] = reply.results.as_slice() else { return None };
        Some(Self { value: job.pair()?.value.clone(), tries: tries.pair().map(|pair| Tries::read(layout, pair)) })
    }
}

/// The reply to [`Layout::claim`].
#[derive(Debug)]
pub(in crate::recipes::queue) enum ClaimReply<'a> {
    Won {
        claim: &'a KvPair,
        value: Bytes,
    },
    /// The job has a claim already.
    Claimed,
    /// The job has no claim. Either its key is gone, or it has other `tries` than the worker assumed.
    Unclaimed {
        tries: Option<Tries>,
    },
}

impl<'a> ClaimReply<'a> {
    /// Returns `None` if the reply does not fit the request.
    pub(in crate::recipes::queue) fn read(layout: Layout<'_>, reply: &'a TxnReply) -> Option<Self> {
        match (reply.succeeded, reply.results.as_slice()) {
            (true, [claim, _tries, job, ..]) => {
                Some(Self::Won { claim: claim.pair()?, value: job.pair()?.value.clone() })
            }
            (false, [TxnResult::Get(Some(_)), _tries]) => Some(Self::Claimed),
            (false, [_claim, tries]) => {
                Some(Self::Unclaimed { tries: tries.pair().map(|pair| Tries::read(layout, pair)) })
            }
            (true | false, _) => None,
        }
    }
}

/// The reply to [`Layout::finish_in_batch`].
#[derive(Debug)]
pub(in crate::recipes::queue) enum FinishReply {
    /// This request or an earlier one has finished the job.
    Finished,
    Lost,
}

impl FinishReply {
    pub(in crate::recipes::queue) fn read(reply: &TxnReply) -> Self {
        let has_no_tries = matches!(reply.results.as_slice(), [TxnResult::Get(None)]);
        if reply.succeeded || has_no_tries { Self::Finished } else { Self::Lost }
    }
}

/// A put or a deletion of one key.
struct Write<'a> {
    key: Cow<'a, str>,
    /// `None` for a deletion.
    value: Option<&'a Bytes>,
}

impl<'a> Write<'a> {
    fn of(op: &'a NativeOp) -> Option<Self> {
        let NativeOp::Write(op) = op else { return None };
        match op {
            Op::Put { key, value, .. } => {
                Some(Self { key: String::from_utf8_lossy(key.as_bytes()), value: Some(value) })
            }
            Op::Delete { key, .. } => Some(Self { key: String::from_utf8_lossy(key.as_bytes()), value: None }),
            Op::DeleteRange { .. } => None,
        }
    }

    fn is_in_watch_lock(&self) -> bool {
        let mut before_reserved = self.key.match_indices("/_kvdb/").filter_map(|(end, _)| self.key.get(..end));
        before_reserved.any(|lock| lock.rsplit_once('/').is_some_and(|(_, name)| name == WATCH_LOCK))
    }
}

/// Returns whether a transaction waits for a job, or is a transition above with at most a small result. Each of those writes a
/// key of the watch lock or a claim.
pub(in crate::recipes::queue) fn is_worker_step(txn: &NativeTxn) -> bool {
    let ops = match txn.then.as_slice() {
        // A batch of a dispatcher.
        parts if txn.compares.is_empty() => {
            let only_reads =
                |part: &NativeTxn| part.then.iter().chain(&part.otherwise).all(|op| matches!(op, NativeOp::Get { .. }));
            let is_step = |part: &NativeTxn| only_reads(part) || is_worker_step(part);
            return parts.iter().all(|part| matches!(part, NativeOp::Txn(part) if is_step(part)));
        }
        // A fence wraps its transaction in another one.
        [NativeOp::Txn(fenced)] if fenced.compares.is_empty() => &fenced.then,
        ops => ops,
    };
    let writes = ops.iter().filter_map(Write::of);
    let Some(step) = writes.clone().find(|write| claimed_id(&write.key).is_some() || write.is_in_watch_lock()) else {
        return false;
    };
    // The job of the claim only moves.
    let is_move = |key: &str| queue_of(key).is_some() && claimed_id(&step.key).is_some_and(|id| key.ends_with(id));
    let added = writes.filter(|write| !is_move(&write.key));
    added.filter_map(|write| Some(write.key.len() + write.value?.len())).sum::<usize>() <= MOST_NEW_BYTES
}
