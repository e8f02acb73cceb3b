//! Concurrent writers that record their results.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvdb_core::prelude::*;
use kvdb_core::{DeleteOptions, Kvdb};
use tokio::task::JoinSet;

use crate::checker::{Checker, Truth};
use crate::help::next_event;
use crate::{Failure, Proof};

/// Writers of a few keys below `w/`. All their writes are recorded in [`Truth`].
#[derive(Debug)]
pub(super) struct Writers {
    tasks: JoinSet<Proof>,
    pub(super) truth: Arc<Truth>,
    done: Arc<AtomicUsize>,
}

impl Writers {
    /// Starts `tasks` writers of `rounds` rounds each, spread over three clients.
    pub(super) fn start(racers: &[Handle; 3], tasks: usize, rounds: usize) -> Self {
        Self::go_on(racers, tasks, rounds, Arc::default())
    }

    /// Starts writers whose writes are recorded together with those of earlier writers.
    pub(super) fn go_on(racers: &[Handle; 3], tasks: usize, rounds: usize, truth: Arc<Truth>) -> Self {
        let done = Arc::new(AtomicUsize::new(0));
        let mut set = JoinSet::new();
        for writer in 0..tasks {
            set.spawn(write(racers[writer % 3].clone(), writer, rounds, Arc::clone(&truth), Arc::clone(&done)));
        }
        Self { tasks: set, truth, done }
    }

    /// Waits until `writes` writes have returned.
    pub(super) async fn have_done(&self, writes: usize) -> Proof {
        crate::help::eventually("the writers get on", async || Ok(self.done.load(Ordering::SeqCst) >= writes)).await
    }

    /// Waits for the last write.
    pub(super) async fn finish(mut self) -> Proof<Arc<Truth>> {
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(self.truth)
    }
}

/// One writer: puts and deletes shared keys, and creates and deletes a directory of its own.
async fn write(kv: Handle, writer: usize, rounds: usize, truth: Arc<Truth>, done: Arc<AtomicUsize>) -> Proof {
    for round in 0..rounds {
        let shared = format!("w/shared/{}", (writer + round) % 5);
        match (writer + round) % 4 {
            0 => match kv.delete(&shared).await {
                Ok(pair) => truth.deleted(&pair),
                Err(error) if *error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            },
            1 if round % 3 == 0 => {
                let directory = format!("w/own/{writer}");
                let mut own = Vec::new();
                for n in 0..3 {
                    own.push(kv.put(&format!("{directory}/{n}"), format!("{round}")).await?);
                }
                own.iter().for_each(|pair| truth.put(pair));
                let target = kvdb_core::Target::Tree(&directory);
                let deleted = kv.delete_opts(target, DeleteOptions::default()).await?;
                crate::ensure_eq!(deleted.removed, 3, "removed below {directory}");
                for mut pair in own {
                    pair.modified_index = deleted.revision;
                    truth.deleted(&pair);
                }
            }
            _ => truth.put(&kv.put(&shared, format!("{writer}-{round}")).await?),
        }
        done.fetch_add(1, Ordering::SeqCst);
        // Yield, because a store that completes calls synchronously would starve the other tasks.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Reads a watch of `w` until the marker, which is written last, and checks all events.
pub(super) async fn read_to_marker(watch: &mut Watch, checker: &mut Checker) -> Proof {
    loop {
        let event = next_event(watch).await?;
        if event.pair().is_some_and(|pair| pair.key == MARKER) {
            return Ok(());
        }
        checker.take(&event).map_err(Failure::new)?;
    }
}

/// The key that is written after all writers have finished.
pub(super) const MARKER: &str = "w/~end";

/// Writes the marker.
pub(super) async fn mark(kv: &Handle) -> Proof<KvPair> {
    Ok(kv.put(MARKER, "end").await?)
}
