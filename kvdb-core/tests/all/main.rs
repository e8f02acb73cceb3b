//! Tests the engine, the portworx/kvdb API and the recipes, using the memory store and the simulator.
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

mod common;
mod engine;
mod portworx;
mod recipes;
