//! Derives the state of a job from its keys.

use std::time::SystemTime;

use kvdb_core::for_recipes::is_job_id;
use kvdb_core::{Compare, Handle, KvPair, KvdbExt as _, Result, Revision, txn};

use super::values::shortened;
use super::{Directory, JobName, Layout, Record, Tries, kept_for};

/// The state of a job in a [`Queue`](crate::Queue). It is displayed as its name in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobState {
    /// The job is due, and no worker has it. This includes a retry whose time has come.
    Waiting,
    /// A worker holds the job. If the worker dies or drops the job, this state lasts until the worker's lease expires,
    /// about one TTL later.
    Running,
    /// The job has failed, and its next attempt is not due yet.
    Retrying,
    /// The job was delayed or snoozed, and is not due yet.
    Scheduled,
    /// The job was dead-lettered.
    Dead,
    /// A worker has finished the job, and [its record](crate::Queue::keep_finished) is still kept.
    Finished,
    /// The job was cancelled, and [its record](crate::Queue::keep_finished) is still kept.
    Cancelled,
    /// The job is due, but waits for its turn in its [group](crate::Queue::concurrency_per_group).
    Blocked,
}

impl JobState {
    /// Returns whether the job is finished, cancelled or dead, so that no worker will run it.
    #[must_use]
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Dead | Self::Finished | Self::Cancelled)
    }

    /// Derives the state of a job that is not dead from its claim and from the `key` that stores its value.
    pub(in crate::queue) fn of(layout: Layout<'_>, key: &str, claim: Option<Claim>, now: SystemTime) -> Self {
        let is_due = layout.parked_name(key).and_then(JobName::parse).is_none_or(|name| name.due <= now);
        match claim {
            Some(Claim::Held) => Self::Running,
            Some(Claim::Failed) => Self::Retrying,
            Some(Claim::Restored) | None if layout.is_blocked(key) => Self::Blocked,
            Some(Claim::Restored) | None if is_due => Self::Waiting,
            Some(Claim::Restored) | None if layout.name_in(Directory::Failed, key).is_some() => Self::Retrying,
            Some(Claim::Restored) | None => Self::Scheduled,
        }
    }
}

/// What the key `claims/ID` means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum Claim {
    /// A worker has the job, or has dropped it, or has died less than a TTL ago.
    Held,
    /// The worker has reported a failure. The claim only delays the next attempt.
    Failed,
    /// An import or a mirror has copied the claim without its lease. It counts as expired.
    Restored,
}

impl Claim {
    /// The value of a [`Claim::Failed`]. Other claims are `by WORKER`, or empty.
    pub(super) const FAILED: &str = "failed";

    /// Returns the value of a claim by this worker.
    pub(super) fn by(worker: &str) -> String {
        format!("by {}", shortened(worker))
    }

    pub(in crate::queue) fn worker(pair: &KvPair) -> Option<&str> {
        pair.text()?.strip_prefix("by ").filter(|_| Self::of(pair) == Self::Held)
    }

    pub(in crate::queue) fn of(pair: &KvPair) -> Self {
        match pair.lease {
            None => Self::Restored,
            Some(_) if pair.value == Self::FAILED => Self::Failed,
            Some(_) => Self::Held,
        }
    }
}

/// A snapshot of one job's keys. It omits parked keys that only a scan could find, because `tries/ID` does not name them.
#[derive(Debug, Default)]
pub(in crate::queue) struct JobKeys {
    pub(super) id: String,
    pub(in crate::queue) claim: Option<KvPair>,
    tries: Option<Tries>,
    job: Option<KvPair>,
    /// The parked key of a job that was added with a delay.
    delayed: Option<KvPair>,
    pub(in crate::queue) dead: Option<KvPair>,
    /// The parked key that `tries` names.
    parked: Option<KvPair>,
    blocked: Option<KvPair>,
    pub(in crate::queue) why: Option<KvPair>,
    pub(super) finished: Option<KvPair>,
    cancelled: Option<KvPair>,
    pub(in crate::queue) key_entry: Option<KvPair>,
}

impl JobKeys {
    /// The directories where a key named after the job's id affects the job's state.
    const DIRECTORIES: [Directory; 5] =
        [Directory::Claims, Directory::Tries, Directory::Jobs, Directory::Scheduled, Directory::Dead];

