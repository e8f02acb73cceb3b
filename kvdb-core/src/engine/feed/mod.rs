//! Watches. [`resume`] has the loop that opens a feed, follows it and resumes it after a break; watches and observers of
//! locks read it. [`shared`] gives all watches of a range one feed. [`reader`] turns a feed into the events of a [`watch`].

mod reader;
mod resume;
mod shared;
mod watch;

pub(crate) use resume::{ResumingFeed, Step, revision_of};
pub(crate) use shared::Watches;
pub use watch::{Watch, WatchOptions, WatchStart};
