mod job_table;
mod jobs;
mod put;
mod wait;
mod work;

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::prelude::*;
use kvdb::recipes::{self, DeadJob, JobState, QueueStats};
use serde_json::json;
use tokio::time::Instant;

use self::jobs::{List, rfc3339, states};
use self::put::Put;
use self::wait::Wait;
use self::work::Work;
use crate::failure::Failure;
use crate::layout::table;
use crate::output::{self, Output, note};
use crate::store::{Context, MissingFile, describe};
use crate::terminal::confirm;
use crate::{key, outage};

/// Add, run, list, retry and cancel jobs, or pause their queue
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb queue put mail 'welcome user 7'
  kvdb queue put mail 'remind user 7' --delay 72h
  kvdb queue put exports 7 --key export/7 --priority high --keep-finished 1h
  kvdb queue put exports 7 --group acme
  kvdb queue wait exports ID
  kvdb queue work mail -- ./send.sh      the job is on its stdin
  kvdb queue work mail --until-empty --timeout 30s -- ./send.sh    for cron
  kvdb queue work exports --per-group 3 --rate 100/1m -- ./export.sh
  kvdb queue stats
  kvdb queue ls mail --state retrying    why they fail, and when they run again
  kvdb queue ls mail ID                  one job's whole reason and value
  kvdb queue retry mail ID
  kvdb queue retry mail --state retrying
  kvdb queue cancel mail ID --running
  kvdb queue pause mail
  kvdb queue dead mail
  kvdb queue retry mail --all
  kvdb queue drop mail ID
  kvdb queue install-inbox --role app    on PostgreSQL, to add jobs in SQL

`work` runs the command for one job at a time, until Ctrl-C. Exit code 0 finishes the job. After another code the job is retried \
when the TTL is over, and after --tries it is dead-lettered. Delivery is at-least-once, so make the command idempotent, or write its result with `kvdb put --fenced`. The \
command also gets KVDB_JOB_ID, KVDB_JOB_ATTEMPT and KVDB_JOB_GROUP.

TERM, INT and HUP stop the worker. They reach the command, and unless it exits with 0 the job is given back without using up an attempt. \
If the store cannot be reached, the command is ended as described in `kvdb lock --help`, before another worker can get the job.

RUNNING includes a job whose worker has died less than a TTL ago. RETRYING jobs wait for their next attempt after a failure. \
SCHEDULED jobs are not due yet. BLOCKED jobs wait for their group. OLDEST is how long the first waiting job has been due.")]
pub(crate) struct Queue {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a job and print its id
    Put(Put),
    /// Wait until a job has ended, and print its result
    Wait(Wait),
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
    Retry {
        #[command(flatten)]
        jobs: Chosen,
        /// All jobs in this state; can be repeated
        #[arg(long, group = "jobs", value_parser = states(&["retrying", "scheduled", "dead"]))]
        state: Vec<JobState>,
    },
    /// Remove jobs that are waiting, blocked, retrying or scheduled; --state asks first
    Cancel {
        #[arg(value_parser = key::parse_non_empty)]
        name: String,
        #[arg(required_unless_present = "state", conflicts_with = "state", value_name = "ID")]
        ids: Vec<String>,
        /// All jobs in this state; can be repeated
        #[arg(long, value_parser = states(&["waiting", "blocked", "running", "retrying", "scheduled"]))]
        state: Vec<JobState>,
        /// Also stop a job that is running; `--state running` implies this
        #[arg(long)]
        running: bool,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Stop all workers from starting jobs; running jobs finish, and jobs can still be added
    Pause {
        #[arg(value_parser = key::parse_non_empty)]
        name: String,
    },
    /// End a pause
    Resume {
        #[arg(value_parser = key::parse_non_empty)]
        name: String,
    },
    /// Delete dead jobs; --all asks first
    Drop {
        #[command(flatten)]
        jobs: Chosen,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// On PostgreSQL, install the SQL function that adds a job in an app's own transaction; run this as the store's owner
    InstallInbox {
        /// A database role that may add jobs; can be repeated. Roles that may use the store always can
        #[arg(long, value_name = "NAME")]
        role: Vec<String>,
    },
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("jobs").required(true))]
struct Chosen {
    #[arg(value_parser = key::parse_non_empty)]
    name: String,
    #[arg(group = "jobs", value_name = "ID")]
    ids: Vec<String>,
    /// All dead jobs
    #[arg(long, group = "jobs")]
    all: bool,
}

impl Queue {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.coordinates = true;
        // Here `--timeout` limits the whole wait, not each call.
        let limit = context.timeout.take_if(|_| matches!(self.action, Action::Wait(_)));
        let deadline = limit.and_then(|limit| Instant::now().checked_add(limit));
        if matches!(self.action, Action::Put(_) | Action::Work(_)) {
            context.missing_file = MissingFile::Create;
        }
        let is_patient = match &self.action {
            Action::Work(work) => !work.until_empty || context.timeout.is_none(),
            action => matches!(action, Action::Wait(_)),
        };
        context.outlasts_outages = is_patient;
        let job = if let Action::Put(put) = &self.action { put.read_value(context)? } else { Bytes::new() };
        let kv =
            outage::open(context, if is_patient { limit.unwrap_or(Duration::MAX) } else { Duration::ZERO }).await?;
        let out = context.out;
        let place = describe(context.uri());
        let domain = key::shown(&kv.info().domain).into_owned();
        let place = if domain.is_empty() { place } else { format!("{place}, domain `{domain}`") };
        // A queue without jobs or workers has no keys, so it is indistinguishable from a misspelled name. Under
        // cron an empty queue is normal, so `work --until-empty` prints the note only at a terminal.
        let name = match &self.action {
            Action::Work(work) if work.until_empty && std::io::stderr().is_terminal() => Some(&work.name),
            Action::Stats { name: Some(name) } | Action::Dead { name } | Action::Cancel { name, .. } => Some(name),
            Action::Pause { name } => Some(name),
            Action::Ls(list) => Some(&list.name),
            Action::Retry { jobs, .. } | Action::Drop { jobs, .. } => Some(&jobs.name),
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
            Action::Put(put) => put.run(kv, job, out).await,
            Action::Wait(wait) => wait.run(kv, deadline, out).await,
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
            Action::Retry { jobs: Chosen { name, all: true, .. }, .. } => {
                let ids = dead_ids(&recipes::Queue::new(kv, &name)).await?;
                jobs::change_each(kv, &name, &ids, jobs::revive, out).await
            }
            Action::Retry { jobs: Chosen { name, ids, .. }, state } if state.is_empty() => {
                jobs::change_each(kv, &name, &ids, jobs::retry, out).await
            }
            Action::Retry { jobs: Chosen { name, .. }, state } => {
                let ids = jobs::ids_in(kv, &name, &state).await?;
                jobs::change_each(kv, &name, &ids, jobs::retry_unless_moved, out).await
            }
            Action::Cancel { name, mut ids, state, running, yes } => {
                ids.extend(jobs::ids_in(kv, &name, &state).await?);
                if !state.is_empty() && !yes && !ids.is_empty() {
                    confirm(
                        &format!("cancel these jobs of `{}` ({})", key::shown(&name), ids.len()),
                        "add --yes to do it",
                    )?;
                }
                let running = running || state.contains(&JobState::Running);
                jobs::change_each(kv, &name, &ids, async |queue, id| jobs::cancel(queue, id, running).await, out).await
            }
            Action::Pause { name } => set_paused(kv, &name, true, out).await,
            Action::Resume { name } => set_paused(kv, &name, false, out).await,
            Action::Ls(list) => list.run(kv, out).await,
            Action::InstallInbox { role } => {
                let schema =
                    recipes::Queue::install_inbox(kv, &Vec::from_iter(role.iter().map(String::as_str))).await?;
                let call = format!("SELECT {schema}.put('{}', 'QUEUE', 'VALUE')", kv.info().domain.replace('\'', "''"));
                out.print(|| json!({ "schema": schema }), || format!("the inbox is installed; add a job with: {call}"))
            }
        }
    }
}