    /// Reads the keys of a job. That takes a second request if `tries/ID` names a parked key.
    pub(in crate::queue) async fn read(kv: &Handle, layout: Layout<'_>, id: &str) -> Result<Self> {
        if !is_job_id(id) {
            return Ok(Self::default());
        }
        let keys = Self::DIRECTORIES.map(|directory| layout.key(directory, id));
        let why = layout.key(Directory::Reasons, id);
        let record = |directory| kept_for(id).map(|_| layout.key(directory, id));
        let mut optional = [
            None,
            layout.blocked_key(id),
            record(Directory::Finished),
            record(Directory::Cancelled),
            layout.key_entry_of(id),
        ];
        loop {
            let wanted = keys.iter().chain([&why]).chain(optional.iter().flatten());
            let reply = wanted.fold(kv.txn(), |reads, key| reads.then(txn::get(key))).await?;
            let mut pairs = reply.results.iter().map(|result| result.pair().cloned());
            let [claim, tries, job, delayed, dead, why] = std::array::from_fn(|_| pairs.next().flatten());
            let [parked, blocked, finished, cancelled, key_entry] =
                optional.each_ref().map(|key| key.as_ref().and_then(|_| pairs.next().flatten()));
            let tries = tries.map(|pair| Tries::read(layout, &pair));
            let named = tries.as_ref().and_then(Tries::parked_key).map(str::to_owned);
            let named = named.filter(|named| !keys.contains(named));
            let [parked_key, ..] = &mut optional;
            if named == *parked_key {
                let id = id.to_owned();
                return Ok(Self {
                    id,
                    claim,
                    tries,
                    job,
                    delayed,
                    dead,
                    parked,
                    blocked,
                    why,
                    finished,
                    cancelled,
                    key_entry,
                });
            }
            *parked_key = named;
        }
    }

    /// Returns the job's record, unless its period is over.
    pub(in crate::queue) fn record(&self, now: SystemTime) -> Option<Record> {
        Record::read(self.finished.as_ref().or(self.cancelled.as_ref())?, now)
    }

    /// Returns the key that stores the job's value, ignoring `dead/ID`.
    pub(in crate::queue) fn live_copy(&self) -> Option<&KvPair> {
        self.job.as_ref().or(self.delayed.as_ref()).or(self.parked.as_ref()).or(self.blocked.as_ref())
    }

    /// Returns the state of the job, or `None` if it is gone.
    pub(in crate::queue) fn state(&self, layout: Layout<'_>, now: SystemTime) -> Option<JobState> {
        let claim = self.claim.as_ref().map(Claim::of);
        match self.live_copy() {
            Some(copy) => Some(JobState::of(layout, &copy.key, claim, now)),
            // The job's key was deleted, but its worker still has the value.
            None if claim == Some(Claim::Held) => Some(JobState::Running),
            None if self.dead.is_some() => Some(JobState::Dead),
            None if self.finished.is_some() => self.record(now).map(|_| JobState::Finished),
            None => self.record(now).map(|_| JobState::Cancelled),
        }
    }

    pub(in crate::queue) fn attempts(&self) -> u32 {
        self.tries.as_ref().map_or(0, |tries| tries.count)
    }

    pub(super) fn parked_keys(&self) -> impl Iterator<Item = &str> {
        self.delayed.iter().chain(&self.parked).chain(&self.blocked).map(|parked| parked.key.as_str())
    }

    /// Returns conditions that hold if none of the keys has changed since it was read.
    pub(super) fn unchanged(&self, layout: Layout<'_>) -> Vec<Compare> {
        let revision = |pair: &Option<KvPair>| pair.as_ref().map_or(Revision::ZERO, |pair| pair.modified_index);
        let tries = self.tries.as_ref().map_or(Revision::ZERO, |tries| tries.revision);
        let revisions =
            [revision(&self.claim), tries, revision(&self.job), revision(&self.delayed), revision(&self.dead)];
        let keys = Self::DIRECTORIES.map(|directory| layout.key(directory, &self.id));
        let by_id = keys.into_iter().zip(revisions).map(|(key, revision)| txn::modified(key).eq(revision));
        let elsewhere = self.parked.iter().chain(&self.blocked);
        by_id.chain(elsewhere.map(|copy| txn::modified(&copy.key).eq(copy.modified_index))).collect()
    }
}
