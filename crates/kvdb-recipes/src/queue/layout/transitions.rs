//! The state transitions of a job. Each function builds a transaction or its writes, without contacting the store.
//!
//! If the job is running, the transition is fenced by its claim. If the job is waiting, the transition checks that no
//! worker has claimed it since it was read. A full store must still run transitions, or it could never drain.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use kvdb_core::for_recipes::{nested, with};
use kvdb_core::{Bytes, Compare, Fence, KvPair, Lease, LeaseId, Txn, TxnOp, TxnReply, TxnResult, txn};

use super::{
    Candidate, Claim, Directory, Expiry, FailedAttempt, HurriedJob, JobKeys, JobName, JobState, KeyEntry, Layout,
    Record, Slot, Tombstone, Tries,
};

/// The most bytes of results that a job may add to a full store when it finishes.
const MOST_RESULT_BYTES: usize = 4096;

/// Returns an empty transition.
pub(super) fn transition() -> Txn {
    with!(Txn::default(), allow_when_full = true)
}

/// Why a job is parked.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum Pause<'a> {
    Backoff { length: Duration, reason: &'a str },
    Snooze(Duration),
}

/// A job that is about to be parked.
#[derive(Debug)]
pub(in crate::queue) struct Parking<'a> {
    pub(in crate::queue) id: &'a str,
    pub(in crate::queue) value: Bytes,
    /// How many attempts count against the job's limit.
    pub(in crate::queue) attempts: u32,
    pub(in crate::queue) pause: Pause<'a>,
    pub(in crate::queue) now: SystemTime,
}

