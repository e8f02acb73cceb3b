//! A handle's connections: finding the primary, logging in, and opening the store.

pub(crate) mod client;
mod connect;
#[cfg(test)]
mod connect_tests;
pub(crate) mod link;
mod login;
mod primary;
pub(crate) mod recovery;
pub(crate) mod schema;
pub(crate) mod session;
pub(crate) mod signal;
mod socket;
pub(crate) mod store;
pub(crate) mod subscription;
mod tls;
