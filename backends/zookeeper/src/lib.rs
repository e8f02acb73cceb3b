//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! The ZooKeeper backend of kvdb.

mod admin;
mod backend;
mod config;
mod connection;
mod conventions;
mod error;
mod keys;
mod lease;
mod lock_queues;
mod portworx;
mod state;
mod watch;
mod znode;

pub use backend::{FACTORY, ZooKeeperBackend};
pub use config::{AuthScheme, ZooKeeperConfig};
pub use conventions::CONVENTIONS;
pub use znode::layout::Layout;
