//! Implements [`super::core::Core`]'s reads and writes on top of a backend's `get`, `list` and `commit`.

mod at_once;
mod condition;
mod delete_range;
mod list;
mod native;
mod read;
mod recent;
mod scan;
mod settle;
mod txn;
mod txn_emulated;
mod txn_spans;
mod write;

pub(crate) use at_once::{GetCall, PutCall};
pub use list::{ListPage, Listing, Pages};
pub(crate) use read::pair;
pub(crate) use recent::{ListedNames, RecentListings};
pub use scan::{DirectoryPage, DirectoryScan, KeySpan, ScannedDirectory};
pub(crate) use write::mismatched_reply;
