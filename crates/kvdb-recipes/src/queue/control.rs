//! Methods that wait for a job (contract 13.43), cancel it (13.37, 13.44), and pause the queue (13.45).

use kvdb_core::backend::Backoff;
use kvdb_core::{KvPair, KvdbExt as _, Result, Watch, txn};

use super::layout::{JobKeys, JobState, Layout, Line};
use super::outcome::{Outcome, OutcomeReporter};
use super::{JobInfo, Queue, groups, listing, watch_ended};
use crate::supervisor::is_interruption;

/// A watch on the key that stores an unfinished job. Every ending deletes that key.
struct JobWatch {
    /// The pair as it was before the watch was opened. If its revision is the same afterwards, the watch will report the deletion even on a
    /// store that merges changes.
    stored: KvPair,
    changes: Watch,
}

impl Queue {
    /// Waits until a job is finished, cancelled or dead, and returns it in that state.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    /// use kvdb::recipes::{JobState, Queue};
    ///
    /// let sums = Queue::new(&kv, "sums");
    /// let id = sums.keep_finished(Duration::from_hours(1)).put_value(&[1, 2]).await?;
    /// # sums.next().await?.finish_with_value(&3).await?;
    /// match sums.wait(&id).await? {
    ///     Some(job) if job.state == JobState::Finished => assert_eq!(job.result_value()?, Some(3)),
    ///     Some(job) => println!("the job is {}", job.state),
    ///     None => println!("the job's record is no longer kept"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// Returns `None` if the job has ended without [a record](Self::keep_finished), or never existed. It returns
    /// immediately if the job has already ended. Otherwise, it waits without a limit, through outages and retries.
    ///
    /// # Errors
    /// Fails only on errors that waiting cannot resolve, such as `PermissionDenied` and `Closed`.
    ///
    /// # Cancel safety
    /// This method changes nothing, so you can wrap it in `tokio::time::timeout`.
    pub async fn wait(&self, id: &str) -> Result<Option<JobInfo>> {
        Backoff::retry(|| self.until_ended(id), is_interruption).await
    }

    async fn until_ended(&self, id: &str) -> Result<Option<JobInfo>> {
        let mut watch: Option<JobWatch> = None;
        loop {
            let keys = JobKeys::read(&self.kv, self.layout(), id).await?;
            let job = listing::describe(self, id, &keys);
            let is_unfinished = job.as_ref().is_some_and(|job| !job.state.has_ended());
            let Some(stored) = keys.live_copy().or(keys.claim.as_ref()).filter(|_| is_unfinished) else {
                return Ok(job);
            };
            let is_watched =
                |it: &JobWatch| it.stored.key == stored.key && it.stored.modified_index == stored.modified_index;
            match watch.take().filter(is_watched) {
                Some(mut watch) => drop(watch.changes.next().await.ok_or_else(watch_ended)??),
                None => {
                    watch = Some(JobWatch { stored: stored.clone(), changes: self.kv.watch_key(&stored.key).await? })
                }
            }
        }
    }

    /// Removes a job that is waiting for a worker, for its group, for its scheduled time, or for its next attempt.
    ///
    /// Returns `false` if the job is currently running, has already finished, or has been dead-lettered. To stop a
    /// running job too, use [`cancel_running`](Self::cancel_running).
    ///
    /// If a worker dies, drops its job, or calls [`Job::fail`](super::Job::fail), the job still counts as running for
    /// one TTL, because it looks the same in the store as a running job.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if a read or the transaction fails. If the outcome is
    /// unknown, call `cancel` again. In that case, `false` can also mean that the first call removed the job.
    pub async fn cancel(&self, id: &str) -> Result<bool> {
        self.cancel_if(id, |state| state != JobState::Running).await
    }

    /// Like [`cancel`](Self::cancel), but also cancels a job that is running.
    ///
    /// The job's fence fails immediately, so the job can no longer finish, and it is not retried. Within three seconds,
    /// [`run_until`](Self::run_until) drops its handler, and [`Job::lost`](super::Job::lost) resolves. Whatever the
    /// handler has already done outside the store stays done.
    ///
    /// If you restore the queue before the worker has noticed, the handler can keep running, although its fence fails.
    ///
    /// Returns `false` if the job has already ended.
    ///
    /// # Errors
    /// Returns the same errors as [`cancel`](Self::cancel).
    #[doc(alias = "abort")]
    pub async fn cancel_running(&self, id: &str) -> Result<bool> {
        self.cancel_if(id, |_| true).await
    }

    async fn cancel_if(&self, id: &str, may_cancel: fn(JobState) -> bool) -> Result<bool> {
        let layout = self.layout();
        loop {
            let job = JobKeys::read(&self.kv, layout, id).await?;
            let now = self.now();
            let Some(state) = job.state(layout, now).filter(|state| !state.has_ended() && may_cancel(*state)) else {
                return Ok(false);
            };
            if self.commit(layout.cancel(&job, now)).await?.succeeded {
                // The worker of a running job reports its attempt.
                if state != JobState::Running {
                    OutcomeReporter::new(self, id, None).report(Outcome::Cancelled);
                }
                if let Some(line) = Line::of(id).filter(|_| state == JobState::Blocked) {
                    // If this fails, a worker closes the line.
                    let _ = groups::close_if_empty(self, &line).await;
                }
                return Ok(true);
            }
        }
    }

    /// Stops all workers from claiming jobs, until you call [`resume`](Self::resume).
    ///
    /// The pause is stored, so it also holds for workers that start later. No claim succeeds once this method has
    /// returned. Jobs that are running continue, and you can still add jobs.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if the write fails. It is safe to call `pause` again.
    pub async fn pause(&self) -> Result<()> {
        self.commit(Layout::write(vec![txn::put(self.layout().pause(), "")])).await.map(drop)
    }

    /// Ends a [pause](Self::pause), if there is one.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if the write fails. It is safe to call `resume` again.
    pub async fn resume(&self) -> Result<()> {
        self.commit(Layout::write(vec![txn::delete(self.layout().pause())])).await.map(drop)
    }

    /// Returns whether the queue is [paused](Self::pause).
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if the read fails.
    pub async fn is_paused(&self) -> Result<bool> {
        Ok(self.kv.get(&self.layout().pause()).await?.is_some())
    }
}
