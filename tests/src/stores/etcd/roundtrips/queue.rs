//! Tests how many requests and bytes a queue's workers need.

use kvdb::prelude::*;
use kvdb::recipes::Queue;
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::Trial;
use tokio::task::JoinSet;

use super::etcd::{Counted, test};
use crate::harness::tags::{Tag, Tagged as _};
use crate::recipes::queue_costs::{backlog, failing_jobs, fill, metered};

pub(super) fn tests() -> [Trial; 3] {
    [
        metered("queue costs: failed jobs do not make the next ones dearer", "etcdv3", failing_jobs),
        test("queue costs: 20 clones take at most 5 requests a job", async |etcd| workers(etcd, 1).await)
            .tagged(&[Tag::Timing]),
        test("queue costs: 20 queues take at most 5 requests a job", async |etcd| workers(etcd, 20).await)
            .tagged(&[Tag::Timing]),
    ]
}

async fn workers(counted: Counted, queues: usize) -> Proof {
    let each = backlog(200) / 20;
    // Some jobs are left, so that no worker waits.
    fill(&counted.kv, 20 * each + 100, 200).await?;
    let queues: Vec<Queue> = (0..queues).map(|_| Queue::new(&counted.kv, "q")).collect();
    let (before, mut workers) = (counted.calls()?, JoinSet::new());
    for queue in queues.iter().cycle().take(20) {
        let queue = queue.clone();
        workers.spawn(async move {
            for _ in 0..each {
                queue.next().await?.finish().await?;
            }
            Ok::<_, Error>(())
        });
    }
    while let Some(worker) = workers.join_next().await {
        worker??;
    }
    let (requests, jobs) = (counted.calls()?.since(before).all(), 20 * each as u64);
    println!("{} queues: {requests} requests for {jobs} jobs", queues.len());
    ensure!(requests <= 5 * jobs, "{requests} requests for {jobs} jobs");
    ensure_eq!(Queue::new(&counted.kv, "q").len().await?, 100);
    Ok(())
}
