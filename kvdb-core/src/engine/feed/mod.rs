//! Watches. A *feed* is a backend's stream of changes for a range, and a *step* is one item of that stream.
//!
//! [`resume`] reopens broken feeds for watches and lock observers. [`shared`] lets all watches of a range share one
//! feed. [`reader`] turns a feed into the events of a [`watch`].

mod reader;
mod resume;
mod shared;
mod watch;

pub(crate) use resume::{ResumingFeed, Step, revision_of};
pub(crate) use shared::Watches;
pub use watch::{Watch, WatchOptions, WatchStart};
