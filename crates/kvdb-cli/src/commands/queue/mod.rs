mod job_table;
mod jobs;

use std::ffi::OsString;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, IsTerminal as _, Seek as _, Write as _};
use std::path::Path;
use std::pin::pin;
use std::process::ExitStatus;
use std::task::Poll;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::FutureExt as _;
use kvdb::prelude::*;
use kvdb::recipes::{self, DeadJob, Job, QueueStats};
use serde_json::json;

use self::jobs::{List, rfc3339};
use super::lock::this_process;
use crate::child::{self, Variables};
use crate::failure::Failure;
use crate::job::{self, Grace, JobOptions};
use crate::layout::table;
use crate::output::{self, Output, note};
use crate::signals::{self, Signals};
use crate::store::{Context, MissingFile, describe};
use crate::terminal::confirm;
use crate::{arguments, key, outage};

/// Add jobs to a queue, work on them, and list, retry or cancel them
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb queue put mail 'welcome user 7'
  kvdb queue put mail 'remind user 7' --delay 72h
  kvdb queue work mail -- ./send.sh      the job is on its stdin
  kvdb queue work mail --until-empty --timeout 30s -- ./send.sh    for cron
  kvdb queue stats
  kvdb queue ls mail --state retrying    why they fail, and when they run again
  kvdb queue ls mail ID                  one job's whole reason and value
  kvdb queue retry mail ID
  kvdb queue cancel mail ID
  kvdb queue dead mail
  kvdb queue retry mail --all
  kvdb queue drop mail ID

`work` runs the command for one job at a time, until Ctrl-C. Exit code 0 finishes the job. After another code the job is retried \
when the TTL is over, and after --tries it is dead-lettered. Delivery is at-least-once, so make the command idempotent, or write its result with `kvdb put --fenced`. The \
command also gets KVDB_JOB_ID and KVDB_JOB_ATTEMPT.

TERM, INT and HUP stop the worker. They reach the command, and unless it exits with 0 the job is given back without using up an attempt. \
If the store cannot be reached, the command is ended as described in `kvdb lock --help`, before another worker can get the job.

