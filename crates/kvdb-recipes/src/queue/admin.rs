//! Methods that let an operator count, list and revive jobs without a running worker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use kvdb_core::backend::InboxCount;
use kvdb_core::for_recipes::{is_job_id, with};
use kvdb_core::{Bytes, Error, ErrorKind, Handle, KvPair, Kvdb as _, KvdbExt as _, ListOptions, Result, Target};

use super::layout::{Claim, Directory, JobKeys, JobState, KeyEntry, LastFailure, queue_of};
use super::listing::{self, Claims, JobInfo};
use super::{Queue, inbox};

/// With more dead jobs than this, listing their reasons is faster than reading each one.
const MOST_SINGLE_READS: usize = 64;

/// The number of jobs in each state of a queue.
///
/// The states are counted one after another, so a job that changes state in the meantime may be counted under the wrong
/// one. However, `waiting` and `claimed` together include every job that is neither scheduled nor dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueStats {
    /// The number of jobs that are due and that no worker holds.
    pub waiting: u64,
    /// The number of waiting jobs that are [blocked](JobState::Blocked) by their group's limit.
    pub blocked: u64,
    /// The number of waiting jobs that are still in the [SQL inbox](Queue::install_inbox), including those that are due later.
    pub in_inbox: u64,
    /// The number of rows in the SQL inbox that cannot become jobs. They are in no other count.
    pub rejected: u64,
    /// The number of jobs that a worker holds, or that are waiting for their next attempt because they have failed or
    /// their worker has died.
    pub claimed: u64,
    /// The number of claimed jobs that are waiting to be retried after a failure in [`Queue::run_until`] or a call to
    /// [`Job::fail_with`](super::Job::fail_with).
    pub retrying: u64,
    /// The number of delayed or snoozed jobs that are not due yet.
    pub scheduled: u64,
    /// The number of jobs that have been dead-lettered.
    pub dead: u64,
    /// The time at which the longest-waiting job became due, or `None` if no job is waiting.
    ///
    /// If a job was revived or given back, or if its worker has died, its wait is measured from when it was first due.
    pub oldest_due: Option<SystemTime>,
    /// Whether the queue is [paused](Queue::pause).
    pub is_paused: bool,
}

/// A job that was dead-lettered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadJob {
    /// The job's id.
    pub id: String,
    /// The job's value.
    pub value: Bytes,
    /// The time at which the job was dead-lettered, according to the worker's clock.
    ///
    /// The time and the reason are `None` if the store has no record of the failure.
    pub failed_at: Option<SystemTime>,
    /// The reason that the worker gave. If it had over 200 characters, `…` replaces its middle.
    pub reason: Option<String>,
}

impl Queue {
    /// Returns the number of unfinished jobs.
    ///
    /// The count includes jobs that workers currently hold and jobs that are not due yet. It excludes dead jobs.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if listing the keys fails.
    pub async fn len(&self) -> Result<u64> {
        Ok(self.inbox_count().await?.waiting + self.layout().unfinished_jobs().count(&self.kv).await?)
    }

    /// Returns whether all jobs are finished or dead.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if listing the keys fails.
    pub async fn is_empty(&self) -> Result<bool> {
        Ok(self.inbox_count().await?.waiting == 0
            && self.layout().unfinished_jobs().first_keys(&self.kv, 1).await?.is_empty())
    }

