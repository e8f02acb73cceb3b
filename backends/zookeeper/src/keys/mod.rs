//! Reads and writes of keys.

mod anchor;
mod commit;
mod counters;
mod inheritance;
mod list;
pub(crate) mod multi_read;
mod parents;
mod plan;
mod read;
pub(crate) mod snapshot;
pub(crate) mod tree;
mod view;
