//! A kvdb worker process. `peers/worker.js` is its counterpart for the other queues.
//!
//! It reads the commands `add JOBS`, `add-each JOBS`, `start CONCURRENCY`, `stop` and `count`, and prints a [`Tally`] after each one.
//! `add` sends jobs in bulk, and `add-each` one after another. A job does nothing. Its value is the time at which it was added, by
//! the monotonic clock that all processes share.

use std::future::ready;
use std::io::Write as _;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvdb_core::backend::BackendFactory;
use kvdb_core::{Error, Handle, Kvdb as _, KvdbExt as _, Options};
use kvdb_recipes::{Priority, Queue, RunningJob};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::WITH_OPTIONS;
use crate::rows::Failure;
use crate::rows::keys::DOMAIN;

const JOB_BYTES: usize = 200;
const MOST_WAITS: usize = 1000;
const BULK: usize = 500;

/// What a process has done since its last tally. Times are in microseconds.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Tally {
    pub(super) jobs: u64,
    /// How long each job waited before it started. Only the first `MOST_WAITS` jobs are recorded.
    pub(super) waits: Vec<u64>,
    pub(super) elapsed: u64,
    /// The CPU time since the process started, rather than since the last tally.
    pub(super) cpu: u64,
}

fn microseconds(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1000
}

/// The arguments are the store, its endpoint and the queue.
pub(crate) fn serve(arguments: &[String]) -> Result<(), Failure> {
    let [store, endpoint, name] = arguments else { return Err("expected a store, an endpoint and a queue".into()) };
    let (factory, options): (&BackendFactory, _) = match store.as_str() {
        #[cfg(feature = "consul")]
        "consul" => (&kvdb_consul::FACTORY, Options::new()),
        #[cfg(feature = "etcd")]
        "etcd" => (&kvdb_etcd::FACTORY, Options::new()),
        "postgres" => (
            &kvdb_postgres::FACTORY,
            Options::new().username(kvdb_servers::Postgres::OWNER.0).set("database", "postgres"),
        ),
        "redis" => (&kvdb_redis::FACTORY, Options::new().set("recovery_delay", "0s")),
        #[cfg(feature = "zookeeper")]
        "zookeeper" => (&kvdb_zookeeper::FACTORY, Options::new()),
        _ => return Err(format!("no store is called `{store}`").into()),
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let kv = runtime.block_on(Handle::connect(factory, vec![endpoint.clone()], DOMAIN, &options))?;
    let tally = Arc::new(Mutex::new(Tally::default()));
    let mut since = microseconds(ClockId::Monotonic);
    let mut worker = None;
    for line in std::io::stdin().lines() {
        match line?.split_whitespace().collect::<Vec<_>>()[..] {
            ["add", jobs] if name.starts_with(WITH_OPTIONS) => {
                runtime.block_on(add_with_options(&kv, name, jobs.parse()?))?
            }
            ["add", jobs] => runtime.block_on(add(&kv, name, jobs.parse()?))?,
            ["add-each", jobs] => runtime.block_on(add_each(&kv, name, jobs.parse()?))?,
            ["start", concurrency] => {
                let queue = Queue::new(&kv, name).concurrency(concurrency.parse()?);
                let tally = Arc::clone(&tally);
                let (stop, stopped) = oneshot::channel::<()>();
                let working = async move { queue.run_until(stopped, |job| ready(count(&tally, &job))).await };
                worker = Some((stop, runtime.spawn(working)));
            }
            ["stop"] => {
                let (stop, working) = worker.take().ok_or("no worker runs")?;
                drop(stop);
                runtime.block_on(working)??;
            }
            _ => {}
        }
        let mut done = std::mem::take(&mut *tally.lock().unwrap_or_else(PoisonError::into_inner));
        let now = microseconds(ClockId::Monotonic);
        done.elapsed = now - std::mem::replace(&mut since, now);
        done.cpu = microseconds(ClockId::ProcessCPUTime);
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&done)?)?;
    }
    Ok(runtime.block_on(kv.close())?)
}

async fn add(kv: &Handle, name: &str, mut left: usize) -> kvdb_core::Result<()> {
    let queue = Queue::new(kv, name);
    while left > 0 {
        let count = left.min(BULK).min(kv.limits().batch_ops);
        let job = new_job();
        (0..count).fold(kv.txn(), |all, _| all.then(queue.put_op(job.clone()))).await?.or_err()?;
        left -= count;
    }
    Ok(())
}

async fn add_with_options(kv: &Handle, name: &str, jobs: usize) -> kvdb_core::Result<()> {
    let queue = Queue::new(kv, name);
    let priorities = [Priority::High, Priority::Normal, Priority::Low].into_iter().cycle().take(jobs);
    let put = |priority| queue.with_key(rand::random::<u128>().to_string()).priority(priority).put(new_job());
    stream::iter(priorities).map(put).buffer_unordered(BULK / 4).try_for_each(|_| ready(Ok(()))).await
}

async fn add_each(kv: &Handle, name: &str, jobs: usize) -> kvdb_core::Result<()> {
    let queue = Queue::new(kv, name);
    for _ in 0..jobs {
        queue.put(new_job()).await?;
    }
    Ok(())
}

fn new_job() -> String {
    format!("{:0JOB_BYTES$}", microseconds(ClockId::Monotonic))
}

fn count(tally: &Mutex<Tally>, job: &RunningJob) -> kvdb_core::Result<()> {
    let added: u64 =
        job.text().and_then(|text| text.parse().ok()).ok_or_else(|| Error::invalid("the job has no time"))?;
    let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner);
    tally.jobs += 1;
    if tally.waits.len() < MOST_WAITS {
        tally.waits.push(microseconds(ClockId::Monotonic) - added);
    }
    Ok(())
}