    /// Counts the jobs in each state.
    ///
    /// This method reads the name of every job.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if listing the keys fails.
    pub async fn stats(&self) -> Result<QueueStats> {
        let layout = self.layout();
        let now = self.now();
        let inbox = self.inbox_count().await?;
        let dead = layout.all_of(Directory::Dead);
        let (claims, dead, is_paused) = tokio::try_join!(Claims::read(self), dead.count(&self.kv), self.is_paused())?;
        let mut jobs = 0_u64;
        let mut in_backoff = 0;
        let mut scheduled = 0;
        let mut blocked = 0;
        let mut oldest_due = inbox.first_due.filter(|due| *due <= now);
        let count = |key: String| {
            jobs += 1;
            let unclaimed = JobState::of(layout, &key, None, now);
            in_backoff += u64::from(unclaimed == JobState::Retrying);
            blocked += u64::from(unclaimed == JobState::Blocked);
            scheduled += u64::from(unclaimed == JobState::Scheduled);
            oldest_due = oldest_due.into_iter().chain(listing::waiting_since(layout, &key, &claims, now)).min();
        };
        layout.unfinished_jobs().each_key(&self.kv, count).await?;
        let claimed = claims.len() as u64 + in_backoff;
        let retrying = claims.ids(Claim::Failed).count() as u64 + in_backoff;
        let waiting = jobs.saturating_sub(scheduled + claimed).max(blocked) + inbox.waiting;
        let oldest_due = oldest_due.filter(|_| waiting > 0);
        let InboxCount { waiting: in_inbox, rejected, .. } = inbox;
        Ok(QueueStats {
            waiting,
            blocked,
            in_inbox,
            rejected,
            claimed,
            retrying,
            scheduled,
            dead,
            oldest_due,
            is_paused,
        })
    }

    /// Returns the first `limit` jobs that are in the given state.
    ///
    /// Jobs are sorted by when they are due, and waiting jobs by their priority first. Jobs that have ended are sorted by id. If
    /// more than `limit` jobs are blocked, you get those of the first groups by name.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// use kvdb::recipes::{JobState, Queue};
    ///
    /// let mail = Queue::new(&kv, "mail");
    /// # let id = mail.put("welcome user 7").await?;
    /// # mail.next().await?.fail_with("the mail server is down").await?;
    /// for job in mail.jobs(JobState::Retrying, 100).await? {
    ///     println!("{} has failed {:?} times: {:?}", job.id, job.attempts, job.reason);
    ///     mail.make_due(&job.id).await?; // the mail server is back
    /// }
    /// # assert_eq!(mail.next().await?.attempt, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// The list is not a snapshot, so if a job changes state during the call, it may be missing or out of date.
    ///
    /// If the store supports `NATIVE_TXN`, this method reads only the claims and about as many jobs as you ask for,
    /// however long the backlog is.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if a read fails.
    pub async fn jobs(&self, state: JobState, limit: usize) -> Result<Vec<JobInfo>> {
        listing::first_jobs(self, state, limit).await
    }

    /// Looks up a job by its id.
    ///
    /// All of the job's keys are read at once, so a job is never missed while it changes state. Returns `None` if the job has
    /// ended without [a record](Self::keep_finished), or never existed.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if a read fails.
    pub async fn job(&self, id: &str) -> Result<Option<JobInfo>> {
        Ok(listing::describe(self, id, &JobKeys::read(&self.kv, self.layout(), id).await?))
    }

    /// Like [`Queue::job`], but looks up the job that has this [key](Self::with_key).
    ///
    /// # Errors
    /// Returns `InvalidArgument` or `TooLarge` if no job can have this key. See also the [common errors](kvdb_core::Kvdb#errors).
    pub async fn job_by_key(&self, key: &str) -> Result<Option<JobInfo>> {
        let entry = self.kv.get(&self.key_entry(key)?).await?;
        let Some(KeyEntry { id, .. }) = entry.as_ref().and_then(KeyEntry::read) else { return Ok(None) };
        self.job(id).await
    }

    /// Makes a retrying or scheduled job due now.
    ///
    /// The job keeps its attempt count, and queues behind the jobs that are already due.
    ///
    /// If the job is in another state or does not exist, this method changes nothing and returns `false`. To retry a
    /// dead job, use [`revive`](Self::revive).
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if a read or the transaction fails. If the outcome is
    /// unknown, call `make_due` again. In that case, `false` can also mean that the first call succeeded.
    pub async fn make_due(&self, id: &str) -> Result<bool> {
        let layout = self.layout();
        loop {
            let job = JobKeys::read(&self.kv, layout, id).await?;
            let now = self.now();
            let (Some(state @ (JobState::Retrying | JobState::Scheduled)), Some(copy)) =
                (job.state(layout, now), job.live_copy())
            else {
                return Ok(false);
            };
            if self.commit(layout.make_due(&job, state, copy.value.clone(), now)).await?.succeeded {
                return Ok(true);
            }
        }
    }

