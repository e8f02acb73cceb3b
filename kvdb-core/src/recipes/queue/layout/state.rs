//! Derives the state of a job from its keys.

use std::time::SystemTime;

use super::{Directory, JobName, Layout, Tries};
use crate::{Compare, Handle, KvPair, KvdbExt as _, Result, Revision, txn};

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::recipes::queue) enum JobState {
    /// The job is due, and no worker has it.
    Waiting,
    /// A worker has the job.
    Running,
    /// The job has failed, and its next attempt is not due yet.
    Retrying,
    /// The job was delayed or snoozed, and is not due yet.
    Scheduled,
}

/// What the key `claims/ID` means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::recipes::queue) enum Claim {
    /// A worker has the job, or has dropped it, or has died less than a TTL ago.
    Held,
    /// The worker has reported a failure. The claim only delays the next attempt.
    Failed,
    /// An import or a mirror has copied the claim without its lease. It counts as expired.
    Restored,
}

impl Claim {
    /// The value of a [`Claim::Failed`]. Other claims are empty.
    pub(super) const FAILED: &str = "failed";

    pub(in crate::recipes::queue) fn of(pair: &KvPair) -> Self {
        match pair.lease {
            None => Self::Restored,
            Some(_) if pair.value == Self::FAILED => Self::Failed,
            Some(_) => Self::Held,
        }
    }
}

/// The keys of one job at one revision.
#[derive(Debug)]
pub(in crate::recipes::queue) struct JobKeys {
    pub(super) id: String,
    claim: Option<KvPair>,
    pub(super) tries: Option<Tries>,
    job: Option<KvPair>,
    /// The parked key of a job that was added with a delay.
    delayed: Option<KvPair>,
}

impl JobKeys {
    /// The directories in which a key has the job's id as its name.
    pub(super) const DIRECTORIES: [Directory; 4] =
        [Directory::Claims, Directory::Tries, Directory::Jobs, Directory::Scheduled];

    pub(in crate::recipes::queue) async fn read(kv: &Handle, layout: Layout<'_>, id: &str) -> Result<Self> {
        let keys = Self::DIRECTORIES.map(|directory| layout.key(directory, id));
        let reply = keys.iter().fold(kv.txn(), |reads, key| reads.then(txn::get(key))).await?;
        let mut pairs = reply.results.iter().map(|result| result.pair().cloned());
        let [claim, tries, job, delayed] = keys.map(|_| pairs.next().flatten());
        Ok(Self { id: id.to_owned(), claim, tries: tries.map(|pair| Tries::read(layout, &pair)), job, delayed })
    }

    /// Returns the state of the job, or `None` if it is gone or dead.
    pub(in crate::recipes::queue) fn state(&self, layout: Layout<'_>, now: SystemTime) -> Option<JobState> {
        let claim = self.claim.as_ref().map(Claim::of);
        if claim == Some(Claim::Held) {
            return Some(JobState::Running);
        }
        if self.job.is_some() {
            return Some(if claim == Some(Claim::Failed) { JobState::Retrying } else { JobState::Waiting });
        }
        let delayed = self.delayed.as_ref().map(|pair| pair.key.as_str());
        let parked = self.tries.as_ref().and_then(Tries::parked_key).or(delayed)?;
        let name = layout.parked_name(parked).and_then(JobName::parse);
        Some(match layout.name_in(Directory::Failed, parked) {
            _ if name.is_none_or(|name| name.due <= now) => JobState::Waiting,
            Some(_) => JobState::Retrying,
            None => JobState::Scheduled,
        })
    }

    /// Returns the conditions that none of the keys has changed since it was read.
    pub(super) fn unchanged(&self, layout: Layout<'_>) -> Vec<Compare> {
        let revision = |pair: &Option<KvPair>| pair.as_ref().map_or(Revision::ZERO, |pair| pair.modified_index);
        let tries = self.tries.as_ref().map_or(Revision::ZERO, |tries| tries.revision);
        let revisions = [revision(&self.claim), tries, revision(&self.job), revision(&self.delayed)];
        let keys = Self::DIRECTORIES.map(|directory| layout.key(directory, &self.id));
        keys.into_iter().zip(revisions).map(|(key, revision)| txn::modified(key).eq(revision)).collect()
    }
}
