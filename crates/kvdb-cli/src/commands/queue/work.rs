//! `kvdb queue work`.

use std::ffi::OsString;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Seek as _, Write as _};
use std::num::NonZeroU32;
use std::pin::pin;
use std::process::ExitStatus;
use std::task::Poll;
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt as _;
use kvdb::prelude::*;
use kvdb::recipes::{self, Job, RateLimit};
use serde_json::json;

use crate::child::{self, Variables};
use crate::commands::lock::this_process;
use crate::failure::Failure;
use crate::job::{self, Grace, JobOptions};
use crate::output::note;
use crate::signals::{self, Signals};
use crate::store::Context;
use crate::{arguments, key};

#[derive(Debug, Args)]
pub(super) struct Work {
    #[arg(value_parser = key::parse_non_empty)]
    pub(super) name: String,
    /// End after this many runs of the command
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// How many times a job is tried [default: 5, or as many as in a service if one has granted the job more]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    tries: Option<u32>,
    /// When a job is retried after a failure or a crash [default: 16s]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    ttl: Option<Duration>,
    /// The time between TERM and KILL if the store cannot be reached [default: a quarter of the TTL]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    grace: Option<Duration>,
    /// Start a job only while fewer than N jobs of its group are running, across all workers
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    per_group: Option<u32>,
    /// Start at most N jobs per period across all workers, such as 100/1m
    #[arg(long, value_name = "N/PERIOD", value_parser = Rate::parse)]
    rate: Option<Rate>,
    /// The name of that rate limit, to share it with other queues or programs [default: the queue's name]
    #[arg(long, value_name = "NAME", requires = "rate", value_parser = key::parse_non_empty)]
    rate_name: Option<String>,
    /// End when no job waits, runs at another worker or will be tried again, whatever is scheduled for later, or when the queue is paused; with --timeout, also fail in an outage
    #[arg(long)]
    pub(super) until_empty: bool,
    /// At the first TERM or Ctrl-C, let the running job finish
    #[arg(long)]
    finish_job: bool,
    #[command(flatten)]
    job: JobOptions,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug)]
struct Rate {
    jobs: NonZeroU32,
    period: Duration,
}

impl Rate {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let parse = || {
            let (jobs, period) = text.split_once('/')?;
            // The period may be a bare unit, as in `100/s`.
            let count = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
            let period = arguments::duration(&format!("{count}{period}")).ok()?;
            (!period.is_zero()).then_some(Self { jobs: jobs.trim().parse().ok()?, period })
        };
        parse().ok_or("expected a number of jobs and a period that are above zero, such as 100/1m or 5/s")
    }
}

/// The queue's TTL if `--ttl` is not given. It is adjusted to the nearest TTL that the store supports.
const DEFAULT_TTL: Duration = Duration::from_secs(16);

/// How often a worker with `--until-empty` counts the jobs while it waits for one.
const COUNT_EVERY: Duration = Duration::from_millis(500);

/// How long an exiting worker keeps looking for a job. After that, it only waits for a claim that is in flight.
const LAST_LOOK: Duration = Duration::from_millis(250);

/// How long to wait for kvdb's own copy of a signal after a failure. A child that handles TERM can exit with any code.
const OWN_SIGNAL: Duration = Duration::from_millis(100);

