use std::ffi::OsString;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::prelude::*;
use kvdb::recipes::{self, Job};
use serde_json::json;

use super::Run;
use super::cluster::table;
use crate::child::{self, Variables};
use crate::failure::Failure;
use crate::job::{self, Grace, SelfHealing};
use crate::output::{self, Output, note};
use crate::signals::Signals;
use crate::store::{Context, MissingFile};
use crate::{arguments, key};

/// Add jobs to a queue, work on them, and count them
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb queue put mail 'welcome user 7'
  kvdb queue work mail -- ./send.sh    the job is on its stdin
  kvdb queue stats
  kvdb queue dead mail
  kvdb queue retry mail --all

`work` runs the command for one job at a time, until Ctrl-C. Exit code 0 finishes the job. After another code the job comes again \
when the TTL is over, and after --tries it is dead. A job can be done twice, so write its result with `kvdb put --fenced`. The \
command also gets KVDB_JOB_ID and KVDB_JOB_ATTEMPT.")]
pub(crate) struct Queue {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a job and print its id
    Put {
        #[arg(value_parser = key::parse)]
        name: String,
        /// The job; `-` reads it from stdin
        #[arg(allow_negative_numbers = true)]
        value: String,
    },
    /// Run a command for each job
    Work(Work),
    /// Count the jobs of a queue, or of all that have some
    Stats {
        #[arg(value_parser = key::parse)]
        name: Option<String>,
    },
    /// Print the ids and values of the jobs that failed too often
    Dead {
        #[arg(value_parser = key::parse)]
        name: String,
    },
    /// Put dead jobs back into the queue
    Retry {
        #[arg(value_parser = key::parse)]
        name: String,
        #[arg(required_unless_present = "all", conflicts_with = "all", value_name = "ID")]
        ids: Vec<String>,
        /// All dead jobs
        #[arg(long)]
        all: bool,
    },
}

#[derive(Debug, Args)]
struct Work {
    #[arg(value_parser = key::parse)]
    name: String,
    /// End after this many runs of the command
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// How often a job is tried [default: 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    tries: Option<u32>,
    /// When a job comes again after a failure or a crash [default: 16s]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    ttl: Option<Duration>,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Run for Queue {
    const COORDINATES: bool = true;

    fn missing_file(&self) -> MissingFile {
        if matches!(self.action, Action::Put { .. } | Action::Work(_)) {
            MissingFile::Create
        } else {
            MissingFile::Refuse
        }
    }

    async fn run(self, mut context: Context) -> Result<(), Failure> {
        context.outlasts_outages = matches!(self.action, Action::Work(_));
        let store = context.for_child();
        let job = match &self.action {
            Action::Put { name, value } if value == "-" => super::put::read_value(Path::new("-"), name, &context)?,
            Action::Put { value, .. } => Bytes::from(value.clone()),
            _ => Bytes::new(),
        };
        context
            .with_store(async |kv, out| match self.action {
                Action::Put { name, .. } => {
                    let id = recipes::Queue::new(kv, &name).put(job).await?;
                    out.print(|| json!({ "id": id }), || id.clone())
                }
                Action::Work(work) => work.run(kv, &store, out).await,
                Action::Stats { name } => stats(kv, name, out).await,
                Action::Dead { name } => recipes::Queue::new(kv, &name).dead().await?.iter().try_for_each(|job| {
                    out.print(|| json!({ "id": job.key, "value": output::value_json(&job.value) }), || out.pair(job))
                }),
                Action::Retry { name, mut ids, all } => {
                    let queue = recipes::Queue::new(kv, &name);
                    if all {
                        ids = queue.dead().await?.into_iter().map(|job| job.key).collect();
                    }
                    for id in ids {
                        queue.revive(&id).await?;
                        out.print(|| json!({ "id": id }), || format!("{} is in the queue again", key::shown(&id)))?;
                    }
                    Ok(())
                }
            })
            .await
    }
}

async fn stats(kv: &Handle, name: Option<String>, out: Output) -> Result<(), Failure> {
    let names = match name {
        Some(name) => vec![name],
        None => recipes::Queue::names(kv).await?,
    };
    let mut rows = Vec::new();
    for name in &names {
        let (stats, name) = (recipes::Queue::new(kv, name).stats().await?, key::shown(name));
        if out.is_json() {
            let json = json!({ "name": name, "waiting": stats.waiting, "claimed": stats.claimed, "dead": stats.dead });
            out.line(&json.to_string())?;
        }
        rows.push([name.into_owned(), stats.waiting.to_string(), stats.claimed.to_string(), stats.dead.to_string()]);
    }
    if out.is_json() { Ok(()) } else { out.line(&table(["NAME", "WAITING", "CLAIMED", "DEAD"], rows.into_iter())) }
}

impl Work {
    async fn run(self, kv: &Handle, store: &Variables, out: Output) -> Result<(), Failure> {
        let (mut queue, mut signals) = (recipes::Queue::new(kv, &self.name), Signals::listen()?);
        if let Some(ttl) = self.ttl {
            queue = queue.ttl(ttl);
        }
        if let Some(tries) = self.tries {
            queue = queue.tries(tries);
        }
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let job = tokio::select! {
                job = queue.next() => job?,
                _ = signals.next() => break,
            };
            let (id, attempt) = (job.id.clone(), job.attempt);
            let failure = self.work_on(job, store, &mut signals).await?;
            match &failure {
                _ if out.is_json() => {
                    out.line(&json!({ "id": id, "attempt": attempt, "error": failure }).to_string())?
                }
                Some(failure) => note(&format!("try {attempt} of the job {}: {failure}", key::shown(&id))),
                None => {}
            }
            if signals.received {
                break;
            }
        }
        Ok(())
    }

    /// Returns why the job is not finished. An error means that no other job would fare better.
    async fn work_on(&self, job: Job, store: &Variables, signals: &mut Signals) -> Result<Option<String>, Failure> {
        let mut variables = child::under_lock(store, &job.fence());
        variables
            .extend([("KVDB_JOB_ID", key::shown(&job.id).into_owned()), ("KVDB_JOB_ATTEMPT", job.attempt.to_string())]);
        let lost = SelfHealing::new(async {
            job.lost().await;
            Error::new(ErrorKind::LockLost, "another worker may have the job").into()
        });
        let ran = async {
            let input = tempfile::tempfile()
                .and_then(|mut file| file.write_all(&job.value).and_then(|()| file.rewind()).map(|()| file));
            let input =
                input.map_err(|error| Failure::Io("cannot write the job to a temporary file".to_owned(), error))?;
            job::run_with_input(&self.command, input.into(), &variables, Grace::SELF_HEALING, lost, signals).await
        };
        Ok(match ran.await {
            Ok(status) if status.success() => job.finish().await.err().map(|error| error.to_string()),
            // The job is not at fault, so the try does not count.
            Ok(_) if signals.received => {
                Some(job.give_back().await.map_or_else(|error| error.to_string(), |()| "it was given back".to_owned()))
            }
            Ok(status) => Some(format!("the command ended with {status}")),
            Err(Failure::Store(lost)) => Some(lost.to_string()),
            Err(failure) => {
                let _ = job.give_back().await;
                return Err(failure);
            }
        })
    }
}
