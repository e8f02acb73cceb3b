//! Defines the stores under test, and the tests that they share, with one module for each subject.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
// Some helpers are only for stores on servers.
#![cfg_attr(not(feature = "all-stores"), allow(dead_code))]

// It comes first, because the subjects use its `tests!` macro.
#[macro_use]
pub mod harness;

mod calls;
pub mod compat;
pub mod copies;
pub mod faults;
pub mod handles;
mod keys;
mod leases;
pub mod locks;
pub mod portworx;
pub mod recipes;
pub mod stores;
mod transactions;
mod watches;
pub mod wrappers;

pub use harness::run::{Phase, Tier, connect, is_long, is_soak, runtime, seed};
pub use stores::{Stores, Unit, ignore_without_server, list_test, stores};