impl Work {
    pub(super) async fn run(self, kv: &Handle, context: &Context) -> Result<(), Failure> {
        let store = &context.for_child();
        let is_patient = context.outlasts_outages;
        let ttl = self.ttl.unwrap_or_else(|| kv.limits().nearest_ttl(DEFAULT_TTL));
        let grace = Grace::of_job(kv, ttl, self.grace)?;
        let mut queue = recipes::Queue::new(kv, &self.name).ttl(ttl).worker_id(this_process());
        let mut signals = Signals::for_job()?;
        if let Some(tries) = self.tries {
            queue = queue.tries(tries);
        }
        if let Some(jobs) = self.per_group {
            queue = queue.concurrency_per_group(jobs);
        }
        if let Some(Rate { jobs, period }) = self.rate {
            queue = queue.rate_limit(&RateLimit::new(
                kv,
                self.rate_name.as_ref().unwrap_or(&self.name),
                jobs.get(),
                period,
            ));
        }
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let Some(job) = self.next(&queue, is_patient, &mut signals).await? else { break };
            let id = job.id.clone();
            let attempt = job.attempt;
            let mut is_abandoning = false;
            let failure = self.work_on(job, store, grace, &mut is_abandoning, &mut signals).await?;
            if context.out.is_json() {
                context.out.line(&json!({ "id": id, "attempt": attempt, "error": failure }).to_string())?;
            } else if let Some(failure) = failure {
                note(&format!("try {attempt} of the job {}: {failure}", key::shown(&id)));
            }
            if is_abandoning && is_patient && !signals.received {
                signals.end(job::wait_for_store(kv, "job", ttl).map(Ok)).await?;
            }
            if signals.received {
                break;
            }
        }
        Ok(())
    }

    /// Waits for the next job, or returns `None` if the worker must exit. Fails in an outage unless `patient` is set.
    async fn next(&self, queue: &recipes::Queue, patient: bool, signals: &mut Signals) -> Result<Option<Job>, Failure> {
        let empty = async {
            let has_jobs = async || {
                let jobs = queue.stats().await?;
                if jobs.is_paused {
                    note(&format!("the queue `{}` is paused; `kvdb queue resume` ends that", key::shown(&self.name)));
                }
                Ok::<_, Error>(!jobs.is_paused && jobs.waiting + jobs.claimed > 0)
            };
            // A patient worker can ignore errors here, because a permanent error also fails `queue.next()`.
            while has_jobs().await.or_else(|error| if patient { Ok(true) } else { Err(error) })? {
                tokio::time::sleep(COUNT_EVERY).await;
            }
            Ok::<_, Error>(())
        };
        let mut next = pin!(queue.next());
        let signal = tokio::select! {
            biased;
            signal = signals.next() => Some(signal),
            job = &mut next => return Ok(Some(job?)),
            empty = empty, if self.until_empty => empty.map(|()| None)?,
        };
        let mut last_look = pin!(tokio::time::sleep(LAST_LOOK));
        // Finish an in-flight claim: if it were dropped, the process would exit before the job is returned to the
        // queue. The call's timeout limits the wait for the reply.
        let last_job = poll_fn(|context| match next.as_mut().poll(context) {
            Poll::Ready(job) => Poll::Ready(Some(job)),
            Poll::Pending if kvdb::recipes::internal::is_claiming(queue) => Poll::Pending,
            Poll::Pending => last_look.as_mut().poll(context).map(|()| None),
        });
        match (last_job.await, signal) {
            (Some(job), None) => return Ok(Some(job?)),
            (Some(Ok(job)), Some(_)) => drop(job.give_back().await),
            _ => {}
        }
        signal.filter(|signal| !signals::asks_to_end(*signal)).map_or(Ok(None), |signal| Err(signals::ended_by(signal)))
    }

    /// Runs the command for `job`. Returns why the job is unfinished, or an error if any other job would fail too. Sets
    /// `is_abandoning` if the job is being freed in the background.
    async fn work_on(
        &self,
        job: Job,
        store: &Variables,
        grace: Grace,
        is_abandoning: &mut bool,
        signals: &mut Signals,
    ) -> Result<Option<String>, Failure> {
        let mut variables = child::under_lock(store, &job.fence());
        variables
            .extend([("KVDB_JOB_ID", key::shown(&job.id).into_owned()), ("KVDB_JOB_ATTEMPT", job.attempt.to_string())]);
        variables.extend([("KVDB_JOB_GROUP", key::shown(&job.group().unwrap_or_default()).into_owned())]);
        let mut command = job::Job::new(&self.command, &variables, self.job, grace);
        let ran = async {
            let action =
                "cannot write the job to a temporary file (set TMPDIR to a writable directory with free space)";
            let input = input_file(&job.value).map_err(|error| Failure::Io(action.to_owned(), error))?;
            (command.input, command.finishes, signals.passed_on) = (Some(input), self.finish_job, false);
            command.run(&job, signals).await
        };
        let ran = ran.await;
        if !ran.as_ref().is_ok_and(ExitStatus::success) {
            signals.wait_for_end(OWN_SIGNAL).await;
        }
        let is_stopped = |status| !self.finish_job || signals.passed_on || job::is_stopped(status);
        Ok(match ran {
            Ok(status) if status.success() => job.finish().await.err().map(|error| error.to_string()),
            Ok(status) if !signals.received || !is_stopped(status) => {
                let failure = format!("the command ended with {status}");
                match job.fail_with(&failure).await {
                    Ok(true) => Some(format!("{failure}; that was its last attempt")),
                    Ok(false) => Some(failure),
                    Err(error) => Some(format!("{failure}; {error}")),
                }
            }
            Err(Failure::Store(lost)) => {
                // A cancelled job keeps its group's slot until its lease ends.
                if command.was_cut_short || job.is_cancelled() {
                    *is_abandoning = !job.is_cancelled();
                    kvdb::recipes::internal::abandon(job);
                }
                Some(lost.to_string())
            }
            Err(failure) if !signals.received => {
                let _ = job.give_back().await;
                return Err(failure);
            }
            // Not the job's fault, so the attempt doesn't count. The signal may also have hit a starting supervisor.
            _ => {
                Some(job.give_back().await.map_or_else(|error| error.to_string(), |()| "it was given back".to_owned()))
            }
        })
    }
}

/// Returns an anonymous file that contains a job's value. Unlike a pipe, a file lets the command seek in its input.
fn input_file(value: &[u8]) -> io::Result<File> {
    let fill = |mut file: File| {
        file.write_all(value)?;
        file.rewind()?;
        Ok(file)
    };
    let on_disk = tempfile::tempfile().and_then(fill);
    // A container may have no writable directory.
    #[cfg(target_os = "linux")]
    if on_disk.is_err()
        && let Ok(in_memory) = rustix::fs::memfd_create("kvdb-job", rustix::fs::MemfdFlags::CLOEXEC)
    {
        return fill(in_memory.into());
    }
    on_disk
}
