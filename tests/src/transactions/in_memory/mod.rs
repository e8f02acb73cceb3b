//! Tests `run_transaction`.

mod transact;
mod transact_contention;
