//! The Consul backend of kvdb, on the HTTP API of its agents.

mod admin;
mod api;
mod backend;
mod budget;
mod check;
mod client;
mod commit;
mod config;
mod connections;
mod conventions;
mod duration;
mod environment;
mod error;
mod gateway;
mod key_cache;
mod key_path;
mod last_index;
mod lease;
mod lock_delay;
mod marker;
mod origin;
mod read;
mod route;
mod scope;
mod shared_query;
mod sightings;
mod sizes;
mod token;
mod tombstones;
mod transaction;
mod ttl_bounds;
mod watch;

pub use backend::{ConsulBackend, FACTORY};
pub use config::ConsulConfig;
pub use conventions::CONVENTIONS;
