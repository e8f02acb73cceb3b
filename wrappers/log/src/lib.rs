//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! Logs one structured line for each call: operation, key or prefix, result, error kind, revision, sizes and duration. It
//! never contains a value or a secret.
//!
//! Lines are written to `tracing` (target `kvdb::log`, level info) and, with the option `log_path`, as JSON to a file. Add it
//! with `kv.add_wrapper("log", &Options::new().set("log_path", "calls.log"))`.

mod config;
mod file;
mod interceptor;

pub use config::LogConfig;
pub use interceptor::{FACTORY, Log};
