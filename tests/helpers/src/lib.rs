//! Test helpers shared by several crates. This crate depends on no backend, so every backend's tests can use it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

pub mod batching;
pub mod calls;
pub mod checks;
mod config;
pub mod consistency;
mod handles;
pub mod manual;
pub mod restores;
pub mod silence;
mod wait;
pub mod warnings;

pub use handles::{open_handle, with_long_etcd_timeouts, with_long_timeout};
pub use wait::{until, until_blocking, until_some};