impl Layout<'_> {
    /// Returns the key under which a new job is added.
    pub(in crate::queue) fn new_job(self, id: &str, is_delayed: bool) -> String {
        self.key(if is_delayed { Directory::Scheduled } else { Directory::Jobs }, id)
    }

    /// Reads the keys that a worker needs to claim a parked job. The reply is a [`ParkedReply`].
    pub(in crate::queue) fn read_parked(self, job: &Candidate) -> Txn {
        let key = |directory| self.key(directory, &job.id);
        let then = vec![txn::get(job.key(self)), txn::get(key(Directory::Tries)), txn::get(key(Directory::Claims))];
        with!(transition(), when = vec![txn::present(job.key(self))], then)
    }

    /// Merges a claimed job's parked key into `jobs/`, where every claimed job belongs. The job's state does not change.
    pub(in crate::queue) fn merge(self, job: &Candidate, value: Bytes) -> Txn {
        let when = vec![txn::present(job.key(self)), txn::present(self.key(Directory::Claims, &job.id))];
        let then = vec![txn::delete(job.key(self)), txn::put(self.key(Directory::Jobs, &job.id), value)];
        with!(transition(), when, then)
    }

    /// Waiting → running. A parked job moves to `jobs/`. The reply is a [`ClaimReply`].
    pub(in crate::queue) fn claim(self, job: &Candidate, lease: &LeaseId, worker: &str) -> Txn {
        let key = |directory| self.key(directory, &job.id);
        let mut then = vec![
            txn::put(key(Directory::Claims), Claim::by(worker)).lease(lease),
            txn::put(key(Directory::Tries), Tries::of_claimed_job(job.attempts() + 1)),
        ];
        then.push(match job.parked_value() {
            Some(value) => txn::put(key(Directory::Jobs), value.clone()),
            None => txn::get(key(Directory::Jobs)),
        });
        then.extend(job.parked_keys().map(txn::delete));
        if job.tries.as_ref().is_some_and(Tries::may_have_failed) {
            then.push(txn::delete(key(Directory::Reasons)));
        }
        let mut otherwise = if job.is_likely_free {
            Vec::new()
        } else {
            vec![txn::get(key(Directory::Claims)), txn::get(key(Directory::Tries)), txn::get(self.pause())]
        };
        let mut when = self.is_waiting(job);
        when.push(txn::absent(self.pause()));
        if let Some(slot) = job.slot.as_ref().map(|slot| self.slot_key(slot)) {
            when.push(txn::absent(&slot));
            then.push(txn::put(&slot, &*job.id).lease(lease));
            otherwise.extend((!job.is_likely_free).then(|| txn::get(slot)));
        }
        with!(transition(), when, then, otherwise)
    }

    /// Applies the writes of [`Layout::park`] or [`Layout::bury`] to an unclaimed job.
    pub(in crate::queue) fn move_waiting(self, job: &Candidate, mut writes: Vec<TxnOp>) -> Txn {
        writes.extend(job.parked_keys().map(txn::delete));
        with!(transition(), when = self.is_waiting(job), then = writes)
    }

    /// Applies the writes of a transition to the running job that `fence` belongs to.
    pub(in crate::queue) fn move_running(fence: Fence, writes: Vec<TxnOp>) -> Txn {
        with!(transition(), then = writes, fence = Some(fence))
    }

    /// Sends transitions as the independent parts of one transaction.
    pub(in crate::queue) fn batch(parts: Vec<Txn>) -> Txn {
        with!(transition(), then = parts.into_iter().map(nested).collect())
    }

    /// Returns conditions that hold if the job exists and has not been claimed since its `tries` were read.
    fn is_waiting(self, job: &Candidate) -> Vec<Compare> {
        let tries = self.key(Directory::Tries, &job.id);
        let is_unchanged = match &job.tries {
            Some(known) => txn::modified(tries).eq(known.revision),
            None => txn::absent(tries),
        };
        vec![txn::absent(self.key(Directory::Claims, &job.id)), txn::present(job.key(self)), is_unchanged]
    }

    /// Deletes the keys of a running job.
    fn remove(self, id: &str) -> Vec<TxnOp> {
        [Directory::Jobs, Directory::Tries, Directory::Claims]
            .map(|directory| txn::delete(self.key(directory, id)))
            .into()
    }

    /// Running → finished.
    fn finish(self, id: &str, record: &Record) -> Vec<TxnOp> {
        let mut writes = self.remove(id);
        writes.extend(self.record(Directory::Finished, id, record));
        writes
    }

    /// Like [`Layout::finish`], but also writes the job's results. A full store accepts only small results.
    pub(in crate::queue) fn finish_with(self, id: &str, fence: Fence, record: &Record, results: Vec<TxnOp>) -> Txn {
        let puts = results.iter().filter(|op| matches!(op, TxnOp::Put { .. }));
        let added = puts.map(|put| put.key().len() + put.value_bytes()).chain(record.result.iter().map(Bytes::len));
        let allow_when_full = added.sum::<usize>() <= MOST_RESULT_BYTES;
        let mut writes = self.finish(id, record);
        writes.extend(results);
        with!(Self::move_running(fence, writes), allow_when_full)
    }

    /// Like [`Layout::finish`], but for a batch, where a lost fence must not fail the other jobs. Read the reply with
    /// [`has_finished`].
    pub(in crate::queue) fn finish_in_batch(self, id: &str, fence: Fence, record: &Record, is_repeated: bool) -> Txn {
        let otherwise = Vec::from_iter(is_repeated.then(|| txn::get(self.key(Directory::Tries, id))));
        with!(transition(), when = vec![fence.into()], then = self.finish(id, record), otherwise)
    }

    /// Running → waiting. The job keeps its position, and only its earlier `attempts` count.
    pub(in crate::queue) fn give_back(self, id: &str, attempts: u32, hurried: Option<&HurriedJob>) -> Vec<TxnOp> {
        if let Some(HurriedJob { directory, name, value }) = hurried {
            return self.parked_in(*directory, id, name, value.clone(), attempts);
        }
        let tries = txn::put(self.key(Directory::Tries, id), Tries::of_given_back_job(attempts));
        vec![tries, txn::delete(self.key(Directory::Claims, id))]
    }

    /// Like [`Layout::give_back`], but for a claim that has no fence because the store's reply never arrived.
    pub(in crate::queue) fn give_back_unconfirmed(self, job: &Candidate, lease: &LeaseId) -> Txn {
        let when = vec![txn::attached(self.key(Directory::Claims, &job.id), lease)];
        let then = self.give_back(&job.id, job.attempts(), job.hurried(self).as_ref());
        self.freeing(job.slot.as_ref(), with!(transition(), when, then))
    }

    /// Makes a transition of a running job also free its slot.
    pub(in crate::queue) fn freeing(self, slot: Option<&Slot>, mut transition: Txn) -> Txn {
        transition.then.extend(slot.map(|slot| txn::delete(self.slot_key(slot))));
        transition
    }

    /// Running → retrying or scheduled.
    pub(in crate::queue) fn park(self, job: Parking<'_>) -> Vec<TxnOp> {
        let Parking { id, value, attempts, pause, now } = job;
        match pause {
            Pause::Snooze(length) => {
                self.parked_in(Directory::Scheduled, id, &JobName::format(id, now, length), value, attempts)
            }
            Pause::Backoff { length, reason } => {
                let mut writes =
                    self.parked_in(Directory::Failed, id, &JobName::format(id, now, length), value, attempts);
                writes.push(self.why(id, FailedAttempt { attempt: attempts, at: now, reason }, None));
                writes
            }
        }
    }

    fn parked_in(self, directory: Directory, id: &str, name: &str, value: Bytes, attempts: u32) -> Vec<TxnOp> {
        vec![
            txn::delete(self.key(Directory::Jobs, id)),
            txn::delete(self.key(Directory::Claims, id)),
            txn::put(self.key(Directory::Tries, id), Tries::of_parked_job(attempts, directory, name)),
            txn::put(self.key(directory, name), value),
        ]
    }

    fn why(self, id: &str, failure: FailedAttempt<'_>, retry_at: Option<SystemTime>) -> TxnOp {
        txn::put(self.key(Directory::Reasons, id), failure.value(retry_at))
    }

    /// Running → retrying, until the lease expires. This is how a worker without a backoff fails a job.
    pub(in crate::queue) fn mark_failed(self, id: &str, lease: &Lease, failure: FailedAttempt<'_>) -> Vec<TxnOp> {
        let mark = txn::put(self.key(Directory::Claims, id), Claim::FAILED).lease(&lease.id);
        vec![mark, self.why(id, failure, failure.at.checked_add(lease.ttl))]
    }

    /// Running → dead.
    pub(in crate::queue) fn bury(self, id: &str, value: Bytes, failure: FailedAttempt<'_>) -> Vec<TxnOp> {
        let mut writes = self.remove(id);
        writes.extend([txn::put(self.key(Directory::Dead, id), value), self.why(id, failure, None)]);
        writes
    }

    /// Retrying or scheduled → waiting. Parks the job as due now, and keeps its attempt count and its last failure.
    pub(in crate::queue) fn make_due(self, job: &JobKeys, state: JobState, value: Bytes, now: SystemTime) -> Txn {
        let directory = if state == JobState::Retrying { Directory::Failed } else { Directory::Scheduled };
        let name = JobName::format(&job.id, now, Duration::ZERO);
        let mut then = self.parked_in(directory, &job.id, &name, value, job.attempts());
        then.extend(job.parked_keys().map(txn::delete));
        with!(transition(), when = job.unchanged(self), then)
    }

    /// Deletes a [`Claim::Restored`], which has no lease and would never expire.
    pub(in crate::queue) fn expire_restored(claim: &KvPair) -> Txn {
        let when = vec![txn::modified(&claim.key).eq(claim.modified_index)];
        with!(transition(), when, then = vec![txn::delete(&claim.key)])
    }

    /// Any unfinished state → cancelled. A running job leaves a [`Tombstone`] for its worker, and keeps its slot until
    /// that worker has stopped it.
    pub(in crate::queue) fn cancel(self, job: &JobKeys, now: SystemTime) -> Txn {
        let key = |directory| self.key(directory, &job.id);
        let mut then = vec![txn::delete(key(Directory::Jobs)), txn::delete(key(Directory::Claims))];
        match job.claim.as_ref().filter(|claim| Claim::of(claim) == Claim::Held) {
            Some(claim) => then.extend(self.put_tombstone(&job.id, claim.modified_index, now)),
            None => then.push(txn::delete(key(Directory::Tries))),
        }
        let record = Record { at: now, attempts: job.attempts(), result: None };
        then.extend(self.record(Directory::Cancelled, &job.id, &record));
        then.extend(job.parked_keys().map(txn::delete));
        // An import can bring back a job that has finished.
        then.extend(job.finished.iter().map(|finished| txn::delete(&finished.key)));
        then.extend(job.why.iter().filter(|_| job.dead.is_none()).map(|why| txn::delete(&why.key)));
        with!(transition(), when = job.unchanged(self), then)
    }

    /// Dead → waiting. Resets the attempt count. If the job also has a live copy, only its dead copy is removed.
    pub(in crate::queue) fn revive(self, job: &JobKeys, state: JobState, value: Bytes, now: SystemTime) -> Txn {
        let key = |directory| self.key(directory, &job.id);
        let mut then = vec![txn::delete(key(Directory::Dead))];
        if state == JobState::Dead && JobName::parse(&job.id).is_some_and(|id| id.due > now) {
            let name = JobName::format(&job.id, now, Duration::ZERO);
            then.push(txn::delete(key(Directory::Reasons)));
            then.extend(self.parked_in(Directory::Scheduled, &job.id, &name, value, 0));
            return with!(transition(), when = job.unchanged(self), then);
        }
        if state == JobState::Dead {
            then.extend([Directory::Reasons, Directory::Tries, Directory::Claims].map(key).map(txn::delete));
        }
        if job.live_copy().is_none() {
            then.push(txn::put(key(Directory::Jobs), value));
        }
        with!(transition(), when = job.unchanged(self), then)
    }

    /// Dead → gone.
    pub(in crate::queue) fn discard(self, id: &str) -> Txn {
        let dead = self.key(Directory::Dead, id);
        let mut then = vec![txn::delete(&dead), txn::delete(self.key(Directory::Reasons, id))];
        then.extend(self.key_entry_of(id).map(txn::delete));
        with!(transition(), when = vec![txn::present(dead)], then)
    }

    /// Finished or cancelled → gone, for each of these keys in `expiry/`. It fails if another worker has begun with the same keys.
    ///
    /// `shared` has the present pairs of their [`Layout::shared_key`]s, which are deleted unless they have another use by now.
    pub(in crate::queue) fn expire(self, keys: &[String], shared: &[KvPair]) -> Txn {
        let mut expire = with!(transition(), when = Vec::from_iter(keys.first().map(txn::present)));
        for key in keys {
            let Some(expiry @ Expiry { directory, id, .. }) = self.expiry(key) else { continue };
            expire.then.push(txn::delete(key));
            expire.then.extend((directory != Directory::Tries).then(|| txn::delete(self.key(directory, id))));
            let is_own = |pair: &&KvPair| match directory {
                Directory::Tries => Tombstone::read(pair).is_some(),
                _ => KeyEntry::read(pair).is_some_and(|entry| entry.id == id),
            };
            let name = self.shared_key(expiry);
            if let Some(pair) = shared.iter().find(|pair| Some(&pair.key) == name.as_ref()).filter(is_own) {
                expire.when.push(txn::modified(&pair.key).eq(pair.modified_index));
                expire.then.push(txn::delete(&pair.key));
            }
        }
        // An import can make a job end twice, which gives its record two entries.
        let mut deleted = HashSet::new();
        expire.then.retain(|delete| deleted.insert(delete.key().to_owned()));
        expire
    }

    /// Applies writes that need no condition.
    pub(in crate::queue) fn write(writes: Vec<TxnOp>) -> Txn {
        with!(transition(), then = writes)
    }
}

