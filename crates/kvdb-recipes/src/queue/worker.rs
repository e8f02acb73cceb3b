//! The long-running worker behind [`Queue::run_until`] (contract 13.34).

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{OptionFuture, try_join};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use kvdb_core::for_recipes::{process_id, to_json};
use kvdb_core::{Bytes, Error, ErrorKind, IntoValue, KvdbExt as _, Result, TxnOp};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::Instrument as _;

use super::claim::retry;
use super::dispatcher::{Dispatcher, SlotEnd};
use super::layout::group_name;
use super::outcome::{log_if_failed, report_start};
use super::{Job, Queue, leases};
use crate::decoding::reads_value;
use crate::supervisor::{Ended, Failure, JobTimeout, OnFailure, Ownership, RetryDelay, Supervisor, Tenure, has_tenure};

const MOST_WORKERS: usize = 65_536;

/// A job that [`Queue::run_until`] has passed to your handler.
///
/// You can fence a write with it by calling `.fenced_by(&job)`.
#[derive(Clone, derive_more::Debug)]
#[non_exhaustive]
#[debug("RunningJob {{ id: {id:?}, attempt: {attempt:?}, .. }}")]
pub struct RunningJob {
    /// The job's id, which is the same for every attempt. Use it as an idempotency key.
    pub id: String,
    /// The job's value.
    pub value: Bytes,
    /// The number of the current attempt, starting at 1.
    pub attempt: u32,
    job: Weak<Job>,
    tenure: Tenure,
}

has_tenure!(RunningJob);
reads_value!(RunningJob, value, id);

impl RunningJob {
    /// Returns the job's [group](Queue::group).
    #[must_use]
    pub fn group(&self) -> Option<String> {
        group_name(&self.id)
    }

    /// Removes the job and writes its results in one transaction.
    ///
    /// Call this as your handler's last step. During an outage, or after a transient error such as `StorageFull`, it
    /// keeps retrying for one [TTL](Queue::ttl).
    ///
    /// # Errors
    /// Returns the same errors as [`Job::finish_with`].
    pub async fn finish_with(&self, results: impl IntoIterator<Item = TxnOp>) -> Result<()> {
        let results = Vec::from_iter(results);
        let job = self.job()?;
        retry(&job.queue, || job.remove(None, results.clone())).await
    }

    /// Like [`finish_with`](Self::finish_with), but stores `result` in the job's record, for [`Queue::wait`] and [`Queue::job`].
    ///
    /// If the job's producer has not set [`keep_finished`](Queue::keep_finished), the result is discarded.
    ///
    /// # Errors
    /// Returns the same errors as [`Job::finish_with`].
    pub async fn finish_with_result(&self, result: impl IntoValue + Send) -> Result<()> {
        let result = result.into_value();
        let job = self.job()?;
        retry(&job.queue, || job.remove(Some(result.clone()), Vec::new())).await
    }

    /// Like [`finish_with_result`](Self::finish_with_result), but serializes the result as JSON.
    ///
    /// # Errors
    /// Returns `Serialization` if the result cannot be serialized as JSON. Otherwise, it fails like [`Job::finish_with`].
    pub fn finish_with_value<T: serde::Serialize + ?Sized>(
        &self,
        result: &T,
    ) -> impl Future<Output = Result<()>> + Send {
        let result = to_json(result);
        async move { self.finish_with_result(result?).await }
    }

    /// Moves the job to the [dead jobs](Queue::dead_jobs) without any further attempts.
    ///
    /// Call this as your handler's last step, and only if no version of your program can process the job. If you cannot
    /// decode a job, return the error instead, so that a newer replica can pick the job up.
    ///
    /// # Errors
    /// Returns the same errors as [`finish_with`](Self::finish_with).
    pub async fn dead_letter(&self, reason: &str) -> Result<()> {
        let job = self.job()?;
        retry(&job.queue, || job.bury(reason)).await
    }

    /// Ends this attempt without a failure, and makes the job due again after `pause`.
    ///
    /// Use this when a service asks you to come back later, for example with the HTTP `Retry-After` header. Call it as
    /// your handler's last step.
    ///
    /// The attempt does not count, and there is no limit on how many times a job can be snoozed.
    ///
    /// # Errors
    /// Returns the same errors as [`finish_with`](Self::finish_with).
    pub async fn snooze(&self, pause: Duration) -> Result<()> {
        let job = self.job()?;
        retry(&job.queue, || job.snooze(pause)).await
    }

