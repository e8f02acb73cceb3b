//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! The Consul backend of kvdb, on the HTTP API of its agents.

mod admin;
mod backend;
mod config;
mod connection;
mod conventions;
mod error;
mod keys;
mod lease;
mod lock_delay;
mod protocol;
mod state;
mod watch;

pub use backend::{ConsulBackend, FACTORY};
pub use config::ConsulConfig;
pub use conventions::CONVENTIONS;
