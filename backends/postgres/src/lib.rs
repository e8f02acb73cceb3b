//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! The PostgreSQL backend of kvdb.
//!
//! A store is a schema with a few tables and the functions that clients call (see `sql/`). Each write is appended to a log in
//! revision order, and a watch is a position in that log.

mod backend;
mod call;
mod config;
mod connection;
mod conventions;
mod error;
mod inbox;
mod keys;
mod lease;
mod salvage;
mod upkeep;
mod watch;

pub use backend::{FACTORY, PostgresBackend};
pub use config::{ChannelBinding, Create, PostgresConfig, SslMode, TlsVersion};
pub use conventions::CONVENTIONS;
