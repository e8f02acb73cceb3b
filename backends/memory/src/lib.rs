//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! kvdb's in-memory store. A store is either private to one handle, or shared by name within the process.

mod backend;
mod config;
mod conventions;
mod store;

pub use backend::{FACTORY, MemoryBackend};
pub use config::MemoryConfig;
pub use conventions::CONVENTIONS;
pub use kvdb_mvcc::{Clock, ManualClock, SystemClock};
