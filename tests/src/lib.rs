//! The stores under test, and what the tests of all stores share.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

pub mod admin;
pub mod command;
pub mod compat;
pub mod demo;
pub mod dumps;
pub mod engine;
pub mod exclusive;
pub mod facade;
pub mod foreign;
pub mod guide;
mod memory;
pub mod mirror;
pub mod network;
pub mod outages;
pub mod portworx;
mod redb;
pub mod roundtrips;
mod run;
pub mod shared_locks;
mod simulated;
pub mod statements;
mod stores;
mod under;
pub mod wrappers;

pub use memory::Memory;
pub use redb::{Redb, RedbPeer};
pub use run::{is_long, runtime, seed};
pub use stores::{Stores, WITHOUT_USERS_AND_MEMBERS, Way, ignore_without_server, stores};