/// The reply to [`Layout::read_parked`], if the parked key still exists.
#[derive(Debug)]
pub(in crate::queue) struct ParkedReply {
    pub(in crate::queue) value: Bytes,
    pub(in crate::queue) tries: Option<Tries>,
    /// Claiming a job moves it to `jobs/`, so if this is set, the parked key is a duplicate.
    pub(in crate::queue) has_claim: bool,
}

impl ParkedReply {
    pub(in crate::queue) fn read(layout: Layout<'_>, reply: &TxnReply) -> Option<Self> {
        let [job, tries, claim] = reply.results.as_slice() else { return None };
        let tries = tries.pair().map(|pair| Tries::read(layout, pair));
        Some(Self { value: job.pair()?.value.clone(), tries, has_claim: claim.pair().is_some() })
    }
}

/// The reply to [`Layout::claim`].
#[derive(Debug)]
pub(in crate::queue) enum ClaimReply<'a> {
    Won {
        claim: &'a KvPair,
        value: Bytes,
    },
    /// The queue is paused.
    Paused,
    /// The job or its slot is already claimed.
    Claimed,
    /// The job is unclaimed, but its key is gone or its `tries` differ from what the worker assumed.
    Unclaimed {
        tries: Option<Tries>,
    },
    /// The claim has lost, and did not ask why.
    Unexplained,
}

