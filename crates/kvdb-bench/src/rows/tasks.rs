//! Runs many tasks at the same time.

use std::future::Future;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::Failure;
use super::keys::key;
use crate::pairs::Work;

/// How many keys each task uses. They are few, because a task builds them within its window.
const KEYS: usize = 10;

/// Runs `worker` in this many tasks for the window. Each returns the number of its operations.
pub(super) fn run_tasks<F>(
    runtime: &Runtime,
    tasks: usize,
    window: Duration,
    worker: impl Fn(usize, Instant) -> F,
) -> Result<Work, Failure>
where
    F: Future<Output = Result<u64, Failure>> + Send + 'static,
{
    let end = Instant::now() + window;
    let workers: Vec<_> = (0..tasks).map(|task| runtime.spawn(worker(task, end))).collect();
    runtime.block_on(async {
        let mut operations = 0;
        for worker in workers {
            operations += worker.await??;
        }
        Ok(Work::Operations(operations))
    })
}

/// The keys that only this task uses.
pub(super) fn own_keys(task: usize) -> Vec<String> {
    (0..KEYS).map(|n| key(task * KEYS + n)).collect()
}
