//! Tasks that each repeat one call. All stores share these workloads, and differ only in their [`Client`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvdb_core::{Handle, KvdbExt};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::Runtime;

use super::Failure;
use super::keys::{key, next};
use crate::pairs::{Pair, Side, Work};

/// Enough for some hundred calls, even for one task whose server syncs to disk.
pub(super) const WINDOW: Duration = Duration::from_millis(500);
/// How many keys each task repeats.
const KEYS: usize = 10;
/// The number of the first key with a large value. Large values have their own keys, so that both sizes fit in one store.
const FIRST_LARGE_KEY: usize = 500_000;

/// A server, and the runtime of its clients. The runtime is dropped first.
pub(super) struct Host<S> {
    pub(super) runtime: Runtime,
    pub(super) server: S,
}

/// kvdb, or what a program would use instead.
pub(super) trait Client: Clone + Send + 'static {
    /// Returns this client's name for a key of the domain.
    fn path(key: String) -> String {
        key
    }

    /// Reads a value, and fails if it is missing.
    fn get(&mut self, key: &str) -> impl Future<Output = Result<(), Failure>> + Send;

    fn put(&mut self, key: &str, value: &Bytes) -> impl Future<Output = Result<(), Failure>> + Send;

    fn lock_and_release(&mut self, _name: &str) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Err("this client has no locks".into()) }
    }
}

impl Client for Handle {
    async fn get(&mut self, key: &str) -> Result<(), Failure> {
        KvdbExt::get(self, key).await?.ok_or("a key is missing")?;
        Ok(())
    }

    async fn put(&mut self, key: &str, value: &Bytes) -> Result<(), Failure> {
        KvdbExt::put(self, key, value).await?;
        Ok(())
    }

    async fn lock_and_release(&mut self, name: &str) -> Result<(), Failure> {
        Ok(self.lock(name).await?.release().await?)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    Put,
    Lock,
}

/// What the tasks of a side do.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    verb: Verb,
    tasks: usize,
    /// Whether values have 10 kB instead of 100 bytes.
    is_large: bool,
}

impl Verb {
    pub(super) fn by(self, tasks: usize) -> Workload {
        Workload { verb: self, tasks, is_large: false }
    }

    /// Returns the shapes in which every store is measured. Large values come last, because they fill the history.
    fn shapes(self) -> Vec<Workload> {
        let mut shapes = vec![self.by(64), self.by(8), self.by(1)];
        if self != Self::Lock {
            shapes.push(Workload { is_large: true, ..self.by(64) });
        }
        shapes
    }
}

impl Workload {
    fn keys(self, task: usize) -> Vec<String> {
        if self.verb == Verb::Lock {
            return vec![format!("job-{task}")];
        }
        let first = task * KEYS + if self.is_large { FIRST_LARGE_KEY } else { 0 };
        (first..first + KEYS).map(key).collect()
    }

    /// Returns random bytes, because PostgreSQL would compress a large value that repeats one byte.
    fn value(self) -> Bytes {
        let length = if self.is_large { 10_000 } else { 100 };
        StdRng::seed_from_u64(10).random_iter::<u8>().take(length).collect()
    }
}

/// One task of a side.
#[derive(Clone)]
struct Task<C> {
    client: C,
    keys: Arc<[String]>,
    value: Bytes,
}

impl<C: Client> Task<C> {
    /// Creates the keys. For locks, this gives the handle its lease.
    async fn prepare(mut self, verb: Verb) -> Result<(), Failure> {
        for key in self.keys.iter() {
            match verb {
                Verb::Get | Verb::Put => self.client.put(key, &self.value).await?,
                Verb::Lock => self.client.lock_and_release(key).await?,
            }
        }
        Ok(())
    }

