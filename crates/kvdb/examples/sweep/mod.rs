//! Tests an example against a fault at every moment of its run. The tests of the manual use this, too.

use std::cell::Cell;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::Queue;
use kvdb::sim::{Fault, Profile, Seeds, Sim};
use tokio::time::{sleep, timeout};

const MILLISECOND: Duration = Duration::from_millis(1);

/// One run of a scenario, on a new store.
pub(crate) struct Trial<'a> {
    /// A client that doesn't crash, for the setup and the checks.
    pub(crate) observer: Handle,
    sim: &'a Sim,
    fault: Fault,
    moment: Duration,
    was_interrupted: Cell<bool>,
}

/// Repeats a scenario with a fault after 0, 1, 2, … milliseconds, until its process finishes before the fault.
///
/// The scenario sets things up, calls [`Trial::run`], and checks the result. `fault` is `Crash` or `LostWrites`.
pub(crate) fn sweep(fault: Fault, scenario: impl AsyncFn(&Trial<'_>) -> anyhow::Result<()>) {
    let profiles =
        if fault == Fault::Crash { [Profile::Etcd, Profile::Consul] } else { [Profile::Redis, Profile::Postgres] };
    for profile in profiles {
        let first_uninterrupted = (0..1000).find(|&millis| {
            let mut was_interrupted = false;
            Seeds::new(profile).count(1).limit(Duration::from_secs(86_400)).run(async |sim| {
                let observer = sim.client("observer")?;
                // Waits for the end of Redis's recovery delay.
                observer.lock("ready").await?.release().await?;
                let trial = Trial { observer, sim, fault, moment: millis * MILLISECOND, was_interrupted: false.into() };
                scenario(&trial).await?;
                was_interrupted = trial.was_interrupted.get();
                anyhow::Ok(())
            });
            !was_interrupted
        });
        assert!(matches!(first_uninterrupted, Some(1..)), "the process must take between 1 ms and 1 s");
    }
}

impl Trial<'_> {
    /// Runs a process into the fault, and then runs it again, as a restart or a caller's retry does.
    ///
    /// After lost writes, the first process must also reach its end.
    pub(crate) async fn run<T, E: Into<anyhow::Error>>(
        &self,
        process: impl AsyncFn(&Handle) -> Result<T, E>,
    ) -> anyhow::Result<T> {
        // The writes of the setup can no longer be lost.
        self.sim.compact();
        let kv = self.sim.client("process")?;
        let mut first = Box::pin(process(&kv));
        if let Ok(result) = timeout(self.moment, &mut first).await {
            result.map_err(Into::into)?;
        } else {
            self.was_interrupted.set(true);
            if self.fault == Fault::LostWrites {
                self.sim.lose_writes(2);
                first.as_mut().await.map_err(Into::into)?;
            }
        }
        self.sim.crash("process");
        drop(first);
        process(&self.sim.client("process")?).await.map_err(Into::into)
    }

    /// Resolves when a condition holds. Use it to stop a process.
    pub(crate) async fn until(&self, is_met: impl AsyncFn() -> kvdb::Result<bool>) {
        for _ in 0..10_000 {
            if is_met().await.unwrap_or(false) {
                return;
            }
            sleep(if self.was_interrupted.get() { 500 * MILLISECOND } else { MILLISECOND }).await;
        }
        assert_eq!(is_met().await.ok(), Some(true), "the process makes no progress");
    }

    /// Resolves when a key exists.
    pub(crate) async fn written(&self, key: &str) {
        self.until(async || Ok(self.observer.get(key).await?.is_some())).await;
    }

    /// Resolves when a queue is empty, and panics if a job was dead-lettered.
    pub(crate) async fn drained(&self, name: &str) {
        let queue = Queue::new(&self.observer, name);
        self.until(async || {
            let is_empty = queue.is_empty().await?;
            assert!(!is_empty || queue.dead_jobs().await?.is_empty(), "a job of `{name}` is dead");
            Ok(is_empty)
        })
        .await;
    }
}
