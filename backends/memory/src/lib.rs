//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! The memory store of kvdb: private to a handle, or shared in the process by name.

mod backend;
mod config;
mod conventions;
mod store;

pub use backend::{FACTORY, MemoryBackend};
pub use config::MemoryConfig;
pub use conventions::CONVENTIONS;
pub use kvdb_mvcc::{Clock, ManualClock, SystemClock};