async fn set_paused(kv: &Handle, name: &str, is_paused: bool, out: Output) -> Result<(), Failure> {
    let queue = recipes::Queue::new(kv, name);
    let done = match (queue.is_paused().await?, is_paused) {
        (_, true) => queue.pause().await.map(|()| "is paused; running jobs finish")?,
        (true, false) => queue.resume().await.map(|()| "is resumed")?,
        (false, false) => "was not paused",
    };
    let name = key::shown(name);
    out.print(|| json!({ "name": name, "paused": is_paused }), || format!("{name} {done}"))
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

/// Returns whether a queue has jobs in any state, a pause, or idle workers.
async fn is_in_use(kv: &Handle, name: &str) -> Result<bool, Error> {
    let queue = recipes::Queue::new(kv, name);
    let mut has_jobs = !queue.is_empty().await? || queue.is_paused().await?;
    for state in [JobState::Dead, JobState::Finished, JobState::Cancelled] {
        has_jobs = has_jobs || !queue.jobs(state, 1).await?.is_empty();
    }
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
        let QueueStats {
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
            ..
        } = recipes::Queue::new(kv, name).stats().await?;
        let name = key::shown(name);
        let running = claimed - retrying;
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
                "running": running,
                "paused": is_paused,
                "blocked": blocked,
                "in_inbox": in_inbox,
                "rejected": rejected,
            });
            out.line(&json.to_string())?;
        } else if rejected > 0 {
            note(&format!(
                "rows of `{name}` in the inbox cannot become jobs ({rejected}); the inbox's table `jobs` has each `reason`"
            ));
        }
        let paused = if is_paused { "yes" } else { "no" };
        let age = age.map_or_else(|| "-".to_owned(), jobs::rounded);
        rows.push(
            [
                &name as &dyn ToString,
                &(waiting - blocked),
                &running,
                &dead,
                &retrying,
                &scheduled,
                &age,
                &paused,
                &blocked,
            ]
            .map(ToString::to_string),
        );
    }
    let head = ["NAME", "WAITING", "RUNNING", "DEAD", "RETRYING", "SCHEDULED", "OLDEST", "PAUSED", "BLOCKED"];
    if out.is_json() { Ok(()) } else { out.line(&table(head, rows.into_iter())) }
}
