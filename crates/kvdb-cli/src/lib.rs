//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! The `kvdb` command as a library, so that tests run the same code.
//!
//! [`run`] is the whole command. `cli` describes its arguments and `commands` has one file per command: start there to
//! add one. The other modules are what commands share.

mod advice;
mod arguments;
mod child;
mod cli;
mod commands;
pub mod demo;
mod dry_run;
mod empty_directory;
mod failure;
mod file_owner;
mod files;
mod foreign_data;
mod formats;
mod input;
mod job;
mod key;
mod last_run;
mod layout;
mod misplaced_uri;
mod notices;
mod outage;
mod output;
mod owned_key;
mod run;
mod signals;
mod slashes;
mod store;
mod suspend;
mod terminal;
mod two_stores;

pub use failure::Failure;
pub use run::{check_arguments, run};
