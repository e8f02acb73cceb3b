//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! This wrapper logs one structured line per call, with the operation, key or prefix, outcome, error kind, revision,
//! sizes and duration. It never logs values or secrets.
//!
//! Lines are sent to `tracing` at the info level, with the target `kvdb::log`. If you set the `log_path` option, they
//! are also written to that file as JSON. Enable the wrapper with
//! `kv.add_wrapper("log", &Options::new().set("log_path", "calls.log"))`.

mod config;
mod file;
mod interceptor;

pub use config::LogConfig;
pub use interceptor::{FACTORY, Log};