CLAIMED jobs run, or wait for their next attempt after a failure or a crash. RETRYING counts those whose work has failed. \
SCHEDULED jobs are not due yet. OLDEST is how long the first waiting job has been due.")]
pub(crate) struct Queue {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a job and print its id
    Put {
        #[arg(value_parser = key::parse_non_empty)]
        name: String,
        /// The job; `-` reads it from stdin
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Let the job be due after this time
        #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
        delay: Option<Duration>,
    },
    /// Run a command for each job
    Work(Work),
    /// Count the jobs of a queue, or of all that have some
    Stats {
        #[arg(value_parser = key::parse)]
        name: Option<String>,
    },
    /// Print the ids and values of the jobs that failed too often; stderr has the time and the exit status of each
    Dead {
        #[arg(value_parser = key::parse_non_empty)]
        name: String,
    },
    /// List jobs with their states, due times, attempts and last failures, in the order in which they are due
    #[command(visible_alias = "list")]
    Ls(List),
    /// Run retrying or scheduled jobs now, and put dead jobs back into the queue
    Retry(Chosen),
    /// Remove jobs that are waiting, retrying or scheduled
    Cancel {
        #[arg(value_parser = key::parse_non_empty)]
        name: String,
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Delete dead jobs; --all asks first
    Drop {
        #[command(flatten)]
        jobs: Chosen,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct Chosen {
    #[arg(value_parser = key::parse_non_empty)]
    name: String,
    #[arg(required_unless_present = "all", conflicts_with = "all", value_name = "ID")]
    ids: Vec<String>,
    /// All dead jobs
    #[arg(long)]
    all: bool,
}

#[derive(Debug, Args)]
struct Work {
    #[arg(value_parser = key::parse_non_empty)]
    name: String,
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
    /// End when no job waits, runs at another worker or will be tried again, whatever is scheduled for later; with --timeout, also fail in an outage
    #[arg(long)]
    until_empty: bool,
    /// At the first TERM or Ctrl-C, let the running job finish
    #[arg(long)]
    finish_job: bool,
    #[command(flatten)]
    job: JobOptions,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Queue {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.coordinates = true;
        if matches!(self.action, Action::Put { .. } | Action::Work(_)) {
            context.missing_file = MissingFile::Create;
        }
        let is_patient = matches!(&self.action, Action::Work(work) if !work.until_empty || context.timeout.is_none());
        context.outlasts_outages = is_patient;
        let job = match &self.action {
            Action::Put { name, value, .. } if value == "-" => super::put::read_value(Path::new("-"), name, context)?,
            Action::Put { value, .. } => Bytes::from(value.clone()),
            _ => Bytes::new(),
        };
        let kv = outage::open(context, if is_patient { Duration::MAX } else { Duration::ZERO }).await?;
        let out = context.out;
        let place = describe(context.uri());
        let domain = key::shown(&kv.info().domain).into_owned();
        let place = if domain.is_empty() { place } else { format!("{place}, domain `{domain}`") };
        // A queue without jobs or workers has no keys, so it is indistinguishable from a misspelled name. Under
        // cron an empty queue is normal, so `work --until-empty` prints the note only at a terminal.
        let name = match &self.action {
            Action::Work(work) if work.until_empty && std::io::stderr().is_terminal() => Some(&work.name),
            Action::Stats { name: Some(name) } | Action::Dead { name } | Action::Cancel { name, .. } => Some(name),
            Action::Ls(list) => Some(&list.name),
            Action::Retry(jobs) | Action::Drop { jobs, .. } => Some(&jobs.name),
            _ => None,
        };
        if let Some(name) = name.filter(|_| !out.is_json()) {
            match is_in_use(kv, name).await {
                Ok(false) => note(&format!("the queue `{}` has no jobs in {place}; check its name", key::shown(name))),
                Err(error) if error.is_transient() && !is_patient => return Err(error.into()),
                _ => {}
            }
        }
        match self.action {
            Action::Put { name, delay, .. } => {
                let id = recipes::Queue::new(kv, &name).after(delay.unwrap_or_default()).put(job).await?;
                out.print(|| json!({ "id": id }), || id.clone())
            }
            Action::Work(work) => work.run(kv, context).await,
            Action::Stats { name } => stats(kv, name, &place, out).await,
            Action::Dead { name } => {
                let dead = recipes::Queue::new(kv, &name).dead_jobs().await?;
                dead.into_iter().try_for_each(|job| print_dead(job, out))
            }
            Action::Drop { jobs: Chosen { name, ids, all }, yes } => {
                let queue = recipes::Queue::new(kv, &name);
                let ids = if all { dead_ids(&queue).await? } else { ids };
                if all && !yes && !ids.is_empty() {
                    let question = format!("delete all dead jobs of `{}` ({})", key::shown(&name), ids.len());
                    confirm(&question, "add --yes to do it")?;
                }
                jobs::change_each(kv, &name, &ids, jobs::discard, out).await
            }
            Action::Retry(Chosen { name, all: true, .. }) => {
                let ids = dead_ids(&recipes::Queue::new(kv, &name)).await?;
                jobs::change_each(kv, &name, &ids, jobs::revive, out).await
            }
            Action::Retry(Chosen { name, ids, .. }) => jobs::change_each(kv, &name, &ids, jobs::retry, out).await,
            Action::Cancel { name, ids } => jobs::change_each(kv, &name, &ids, jobs::cancel, out).await,
            Action::Ls(list) => list.run(kv, out).await,
        }
    }
}

async fn dead_ids(queue: &recipes::Queue) -> Result<Vec<String>, Failure> {
    Ok(queue.dead().await?.into_iter().map(|job| job.key).collect())
}

/// Prints a dead job. Its last failure goes to stderr, because scripts parse the id and value from the stdout line.
fn print_dead(job: DeadJob, out: Output) -> Result<(), Failure> {
    let failed_at = job.failed_at.and_then(rfc3339);
    let json = || json!({ "id": job.id, "value": output::value_json(&job.value), "failed_at": failed_at, "reason": job.reason });
    out.print(json, || out.pair(&KvPair::new(job.id.clone(), job.value.clone())))?;
    if let (Some(at), Some(reason), false) = (failed_at, job.reason, out.is_json()) {
        note(&format!("{} failed at {at}: {reason}", key::shown(&job.id)));
    }
    Ok(())
}

/// Returns whether a queue has jobs or idle workers.
async fn is_in_use(kv: &Handle, name: &str) -> Result<bool, Error> {
    let jobs = recipes::Queue::new(kv, name).stats().await?;
    let has_jobs = jobs.waiting + jobs.claimed + jobs.scheduled + jobs.dead > 0;
    // Idle workers always use this layout, regardless of the `lock_layout` option.
    Ok(has_jobs || kv.engine().lock_queue(&format!("{name}/turn"), kvdb::LockLayout::Kvdb).await? > 0)
}

async fn stats(kv: &Handle, name: Option<String>, place: &str, out: Output) -> Result<(), Failure> {
    let names = match name {
        Some(name) => vec![name],
        None => recipes::Queue::names(kv).await?,
    };
    if names.is_empty() && !out.is_json() {
        note(&format!("no queue has jobs in {place}"));
    }
    let mut rows = Vec::new();
    for name in &names {
        let QueueStats { waiting, claimed, retrying, scheduled, dead, oldest_due, .. } =
            recipes::Queue::new(kv, name).stats().await?;
        let name = key::shown(name);
        let age = oldest_due.map(|due| due.elapsed().unwrap_or_default());
        if out.is_json() {
            let json = json!({
                "name": name,
                "waiting": waiting,
                "claimed": claimed,
                "dead": dead,
                "retrying": retrying,
                "scheduled": scheduled,
                "oldest_due": oldest_due.and_then(rfc3339),
                "oldest_age_ms": age.map(output::milliseconds),
            });
            out.line(&json.to_string())?;
        } else if retrying > 0 {
            note(&format!(
                "`{name}`: RETRYING jobs also count as CLAIMED; they failed, and are retried after the TTL or their backoff"
            ));
        }
        let age = age.map_or_else(|| "-".to_owned(), jobs::rounded);
        rows.push(
            [&name as &dyn ToString, &waiting, &claimed, &dead, &retrying, &scheduled, &age].map(ToString::to_string),
        );
    }
    let head = ["NAME", "WAITING", "CLAIMED", "DEAD", "RETRYING", "SCHEDULED", "OLDEST"];
    if out.is_json() { Ok(()) } else { out.line(&table(head, rows.into_iter())) }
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
    async fn run(self, kv: &Handle, context: &Context) -> Result<(), Failure> {
        let store = &context.for_child();
        let is_patient = context.outlasts_outages;
        let ttl = self.ttl.unwrap_or_else(|| kv.limits().nearest_ttl(DEFAULT_TTL));
        let grace = Grace::of_job(kv, ttl, self.grace)?;
        let mut queue = recipes::Queue::new(kv, &self.name).ttl(ttl).worker_id(this_process());
        let mut signals = Signals::for_job()?;
        if let Some(tries) = self.tries {
            queue = queue.tries(tries);
        }
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let Some(job) = self.next(&queue, is_patient, &mut signals).await? else { break };
            let (id, attempt) = (job.id.clone(), job.attempt);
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
            let has_jobs = async || queue.stats().await.map(|jobs| jobs.waiting + jobs.claimed > 0);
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
                if command.was_cut_short {
                    kvdb::recipes::internal::abandon(job);
                    *is_abandoning = true;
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
