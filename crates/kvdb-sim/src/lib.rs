//! A simulated store for tests of failover, partitions and outages. Start with [`Sim`].

mod connection;
mod faults;
pub mod inject;
mod network;
mod profile;
mod sim;
mod store;

pub use faults::Fault;
pub use profile::Profile;
pub use sim::Sim;
