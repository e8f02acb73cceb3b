//! Eight writers that record the results of their writes, and the states that follow from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_core::prelude::*;
use kvdb_core::txn::{delete, put};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::checker::Truth;
use crate::help::soon;
use crate::{Failure, Proof, ensure_eq};

const WRITERS: usize = 8;
/// How far the writers may run ahead of the write count that the test waits for, so that some writes are always in
/// flight.
const AHEAD: usize = 60;

/// Writers of keys below `w/`.
#[derive(Debug)]
pub(super) struct Writers {
    tasks: JoinSet<Proof>,
    truth: Arc<Truth>,
    done: Arc<watch::Sender<usize>>,
    permits: Arc<Semaphore>,
}

impl Writers {
    /// Starts the writers: puts, deletions and transactions on keys that they share.
    pub(super) fn start(racers: &[Handle; 3], rounds: usize) -> Self {
        let (truth, done) = (Arc::<Truth>::default(), Arc::new(watch::Sender::new(0)));
        let permits = Arc::new(Semaphore::new(AHEAD));
        let mut tasks = JoinSet::new();
        for writer in 0..WRITERS {
            let (kv, truth, done, permits) =
                (racers[writer % 3].clone(), Arc::clone(&truth), Arc::clone(&done), Arc::clone(&permits));
            tasks.spawn(async move {
                for round in 0..rounds {
                    permits.acquire().await.map_err(Failure::new)?.forget();
                    write(&kv, writer, round, &truth).await?;
                    done.send_modify(|done| *done += 1);
                }
                Ok(())
            });
        }
        Self { tasks, truth, done, permits }
    }

    /// Waits until `writes` writes have returned.
    pub(super) async fn have_done(&self, writes: usize) -> Proof {
        self.permits.add_permits(writes.saturating_sub(*self.done.borrow()));
        let mut done = self.done.subscribe();
        soon("the writers get on", async { done.wait_for(|done| *done >= writes).await.map(drop) }).await??;
        Ok(())
    }

    /// Waits for the last write.
    pub(super) async fn finish(mut self) -> Proof<Arc<Truth>> {
        self.permits.add_permits(Semaphore::MAX_PERMITS / 2);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(self.truth)
    }
}

async fn write(kv: &Handle, writer: usize, round: usize, truth: &Truth) -> Proof {
    let key = |n: usize| format!("w/{}/{}", n % 3, (writer * 5 + round + n) % 7);
    let text = format!("{writer}-{round}");
    match (writer + round) % 4 {
        0 => match kv.delete(&key(0)).await {
            Ok(pair) => truth.deleted(&pair),
            Err(error) if *error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        },
        1 => {
            let reply = kv.txn().then(put(key(0), text.clone())).then(put(key(1), text)).then(delete(key(2))).await?;
            for result in &reply.results {
                match result {
                    TxnResult::Put(pair) => truth.put(pair),
                    TxnResult::Deleted(Some(pair)) => truth.deleted(pair),
                    _ => {}
                }
            }
        }
        _ => truth.put(&kv.put(&key(round), text).await?),
    }
    // Yield, because a store that completes calls synchronously would starve the other tasks.
    tokio::task::yield_now().await;
    Ok(())
}

/// The compared parts of a pair: value, created and modified revision.
pub(super) type Known = (Bytes, Revision, Revision);

/// Computes the state at a revision below a prefix from the results of the writers.
pub(super) fn state_at(truth: &Truth, at: Revision, prefix: &str) -> BTreeMap<String, Known> {
    let mut state = BTreeMap::new();
    for delivered in truth.above(Revision::ZERO, |key| key.starts_with(prefix)) {
        if delivered.revision > at {
            break;
        }
        match delivered.value {
            Some(value) => drop(state.insert(delivered.key, (value, delivered.created, delivered.revision))),
            None => drop(state.remove(&delivered.key)),
        }
    }
    state
}

/// Checks that pairs are exactly this state, in order.
pub(super) fn expect_state(pairs: &[KvPair], state: &BTreeMap<String, Known>, what: &str) -> Proof {
    let found: Vec<_> = pairs.iter().map(|pair| pair.key.as_str()).collect();
    let expected: Vec<_> = state.keys().map(String::as_str).collect();
    ensure_eq!(found, expected, "keys of {what}");
    for (pair, (key, known)) in pairs.iter().zip(state) {
        let found = (pair.value.clone(), pair.created_index, pair.modified_index);
        ensure_eq!(found, *known, "{key} in {what}");
    }
    Ok(())
}
