mod job_table;
mod jobs;
mod work;

use std::io::IsTerminal as _;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::prelude::*;
use kvdb::recipes::{self, DeadJob, QueueStats};
use serde_json::json;

use self::jobs::{List, rfc3339};
use self::work::Work;
use crate::failure::Failure;
use crate::layout::table;
use crate::output::{self, Output, note};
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
