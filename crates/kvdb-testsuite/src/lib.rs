#![doc = include_str!("../README.md")]
// This is test code, so a broken assumption may panic, which fails the test.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod calls;
pub mod checker;
mod ctx;
pub mod decorate;
mod failure;
pub mod help;
mod keys;
mod leases;
mod lists;
mod logs;
mod property;
mod registry;
mod revisions;
mod runner;
mod single_keys;
mod snapshots;
mod store;
#[doc(hidden)] // For the tests of this workspace.
pub mod tags;
pub mod tap;
mod test;
mod transactions;
mod unsupported;
mod verbs;
mod watches;

pub use ctx::Ctx;
pub use failure::{Failure, Proof};
pub use registry::tests;
pub use runner::{Coverage, main, run, tests_on};
pub use store::{Fixture, Store};
pub use test::Test;
pub use unsupported::CALLS;
