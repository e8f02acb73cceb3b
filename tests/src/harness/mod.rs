//! Decides which tests run, on which stores and in which tier, and provides what the subjects share.

#[macro_use]
pub(crate) mod tables;

pub mod command;
pub mod coverage;
pub(crate) mod run;
pub mod statements;
pub mod tags;
pub mod tiers;
