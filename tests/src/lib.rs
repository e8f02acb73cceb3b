//! Defines the stores under test, and the tests and helpers that they share.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
// Some helpers are only for stores on servers.
#![cfg_attr(not(feature = "all-stores"), allow(dead_code))]

pub mod command;
pub mod compat;
pub mod coverage;
pub mod demo;
pub mod dumps;
mod engine;
pub mod facade;
mod faults;
mod foreign;
pub mod guide;
pub mod mirror;
pub mod mutual_exclusion;
pub mod network;
pub mod outages;
pub mod portworx;
pub mod profiles;
pub mod queue_commands;
pub mod queue_costs;
mod run;
pub mod server_replacement;
mod simulated;
pub mod statements;
mod stores;
pub mod tags;
pub mod tiers;
mod wrapped_stores;
pub mod wrappers;

pub use run::{Phase, Tier, connect, is_long, is_soak, runtime, seed};
pub use stores::{Stores, Unit, ignore_without_server, list_test, stores};
