//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! kvdb's embedded file store, built on redb. It uses a single file, and every acknowledged write is on disk.

mod backend;
mod backup;
mod config;
mod conventions;
mod disk_space;
mod error;
mod file;
mod format;
mod group;
mod history;
mod journal;
mod place;
mod request;
mod restore;
mod rollback;
mod row_cache;
mod salvage;
#[cfg(unix)]
mod shared;
mod shrink;
mod store;
mod trial;
mod watermark;
mod writer;

pub use backend::{FACTORY, RedbBackend};
pub use config::{Durability, RedbConfig, Sharing};
pub use conventions::CONVENTIONS;
pub use journal::Storage;
pub use kvdb_mvcc::{Clock, ManualClock, SystemClock};
