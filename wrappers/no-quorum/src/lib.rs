//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! This wrapper makes calls fail immediately with `NoQuorum` while the store has no quorum, instead of timing out. New
//! watches wait rather than fail. You can still release locks, renew or revoke leases, close the handle, and make some
//! administrative calls, such as listing the members.
//!
//! By default, it rejects calls from the moment you add it until you remove it. With `auto=true`, it starts rejecting
//! calls when one fails because quorum was lost, or when the store has been unreachable for the duration set by
//! `unreachable` (5 seconds by default). It then probes the store at the `probe` interval (1 second by default), and
//! lets calls through again once a probe succeeds.
//!
//! Enable the wrapper with `kv.add_wrapper("no-quorum", &Options::new().set("auto", true))`.

mod config;
mod interceptor;
pub use {config::NoQuorumConfig, interceptor::FACTORY, interceptor::NoQuorum};
