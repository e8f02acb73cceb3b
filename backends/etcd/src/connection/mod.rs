//! The connections to a cluster: dialling, logging in, choosing a member and failing over.

pub(crate) mod client;
pub(crate) mod cluster;
mod executor;
mod failover;
mod http2;
mod login;
mod preface;
mod reply;
pub(crate) mod router;
mod silence;
mod socket;
