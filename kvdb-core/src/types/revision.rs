use std::str::FromStr;

use derive_more::{Display, From};
use serde::{Deserialize, Serialize};

use super::Error;

/// A store-wide sequence number that increases with every write. On durable stores, it persists across restarts.
///
/// An empty in-memory or file store is at revision 1. No write has revision 0 ([contract 2.1](crate::contract#2.1)), so
/// you can use 0 as a starting point that precedes all writes.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let before = kv.put("a", "1").await?.modified_index;
/// assert!(kv.put("b", "1").await?.modified_index > before);
/// assert_eq!(before.to_string().parse::<Revision>()?, before);
/// # for text in ["", "-1", "1.0", "18446744073709551616"] {
/// #     assert_eq!(text.parse::<Revision>().unwrap_err(), ErrorKind::InvalidArgument);
/// # }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display, From, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revision(u64);

impl Revision {
    /// The revision that precedes every write. A watch that starts after it fails with `Compacted` once the store has
    /// discarded any history, so use [`.current()`](crate::WatchStart::Current) for a first start.
    pub const ZERO: Self = Self(0);
    /// The greatest revision.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a revision from the store's raw revision number.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the raw revision number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next revision, saturating at [`Revision::MAX`].
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl From<Revision> for u64 {
    fn from(revision: Revision) -> Self {
        revision.0
    }
}

impl PartialEq<u64> for Revision {
    fn eq(&self, other: &u64) -> bool {
        self.0 == *other
    }
}

impl PartialOrd<u64> for Revision {
    fn partial_cmp(&self, other: &u64) -> Option<std::cmp::Ordering> {
        self.0.partial_cmp(other)
    }
}

impl FromStr for Revision {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        text.parse().map(Self).map_err(|error| Error::invalid(format!("a revision is a number such as 42: {error}")))
    }
}