    fn job(&self) -> Result<Arc<Job>> {
        self.job.upgrade().ok_or_else(|| Error::new(ErrorKind::LockLost, "this attempt of the job has ended"))
    }
}

impl Queue {
    /// Sets the name under which others see this worker.
    ///
    /// It appears in [`JobInfo::worker`](super::JobInfo::worker) and in the list of locks. It does not have to be unique, and
    /// defaults to the host name and the process id.
    #[must_use]
    pub fn id(self, id: impl Into<String>) -> Self {
        self.worker_id(id)
    }

    /// Sets how many jobs [`run_until`](Self::run_until) processes concurrently.
    ///
    /// The value must be between 1 and 65,536. The default is 1.
    #[must_use]
    pub const fn concurrency(mut self, jobs: usize) -> Self {
        self.concurrency = jobs;
        self
    }

    /// Sets the first and the longest pause before [`run_until`](Self::run_until) retries a failed job.
    ///
    /// The pause doubles with each attempt, and is multiplied by a random factor between 1 and 2. By default, `first`
    /// is one [TTL](Self::ttl) and `longest` is five minutes, or the TTL if that is longer.
    ///
    /// The backoff does not affect the number of attempts, which is 20 with the default TTL. To change that number, set
    /// [`tries`](Self::tries).
    #[must_use]
    pub const fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.backoff = Some(RetryDelay::between(first, longest));
        self
    }

    /// Sets how long an attempt may run before [`run_until`](Self::run_until) drops it and counts it as a failure.
    ///
    /// By default there is no limit, but kvdb logs a warning after 10 minutes. If your handler blocks its thread, it is
    /// not dropped until its next `.await`.
    #[must_use]
    pub const fn job_timeout(mut self, limit: Duration) -> Self {
        self.job_timeout = JobTimeout(Some(limit));
        self
    }

    /// Sets how long a handler may keep running after [`RunningJob::leaving`] resolves.
    ///
    /// The default is 10 seconds.
    #[must_use]
    pub const fn drain(mut self, drain: Duration) -> Self {
        self.drain = drain;
        self
    }

    /// Registers a callback for failed attempts in [`run_until`](Self::run_until).
    ///
    /// kvdb calls `report` with the job's id whenever your handler fails, panics, or exceeds the job timeout or the
    /// drain time. Each failure is also logged as a warning.
    ///
    /// The callback must not block.
    #[must_use]
    pub fn on_failure(mut self, report: impl Fn(String, Failure) + Send + Sync + 'static) -> Self {
        self.on_failure = OnFailure(Arc::new(report));
        self
    }

    /// Runs the handler `work` for each job until `stop` resolves.
    ///
    /// See [`Queue`] for an example. Delivery is at-least-once, so your handler must be idempotent.
    ///
    /// If the handler returns `Ok`, the job is finished. If it fails, the job becomes due again after its
    /// [backoff](Self::backoff), and queues behind the jobs that were due earlier. Retries continue for more than an
    /// hour unless you set [`tries`](Self::tries) or the backoff.
    ///
    /// If the handler fails or is dropped during the drain, the job returns to the queue and the attempt does not
    /// count. You can therefore abandon a job by returning an error when [`RunningJob::leaving`] resolves.
    ///
    /// Claims and finishes are sent in batches. `finish_with`, snoozes and failures each take a separate request, and
    /// so does every claim and finish on Consul and ZooKeeper, or if a wrapper changes stored values.
    ///
    /// To pass a handler through your own function, declare it as `impl Fn(RunningJob) -> W`. With `impl AsyncFn`, a
    /// handler that borrows from an `Arc` doesn't compile inside `tokio::spawn`.
    ///
    /// # Errors
    /// Returns an error at startup if the configuration is invalid. Once running, it fails only on unrecoverable
    /// errors, as described in [contract 13.31](kvdb_core::contract#13.31).
    ///
    /// # Cancel safety
    /// If you drop the future, any running handlers are dropped without a drain.
    pub async fn run_until<W, E>(&self, stop: impl Future, work: impl FnMut(RunningJob) -> W) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        if !(1..=MOST_WORKERS).contains(&self.concurrency) {
            let message = format!("invalid concurrency {}; expected 1 to {MOST_WORKERS}", self.concurrency);
            return Err(Error::invalid(message).with_key(self.name.as_str()));
        }
        if let Some(RetryDelay { first, longest, .. }) = self.backoff.filter(|backoff| backoff.first > backoff.longest)
        {
            let message =
                format!("invalid backoff: the first pause of {first:?} is longer than the longest one of {longest:?}");
            return Err(Error::invalid(message).with_key(self.name.as_str()));
        }
        self.job_timeout.check(&self.name)?;
        self.check_rate_limit()?;
        let sample_claim = self.layout().sample_claim();
        self.kv.engine().check_leased(&sample_claim, &Bytes::new(), self.ttl)?;
        report_start(self);
        let supervisor = Supervisor::new(&self.kv, &self.name, self.drain);
        let mut queue = Self { is_supervised: true, ..self.clone() };
        queue.worker_id.get_or_insert_with(process_id);
        queue.tries.get_or_insert_with(|| self.retry_policy().attempts_of_run_until());
        let work = Mutex::new(work);
        let (starts, mut started) = mpsc::unbounded_channel();
        let (ends, ended) = mpsc::unbounded_channel();
        let slots = async {
            let run = |job| queue.work(job, &supervisor, &work).map(|end| drop(ends.send(end)));
            stream::poll_fn(|context| started.poll_recv(context)).for_each_concurrent(None, run).await;
            Ok(())
        };
        let dispatching = async {
            supervisor.start(|| self.kv.get(&sample_claim).into_future()).await?;
            // Grant a lease now to validate the TTL, because only the server knows its limits. The first job reuses this lease.
            if let Some(lease) = supervisor.retry(|| leases::take(&queue)).await? {
                leases::keep(&queue, lease);
            }
            Dispatcher::new(&queue, &supervisor, starts, ended).run().await
        };
        // Poll the dispatcher first, because busy handlers can exhaust the task's coop budget. Its future is boxed
        // because it is large.
        supervisor.run(stop, try_join(Box::pin(dispatching), slots).map(|ended| ended.map(drop))).await
    }

    /// Runs one attempt of a job.
    async fn work<W, E>(
        &self,
        job: Job,
        supervisor: &Supervisor<'_>,
        work: &Mutex<impl FnMut(RunningJob) -> W>,
    ) -> SlotEnd
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        let in_time = job.turn.map(|turn| supervisor.unless_stopped(turn.arrive()));
        let is_late = OptionFuture::from(in_time).await.flatten() == Some(false);
        if is_late || supervisor.is_stopping() {
            let id = job.id.clone();
            log_if_failed(&job.give_back().await, "give_back", self, &id);
            return SlotEnd::Free;
        }
        let ownership = Ownership::new(job);
        let job = Arc::clone(&ownership.owned);
        let running = RunningJob {
            id: job.id.clone(),
            value: job.value.clone(),
            attempt: job.attempt,
            job: Arc::downgrade(&job),
            tenure: ownership.tenure(),
        };
        let span = tracing::info_span!("job", queue = self.name, job_id = job.id, attempt = job.attempt);
        let attempt = self.job_timeout.apply(supervisor.attempt(|| (work.lock())(running)));
        let ended = supervisor.supervise(&ownership, attempt.instrument(span)).await;
        drop(ownership);
        match ended {
            Ended::Done if !job.has_ended() => return SlotEnd::Done(job),
            // Boxed, so that this future's size is not added to every slot.
            Ended::Failed(failure) => Box::pin(self.handle_failure(&job, failure, supervisor)).await,
            Ended::Done | Ended::Lost => {}
        }
        Job::keep_lease_of(job);
        SlotEnd::Free
    }

    async fn handle_failure(&self, job: &Job, failure: Failure, supervisor: &Supervisor<'_>) {
        let causes = || std::iter::successors(Some(&*failure as &dyn std::error::Error), |cause| cause.source());
        let reason = Vec::from_iter(causes().map(ToString::to_string)).join(": ");
        // A cancellation makes the handler's fenced writes fail, which is no failure of the job.
        let is_fenced_out =
            causes().filter_map(|cause| cause.downcast_ref::<Error>()).any(|it| *it == ErrorKind::LockLost);
        if is_fenced_out {
            job.check_for_cancellation().await;
        }
        if job.is_cancelled() {
            return;
        }
        (self.on_failure.0)(job.id.clone(), failure);
        if !job.has_ended() && !supervisor.is_stopping() {
            job.log_if_failed(&job.fail_attempt(&reason).await, "bury");
            return;
        }
        tracing::warn!(event = "work_failed", queue = self.name, job_id = job.id, error = reason, "a job failed");
        if !job.has_ended() {
            job.log_if_failed(&job.unclaim().await, "give_back");
        }
    }
}