    /// Returns the sorted names of all queues that are paused or contain jobs, including dead jobs and records.
    ///
    /// This function reads the name of every key in the domain.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if listing the keys fails.
    pub async fn names(kv: &Handle) -> Result<Vec<String>> {
        let mut names = BTreeSet::from_iter(inbox::counts(kv, "").await?.into_iter().map(|count| count.queue));
        let mut pages = kv.list_opts(Target::Tree(""), with!(ListOptions::default(), keys_only = true)).await?;
        while let Some(page) = pages.next().await.transpose()? {
            names.extend(page.names.iter().filter_map(|key| queue_of(key)).map(str::to_owned));
        }
        Ok(names.into_iter().collect())
    }

    /// Returns the dead jobs, such as those that were claimed too many times without being finished.
    ///
    /// Each pair's key is the job's id.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if listing the keys fails.
    pub async fn dead(&self) -> Result<Vec<KvPair>> {
        let directory = self.layout().prefix(Directory::Dead);
        let mut dead = self.layout().all_of(Directory::Dead).pairs(&self.kv).await?;
        for pair in &mut dead {
            pair.key.drain(..directory.len());
        }
        Ok(dead)
    }

    /// Like [`Queue::dead`], but also returns when and why each job last failed.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if a read fails.
    pub async fn dead_jobs(&self) -> Result<Vec<DeadJob>> {
        let layout = self.layout();
        let dead = self.dead().await?;
        let key = |job: &KvPair| layout.key(Directory::Reasons, &job.key);
        let mut reasons = BTreeMap::new();
        if dead.len() > MOST_SINGLE_READS {
            // Retrying jobs have reasons too, and there can be many.
            let listed = self.kv.list(&layout.prefix(Directory::Reasons)).limit(2 * dead.len()).await?;
            reasons.extend(listed.into_iter().map(|why| (why.key.clone(), why)));
        }
        let missing: Vec<_> = dead.iter().map(key).filter(|key| !reasons.contains_key(key)).collect();
        reasons.extend(self.kv.get_many(missing).await?.into_iter().flatten().map(|why| (why.key.clone(), why)));
        let job = |pair: KvPair| {
            let failure = reasons.get(&key(&pair)).map(LastFailure::read).unwrap_or_default();
            DeadJob { id: pair.key, value: pair.value, failed_at: failure.at, reason: failure.reason }
        };
        Ok(dead.into_iter().map(job).collect())
    }

    /// Permanently deletes a dead job.
    ///
    /// # Errors
    /// Returns `NotFound` if no dead job has this id. See also the [common errors](kvdb_core::Kvdb#errors).
    pub async fn discard(&self, id: &str) -> Result<()> {
        if is_job_id(id) && self.commit(self.layout().discard(id)).await?.succeeded {
            Ok(())
        } else {
            Err(self.not_dead(id))
        }
    }

    /// Puts a dead job back into the queue, as if it had never been tried.
    ///
    /// On Consul and ZooKeeper, each worker may take up to 1/64 of the backlog ahead of the revived job.
    ///
    /// # Errors
    /// Returns `NotFound` if no dead job has this id. See also the [common errors](kvdb_core::Kvdb#errors).
    pub async fn revive(&self, id: &str) -> Result<()> {
        let layout = self.layout();
        loop {
            let job = JobKeys::read(&self.kv, layout, id).await?;
            let (Some(dead), Some(state)) = (&job.dead, job.state(layout, self.now())) else {
                return Err(self.not_dead(id));
            };
            if self.commit(layout.revive(&job, state, dead.value.clone(), self.now())).await?.succeeded {
                return Ok(());
            }
        }
    }

    fn not_dead(&self, id: &str) -> Error {
        Error::new(ErrorKind::NotFound, "no dead job has this id").with_key(self.layout().key(Directory::Dead, id))
    }
}
