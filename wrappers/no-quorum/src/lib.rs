//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! Refuses calls immediately while the store has no quorum, so that they do not wait for their timeout.
//!
//! By default it refuses calls until it is removed. With `auto=true` it starts when a call fails because of a lost quorum, or
//! when the store has been unreachable for `unreachable` (default 5 s). It stops when a probe succeeds; there is one every
//! `probe` (default 1 s). Add it with `kv.add_wrapper("no-quorum", &Options::new().set("auto", true))`.

mod config;
mod interceptor;
pub use {config::NoQuorumConfig, interceptor::FACTORY, interceptor::NoQuorum};
