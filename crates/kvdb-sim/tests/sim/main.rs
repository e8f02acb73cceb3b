//! Tests of the simulator, and of the engine under seeded faults.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod bounds;
mod calendars;
mod conflicts;
mod damage;
mod dispatcher;
mod due_jobs;
mod faults;
mod fleet;
mod found;
mod handouts;
mod holders;
mod leases;
mod ledger;
mod locks;
mod meter;
mod moves;
mod once;
mod once_faults;
mod periods;
mod queue_states;
mod queue_workers;
mod queues;
mod reach;
mod recovery;
mod refusals;
mod run;
mod seeds;
mod services;
mod shards;
mod shards_faults;
mod shards_growth;
mod transactions;
mod transform;
mod watches;
mod workloads;