    /// Returns the latency of each call.
    async fn repeat(mut self, verb: Verb, end: Instant) -> Result<Vec<Duration>, Failure> {
        let mut latencies = Vec::new();
        let mut at = 0;
        let mut started = Instant::now();
        while started < end {
            let key = next(&self.keys, &mut at);
            match verb {
                Verb::Get => self.client.get(key).await?,
                Verb::Put => self.client.put(key, &self.value).await?,
                Verb::Lock => self.client.lock_and_release(key).await?,
            }
            let finished = Instant::now();
            latencies.push(finished - started);
            started = finished;
        }
        Ok(latencies)
    }
}

/// The fields are dropped in this order, so that the server outlives its clients.
struct Tasks<C, S> {
    verb: Verb,
    tasks: Vec<Task<C>>,
    host: Arc<Host<S>>,
}

impl<C: Client, S> Side for Tasks<C, S> {
    fn run(&mut self, window: Duration) -> Result<Work, Failure> {
        let runtime = &self.host.runtime;
        let started = Instant::now();
        let running = self.tasks.iter().map(|task| runtime.spawn(task.clone().repeat(self.verb, started + window)));
        let results = runtime.block_on(try_join_all(running))?;
        let seconds = started.elapsed().as_secs_f64();
        let mut latencies = results.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        let calls = latencies.len();
        if calls == 0 {
            return Ok(Work::Operations(0));
        }
        let (_, &mut p99, _) = latencies.select_nth_unstable(calls * 99 / 100);
        Ok(Work::Calls { operations: calls as u64, rate: calls as f64 / seconds, p99 })
    }
}

impl<S: 'static> Host<S> {
    pub(super) fn new(server: S) -> Result<Arc<Self>, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        Ok(Arc::new(Self { runtime, server }))
    }

    /// Creates the workload's keys, and returns a side whose tasks are spread evenly over `clients`.
    pub(super) fn side<C: Client>(
        self: &Arc<Self>,
        clients: &[C],
        workload: Workload,
    ) -> Result<Box<dyn Side>, Failure> {
        let mut tasks = Vec::new();
        for (task, client) in clients.iter().cycle().take(workload.tasks).enumerate() {
            let keys = workload.keys(task).into_iter().map(C::path).collect();
            tasks.push(Task { client: client.clone(), keys, value: workload.value() });
        }
        self.runtime.block_on(try_join_all(tasks.iter().map(|task| task.clone().prepare(workload.verb))))?;
        Ok(Box::new(Tasks { verb: workload.verb, tasks, host: Arc::clone(self) }))
    }
}

/// Compares kvdb with another client of the same server.
pub(super) struct Comparison<C, S> {
    /// The first words of each pair's description, such as `Redis get`.
    pub(super) subject: &'static str,
    pub(super) against: &'static str,
    pub(super) ours: Vec<Handle>,
    pub(super) raw: Vec<C>,
    pub(super) host: Arc<Host<S>>,
}

impl<C: Client, S: 'static> Comparison<C, S> {
    pub(super) fn pair(&self, workload: Workload) -> Result<Pair, Failure> {
        let callers = match (self.ours.len(), workload.tasks) {
            (1, 1) => "1 task".to_owned(),
            (1, tasks) => format!("{tasks} tasks"),
            (handles, _) => format!("{handles} handles"),
        };
        let size = if workload.is_large { ", 10 kB" } else { "" };
        // kvdb's side comes first, because ZooKeeper's raw client only writes to existing nodes.
        let ours = self.host.side(&self.ours, workload)?;
        let raw = self.host.side(&self.raw, workload)?;
        // A run has only a few descriptions, and needs them until it ends.
        let what = format!("{}, {callers}{size}", self.subject).leak();
        Ok(Pair { what, against: self.against, window: WINDOW, ours, raw })
    }

    /// Returns the pairs for 64 tasks, 8 tasks and 1 task. Gets and puts also have one for 64 tasks with large values.
    pub(super) fn shapes(&self, verb: Verb) -> Result<Vec<Pair>, Failure> {
        verb.shapes().into_iter().map(|workload| self.pair(workload)).collect()
    }
}
