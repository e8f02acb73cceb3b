//! Tests diffs and mirrors.

mod diff;
mod mirror;
mod mirror_losses;
mod mirror_names;
