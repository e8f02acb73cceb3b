//! Tests of the simulator, and of the engine under seeded faults.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod faults;
mod found;
mod ledger;
mod run;
mod seeds;
mod workloads;
