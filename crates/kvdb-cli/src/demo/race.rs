//! Many tasks write the same key under the same condition, and one succeeds.

use std::sync::Arc;

use kvdb::prelude::*;
use tokio::sync::Barrier;
use tokio::task::JoinSet;

use super::report::{Checked, Proof, ensure};

const TASKS: usize = 8;

pub(super) async fn check(kv: &Handle, base: &str) -> Checked {
    let key: Arc<str> = format!("{base}/race").into();
    let start = kv.put(&key, "nobody").await?;
    let (start, barrier) = (Arc::new(start), Arc::new(Barrier::new(TASKS)));
    let mut tasks = JoinSet::new();
    for number in 1..=TASKS {
        let (kv, key, start, barrier) = (kv.clone(), Arc::clone(&key), Arc::clone(&start), Arc::clone(&barrier));
        tasks.spawn(async move {
            barrier.wait().await;
            (number, kv.put(&key, format!("task {number}")).if_unchanged(&start).await)
        });
    }
    let mut winners = Vec::new();
    while let Some(joined) = tasks.join_next().await {
        let (number, outcome) = joined.map_err(|error| format!("a task ended early: {error}"))?;
        match outcome {
            Ok(pair) => winners.push((number, pair)),
            Err(error) if *error.kind() == ErrorKind::Modified => {}
            Err(error) => return Err(error.into()),
        }
    }
    let [(number, pair)] = winners.as_slice() else {
        let count = winners.len();
        return Err(format!("{count} of {TASKS} tasks succeeded with a compare-and-set that only one can win").into());
    };
    let read = kv.get(&key).await?;
    ensure!(
        read.is_some_and(|read| read.value == pair.value && read.modified_index == pair.modified_index),
        "the stored value is not that of the successful task"
    );
    Ok(Proof::Held(format!(
        "of {TASKS} concurrent tasks only task {number} succeeded, at revision {}; the others failed with Modified",
        pair.modified_index
    )))
}
