//! Holds the state that the clients of one seeded run share: the phase, the settings and their observations.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::Read;
use kvdb_core::{Backend, Handle, Key, Options, Revision};
use kvdb_sim::Sim;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::destructive_faults::{Damage, Stamp};
use crate::holders::Holder;
use crate::workloads::{CLIENTS, TaskId};
use crate::{locks, once, queues, reachability, shards, transactions, watches};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Faults,
    /// Every round has to succeed again.
    Recovery,
    /// The tasks add no more work.
    Settling,
    /// Nothing changes any more, so each client has to agree with the store.
    Checks,
}

/// The options of all clients. The recovery delay is below the TTL of locks and jobs, so that it limits their `valid_until`.
pub(crate) fn options() -> Options {
    Options::new().set("recovery_delay", "10s")
}

pub(crate) struct Ledger {
    pub(crate) began: Instant,
    /// The client that checks the store. It is spared from the faults.
    pub(crate) witness: Handle,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) crashes: BTreeMap<&'static str, Notify>,
    pub(crate) damage: Damage,
    numbers: Cell<u64>,
    pub(crate) trace: RefCell<String>,
    /// When each task has last succeeded.
    pub(crate) succeeded: RefCell<BTreeMap<TaskId, Instant>>,
    /// All past and present holders of each lock, job and claimed key.
    pub(crate) holders: RefCell<BTreeMap<String, Vec<Holder>>>,
    pub(crate) locks: locks::Settings,
    pub(crate) fatal_calls: locks::FatalCalls,
    pub(crate) calls: reachability::Calls,
    pub(crate) jobs: queues::Jobs,
    pub(crate) reports: once::Reports,
    pub(crate) shards: shards::Works,
    pub(crate) commits: transactions::Commits,
    pub(crate) puts: watches::Puts,
}

impl Ledger {
    pub(crate) fn new(sim: &Sim) -> Self {
        let witness = sim.client_with("witness", "", &options()).unwrap();
        sim.spare("witness");
        Self {
            began: Instant::now(),
            locks: locks::Settings::random(&witness),
            fatal_calls: locks::FatalCalls::default(),
            calls: reachability::Calls::default(),
            witness,
            backend: sim.backend("witness"),
            phase: watch::Sender::new(Phase::Faults),
            crashes: CLIENTS.into_iter().map(|client| (client, Notify::new())).collect(),
            damage: Damage::default(),
            numbers: Cell::default(),
            trace: RefCell::default(),
            succeeded: RefCell::default(),
            holders: RefCell::default(),
            jobs: queues::Jobs::random(),
            reports: once::Reports::default(),
            shards: shards::Works::random(),
            commits: transactions::Commits::default(),
            puts: watches::Puts::default(),
        }
    }

    pub(crate) fn note(&self, client: &str, event: std::fmt::Arguments<'_>) {
        writeln!(self.trace.borrow_mut(), "{:10.3} s  {client}: {event}", self.began.elapsed().as_secs_f64()).unwrap();
    }

    /// Returns a number above zero that no other call returns.
    pub(crate) fn unique(&self) -> u64 {
        self.numbers.update(|number| number + 1);
        self.numbers.get()
    }

    pub(crate) fn has_reached(&self, phase: Phase) -> bool {
        *self.phase.borrow() >= phase
    }

    pub(crate) async fn until(&self, phase: Phase) {
        self.phase.subscribe().wait_for(|now| *now >= phase).await.unwrap();
    }

    /// Returns the result of `call`, or `None` when the checks begin.
    pub(crate) async fn before_checks<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = call => Some(result),
            () = self.until(Phase::Checks) => None,
        }
    }

    /// Reads the revision of the store.
    pub(crate) async fn revision(&self) -> Revision {
        loop {
            if let Ok(fetched) = self.backend.get(&Key::from("absent"), &Read::default()).await {
                return fetched.revision;
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Returns the bounds of an acknowledged write whose call returns no revision.
    pub(crate) async fn stamp(&self, began: Instant) -> Stamp {
        Stamp { began, revision: self.revision().await }
    }
}
