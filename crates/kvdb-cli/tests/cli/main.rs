//! End-to-end tests of the CLI, which run the real binary as a shell would. The demo is also tested against stores that
//! each violate one guarantee.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a panic in a helper fails the test")]

mod admin;
mod backups;
mod bad_input;
mod behaviour;
mod bench;
mod child_environment;
mod command;
mod config_files;
mod demo;
mod deployments;
mod diagnostics;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod dns;
mod edit_json;
mod elect;
mod empty_directories;
mod env_files;
mod server_backups;
// These tests use `/proc`, `flock` and `setsid`. On other systems `./test` reports them as skipped.
mod copies;
#[cfg(target_os = "linux")]
mod events;
mod faulty_store;
mod files;
mod formats;
mod group;
mod guide;
mod incidents;
mod inputs;
mod json;
mod json_fields;
mod key_commands;
mod keys;
mod libpq_variables;
mod locks;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod macos;
mod many_shards;
mod min_interval;
mod mirror;
mod operator_commands;
mod postgres;
mod queue_jobs;
mod redis;
mod restore;
mod restore_rule;
mod restricted_servers;
mod safe_defaults;
mod safety;
mod secrets;
mod shards;
mod shared_file;
#[cfg(target_os = "linux")]
mod shared_file_recovery;
mod slashes;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod slow_disk;
mod slow_replies;
mod store_migration;
mod tables;
mod temp;
mod txn;
mod usage_hints;
mod wait;
mod watches;
