//! The Consul backend of kvdb, on the HTTP API of its agents.

mod admin;
mod api;
mod backend;
mod budget;
mod check;
mod client;
mod commit;
mod config;
mod duration;
mod error;
mod key_cache;
mod key_path;
mod last_index;
mod lease;
mod lock_delay;
mod marker;
mod origin;
mod read;
mod route;
mod shared_query;
mod sightings;
mod token;
mod tombstones;
mod transaction;
mod ttl_bounds;
mod watch;

pub use backend::{ConsulBackend, FACTORY};
pub use config::ConsulConfig;
