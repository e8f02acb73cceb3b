//! Records the results of many concurrent clients, and checks whether a correct store can have returned them.
//!
//! [`History`] records the calls. [`linear`] searches for an order of each key's calls that explains every result.
//! [`replay`] compares the results with the store's own history, if it has one. `kvdb_testsuite::checker` checks the
//! events of watches.

mod batches;
mod history;
pub mod linear;
mod register;
pub mod replay;
#[cfg(test)]
mod tests;

pub use batches::Batches;
pub use history::{Call, Effect, History, Part, Refusal, Reply, Seen, Timestamp, When};
pub use replay::Written;
