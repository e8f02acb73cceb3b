//! Fills a queue, and takes jobs from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvdb_core::recipes::Queue;
use tokio::runtime;
use tokio::task::JoinSet;

use super::Failure;
use crate::pairs::{Side, Work};

/// Adds jobs of 200 bytes, many at the same time.
pub(crate) async fn fill(queue: &Queue, jobs: u64) -> Result<(), Failure> {
    const TASKS: usize = 32;
    let mut tasks = JoinSet::new();
    for first in 0..TASKS as u64 {
        let queue = queue.clone();
        tasks.spawn(async move {
            for _ in (first..jobs).step_by(TASKS) {
                queue.put(vec![b'j'; 200]).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

/// Workers that finish each job at once. Every run begins with the same backlog.
pub(super) struct Workers<T> {
    /// One for each worker.
    queues: Vec<Queue>,
    backlog: u64,
    missing: u64,
    runtime: runtime::Handle,
    _fixture: T,
}

impl<T> Workers<T> {
    /// `fixture` owns the runtime and the server.
    pub(super) const fn new(queues: Vec<Queue>, backlog: u64, runtime: runtime::Handle, fixture: T) -> Self {
        Self { queues, backlog, missing: backlog, runtime, _fixture: fixture }
    }
}

impl<T> Side for Workers<T> {
    fn prepare(&mut self) -> Result<(), Failure> {
        self.runtime.block_on(fill(self.queues.first().ok_or("no worker")?, std::mem::take(&mut self.missing)))
    }

    /// Ends early at half of the backlog, so that no worker waits for a job.
    fn run(&mut self, window: Duration) -> Result<Work, Failure> {
        let (end, most, finished) = (Instant::now() + window, self.backlog / 2, Arc::new(AtomicU64::new(0)));
        let mut workers = JoinSet::new();
        for queue in &self.queues {
            let (queue, finished) = (queue.clone(), Arc::clone(&finished));
            let work = async move {
                while Instant::now() < end && finished.load(Ordering::Relaxed) < most {
                    queue.next().await?.finish().await?;
                    finished.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<_, Failure>(())
            };
            workers.spawn_on(work, &self.runtime);
        }
        self.runtime.block_on(workers.join_all()).into_iter().collect::<Result<(), _>>()?;
        self.missing = finished.load(Ordering::Relaxed);
        Ok(Work::Operations(self.missing))
    }
}
