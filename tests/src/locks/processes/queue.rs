//! Tests a queue whose worker processes are killed in the middle of a job.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kvdb::prelude::*;
use kvdb::recipes::Queue;
use kvdb_tests::stores::network;
use libtest_mimic::Failed;
use tokio::task::JoinSet;

use crate::child::{COMES, Process, Work, say};
use crate::runtime;

/// Processes that live to the end.
const WORKERS: usize = 3;
/// Processes that are killed in their first job.
const VICTIMS: usize = 3;
/// How many jobs each living worker must finish.
const SHARE: usize = 20;
/// Jobs that are not finished at the same time: fewer than there are workers, so that some always wait.
const BACKLOG: usize = 4;
const TTL: Duration = Duration::from_secs(3);
/// A worker writes `log/<job>/held` several times while it has a job, and `log/<job>/done` when it finishes it.
const LOG: &str = "log";

/// What the log has about one job: who had it last.
#[derive(Debug, Default)]
struct Seen {
    worker: String,
    attempt: u32,
    done: bool,
}

fn queue(kv: &Handle) -> Queue {
    Queue::new(kv, "jobs").ttl(TTL).tries(u32::MAX)
}

/// Works until the process is killed. A victim names its first job and never finishes it.
pub(crate) async fn work(kv: &Handle, worker: &str, is_victim: bool) -> Result<(), Failed> {
    let queue = queue(kv);
    loop {
        let job = queue.next().await?;
        let (log, me) = (format!("{LOG}/{}", job.id), format!("{worker} {}", job.attempt));
        let held = async {
            for _ in 0..3 {
                kv.put(&format!("{log}/held"), me.as_str()).fenced_by(&job).await?;
            }
            Ok(())
        };
        let finished = match held.await {
            Ok(()) if is_victim => {
                say(&job.id);
                std::future::pending().await
            }
            Ok(()) => job.finish_with([txn::put(format!("{log}/done"), me)]).await,
            Err(error) => Err(error),
        };
        match finished {
            // The machine was too busy to keep the job's lease alive, or for a reply. The job comes again if it is not done.
            Err(error) if *error.kind() == ErrorKind::LockLost || error.retry() == Retry::Ambiguous => {}
            finished => finished?,
        }
    }
}

/// Kills workers while others go on, and checks the order of all that they wrote.
pub(crate) fn killed_workers(name: &'static str, _seed: u64) -> Result<(), Failed> {
    let servers = network::start(name)?;
    let (began, runtime) = (Instant::now(), runtime());
    let checked: Result<(), Failed> = runtime.block_on(async {
        let kv = kvdb_tests::connect(&servers.uri()).await?;
        let (queue, mut log) = (queue(&kv), kv.watch_tree(LOG).await?);
        let start = |worker: String, is_victim| Process::start(&servers.uri(), &Work::Jobs { worker, is_victim });
        let mut workers = (0..WORKERS).map(|n| start(format!("worker{n}"), false)).collect::<Result<Vec<_>, _>>()?;
        let mut victims = JoinSet::new();
        for n in 0..VICTIMS {
            let mut victim = start(format!("victim{n}"), true)?;
            victims.spawn_blocking(move || {
                let job = victim.line()?;
                victim.kill().map(|()| job)
            });
        }

        let (mut jobs, mut shares) = (HashMap::<String, Seen>::new(), HashMap::<String, usize>::new());
        let (mut added, mut done, mut orphans) = (0, 0, Vec::new());
        loop {
            if let Some(worker) = workers.iter_mut().find_map(|worker| worker.has_ended().then_some(worker)) {
                return Err(format!("a worker has ended: {:?}", worker.line()).into());
            }
            let all_worked = shares.len() == WORKERS && shares.values().all(|share| *share >= SHARE);
            if all_worked && victims.is_empty() {
                if done == added {
                    break;
                }
            } else if added < done + BACKLOG {
                queue.put("").await?;
                added += 1;
                continue;
            }
            let event = tokio::select! {
                Some(orphan) = victims.join_next() => {
                    orphans.push(orphan??);
                    continue;
                }
                event = tokio::time::timeout(COMES, log.next()) => event,
            };
            let waits = || format!("{done} of {added} jobs are done, {shares:?}, and nothing happens any more");
            let Some(Event::Put(pair)) = event.map_err(|_| waits())?.transpose()? else { continue };
            let (worker, attempt) = pair.text().and_then(|text| text.split_once(' ')).ok_or("no worker in the log")?;
            let (id, step) = pair.key[LOG.len() + 1..].split_once('/').ok_or("no job in the log")?;
            let (attempt, seen) = (attempt.parse()?, jobs.entry(id.to_owned()).or_default());
            if seen.done || attempt < seen.attempt || (attempt == seen.attempt && worker != seen.worker) {
                return Err(format!("job {id} is {step} by {worker} in try {attempt}, after {seen:?}").into());
            }
            *seen = Seen { worker: worker.to_owned(), attempt, done: step == "done" };
            if seen.done {
                done += 1;
                *shares.entry(worker.to_owned()).or_default() += 1;
            }
        }
        if let Some(job) = orphans.iter().find(|job| jobs.get(*job).is_none_or(|seen| seen.attempt < 2)) {
            return Err(format!("job {job} of a killed worker: {:?}", jobs.get(job)).into());
        }
        if !queue.is_empty().await? || orphans.len() != VICTIMS {
            return Err(format!("{} jobs are left after {} kills", queue.len().await?, orphans.len()).into());
        }
        kv.close().await?;
        println!(
            "locks {name} queue: {done} jobs, each done once and by one worker at a time; {VICTIMS} workers killed in a \
             job, the others did {shares:?}; {:.1} s",
            began.elapsed().as_secs_f64(),
        );
        Ok(())
    });
    // After a failure, a thread may still wait for a victim without a job.
    runtime.shutdown_background();
    checked
}