impl<'a> ClaimReply<'a> {
    /// Returns `None` if the reply does not fit the request.
    pub(in crate::queue) fn read(layout: Layout<'_>, job: &Candidate, reply: &'a TxnReply) -> Option<Self> {
        match (reply.succeeded, reply.results.as_slice()) {
            (true, [claim, _tries, stored, ..]) => {
                // Prefer the value that was read, because a wrapper that encodes values might not decode a put's result.
                let value = job.parked_value().unwrap_or(&stored.pair()?.value).clone();
                Some(Self::Won { claim: claim.pair()?, value })
            }
            (false, [_claim, _tries, TxnResult::Get(Some(_)), ..]) => Some(Self::Paused),
            (false, [TxnResult::Get(Some(_)), _, _, ..] | [_, _, _, TxnResult::Get(Some(_))]) => Some(Self::Claimed),
            (false, [_claim, tries, _pause, ..]) => {
                Some(Self::Unclaimed { tries: tries.pair().map(|pair| Tries::read(layout, pair)) })
            }
            (false, []) if job.is_likely_free => Some(Self::Unexplained),
            (true | false, _) => None,
        }
    }
}

/// Returns whether the reply to [`Layout::finish_in_batch`] shows that this request or an earlier one has finished the
/// job. Otherwise, the job is lost or cancelled.
pub(in crate::queue) fn has_finished(reply: &TxnReply) -> bool {
    let has_no_tries = matches!(reply.results.as_slice(), [TxnResult::Get(None)]);
    reply.succeeded || has_no_tries
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0000000000000005-00000000";

    /// Returns the writes that give back a job that was claimed from the parked key `key`.
    fn given_back_from(key: &str) -> Vec<TxnOp> {
        let layout = Layout { queue: "mail" };
        let mut job = Candidate::parked(ID, key, "");
        job.set_parked_value("hello".into());
        layout.give_back(ID, 0, job.hurried(layout).as_ref())
    }

    #[test]
    fn a_job_that_was_due_before_its_id_returns_to_its_parked_key() {
        let key = format!("mail/jobs_scheduled/0000000000000003.0.{ID}");
        let writes = given_back_from(&key);
        assert!(writes.contains(&txn::put(key, "hello")) && writes.contains(&txn::delete(format!("mail/jobs/{ID}"))));
    }

    #[test]
    fn any_other_job_stays_under_its_id() {
        let expected = [txn::put(format!("mail/tries/{ID}"), "0"), txn::delete(format!("mail/claims/{ID}"))];
        assert_eq!(given_back_from(&format!("mail/jobs_scheduled/{ID}")), expected);
        assert_eq!(given_back_from(&format!("mail/jobs-failed/0000000000000009.4.{ID}")), expected);
    }
}
