//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! The ZooKeeper backend of kvdb, on `zookeeper-client`.

mod acl;
mod admin;
mod anchor;
mod backend;
mod budget;
mod client;
mod commit;
mod config;
mod connection;
mod conventions;
mod dns;
mod ephemerals;
mod error;
mod layout;
mod lease;
mod list;
mod login;
mod multi_read;
mod parents;
mod path;
mod pending;
mod plan;
mod read;
mod sasl;
mod spawner;
#[cfg_attr(not(feature = "tls"), path = "without_tls.rs")]
mod tls;
mod view;
mod watch;

pub use backend::{FACTORY, ZooKeeperBackend};
pub use config::{AuthScheme, ZooKeeperConfig};
pub use conventions::CONVENTIONS;
pub use layout::Layout;
