//! Injects the faults that suspend a guarantee: crashes, leases that end early, and lost writes (contract 8.5, 8.17).
//!
//! Each run records when it injected them, so it waives a check only for a holder or a write that such a fault could
//! have affected.

use std::cell::RefCell;

use kvdb_core::Revision;
use kvdb_core::internal::random::within;
use kvdb_sim::{Fault, Sim};
use tokio::time::{Instant, sleep};

use crate::ledger::Ledger;
use crate::workloads::{CLIENTS, one_in, one_of, up_to};

/// The bounds of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The write was not applied before this time.
    pub(crate) began: Instant,
    /// The write has this revision or a lower one.
    pub(crate) revision: Revision,
}

#[derive(Debug)]
struct LostWrites {
    at: Instant,
    /// No write up to this revision was lost.
    kept: Revision,
}

#[derive(Debug)]
struct EndedLeases {
    at: Instant,
    client: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct Damage {
    losses: RefCell<Vec<LostWrites>>,
    endings: RefCell<Vec<EndedLeases>>,
}

impl Damage {
    pub(crate) fn may_have_lost(&self, write: Stamp) -> bool {
        self.losses.borrow().iter().any(|loss| loss.at >= write.began && loss.kept < write.revision)
    }

    pub(crate) fn losses_since(&self, since: Instant) -> usize {
        self.losses.borrow().iter().filter(|loss| loss.at >= since).count()
    }

    pub(crate) fn has_ended_leases(&self, client: &str, since: Instant) -> bool {
        self.endings.borrow().iter().any(|ending| ending.client == client && ending.at >= since)
    }

    /// Returns whether, between these times, leases of a client have ended and the store has lost writes afterwards.
    pub(crate) fn may_have_revived_leases(&self, client: &str, since: Instant, until: Instant) -> bool {
        let is_undone =
            |ending: &EndedLeases| self.losses.borrow().iter().any(|loss| (ending.at..=until).contains(&loss.at));
        self.endings.borrow().iter().any(|ending| ending.client == client && ending.at >= since && is_undone(ending))
    }
}

/// Causes faults of these kinds until it is dropped.
pub(crate) async fn cause(sim: &Sim, kinds: &[Fault], ledger: &Ledger) {
    if kinds.is_empty() {
        return std::future::pending().await;
    }
    loop {
        sleep(up_to(if one_in(3) { 2 } else { 20 })).await;
        let client = one_of(&CLIENTS);
        match one_of(kinds) {
            Fault::Crash => {
                sim.crash(client);
                ledger.crashes[client].notify_waiters();
            }
            Fault::EndedLeases => {
                sim.end_leases(client);
                ledger.damage.endings.borrow_mut().push(EndedLeases { at: Instant::now(), client });
            }
            Fault::LostWrites => {
                // The store may be further when the reply is here, so `kept` errs on the low side.
                let before = ledger.revision().await;
                let kept = Revision::new(before.get().saturating_sub(sim.lose_writes(within(1..=16))));
                ledger.damage.losses.borrow_mut().push(LostWrites { at: Instant::now(), kept });
            }
            other => panic!("{other:?} is for `Sim::random_faults`"),
        }
    }
}
