//! Tests run the real binary, as a shell does. The demo also runs on stores that break one promise each.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a panic in a helper fails the test")]

mod admin;
mod backups;
mod bad_backups;
mod bad_input;
mod behaviour;
mod bench;
mod broken;
mod children;
mod command;
mod demo;
mod deployments;
mod elect;
mod env_files;
// These tests use `/proc`, `flock` and `setsid`. On other systems `./test` reports them as skipped.
#[cfg(target_os = "linux")]
mod events;
mod files;
mod formats;
mod group;
mod guide;
mod incidents;
mod inputs;
mod json;
mod keys;
mod locks;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod macos;
mod many_shards;
mod min_interval;
mod mirror;
mod moving;
mod notes;
mod operating;
mod processes;
mod queue_jobs;
mod redis;
mod released;
mod restores;
mod safety;
mod servers;
mod settings;
mod shards;
mod slashes;
mod slips;
mod slow_replies;
mod temp;
mod txn;
mod verbs;
mod wait;
mod watches;
#[cfg(target_os = "linux")]
mod workstation;
