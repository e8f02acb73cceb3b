//! The jobs of a queue with many workers, compared with as many tasks that put.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::recipes::Queue;

use super::calls::raw_puts;
use super::fixture::Fixture;
use crate::pairs::{Pair, side};
use crate::rows::queue::Workers;
use crate::rows::{Failure, Setup};

const WORKERS: usize = 20;
const BACKLOG: u64 = 2_000;

pub(in crate::rows) fn queue(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    let pair = |what, queues| {
        let raw = Arc::clone(&fixture);
        Pair {
            what,
            against: "puts by 20 tasks of etcd-client",
            window: Duration::from_secs(1),
            ours: Box::new(Workers::new(queues, BACKLOG, fixture.runtime.handle().clone(), Arc::clone(&fixture))),
            raw: side(move |window| {
                raw.run_tasks(WORKERS, window, |task, end| raw_puts(raw.raw.kv_client(), task, end))
            }),
        }
    };
    let apart = (0..WORKERS).map(|_| Ok(Queue::new(&fixture.handle()?, "apart"))).collect::<Result<_, Failure>>()?;
    Ok(vec![
        pair("jobs of 20 workers with clones of one queue", vec![Queue::new(&fixture.kv, "together"); WORKERS]),
        pair("jobs of 20 workers with a handle each", apart),
    ])
}
