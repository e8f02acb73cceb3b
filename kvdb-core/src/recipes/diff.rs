//! Compares two stores.

use std::fmt;

use super::sorted::{Side, Sorted, next, stored_directory};
use crate::{Error, Handle, KvPair, Result};

/// Compares the keys of two stores and returns the differences, in the order of the keys.
///
/// Keys are compared by their names relative to each domain, and by their values. Revisions, leases and times to live are
/// not compared. Names are compared as they are stored, so `/a` and `a` differ even with `trim_slashes`.
///
/// Each store is read page by page at one revision. If a store ends a long list early, the rest is read at a newer
/// revision. Only one page of each store is in memory.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*;
/// # let (old, new) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
/// use kvdb::recipes::Diff;
///
/// let mut diff = Diff::new(&old, &new, "config")?;
/// while let Some(difference) = diff.next().await? {
///     println!("{}", difference.key());
/// }
/// println!("{} keys compared", diff.compared());
/// # Ok(()) }
/// ```
pub struct Diff<'a> {
    left: Sorted<'a>,
    right: Sorted<'a>,
    /// The directory as the prefix spells it, if only the other store trims that prefix. It must be empty.
    untrimmed: Option<Sorted<'a>>,
    compared: u64,
}

/// A key that differs between the stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the first store has the key.
    OnlyLeft(KvPair),
    /// Only the second store has the key.
    OnlyRight(KvPair),
    /// Both stores have the key, with different values.
    Changed {
        /// The pair of the first store.
        left: KvPair,
        /// The pair of the second store.
        right: KvPair,
    },
}

impl Difference {
    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Self::OnlyLeft(pair) | Self::OnlyRight(pair) | Self::Changed { left: pair, .. } => &pair.key,
        }
    }
}

impl<'a> Diff<'a> {
    /// Prepares to compare the keys below a prefix. `""` means the whole domain of each store. Reads nothing yet.
    ///
    /// If either store has `trim_slashes`, the trimmed directory is compared in both.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if no key can have the prefix.
    pub fn new(left: &'a Handle, right: &'a Handle, prefix: &str) -> Result<Self> {
        let directory = stored_directory(left, &stored_directory(right, prefix));
        let exact = [left, right].into_iter().find(|kv| stored_directory(*kv, prefix) != directory);
        Ok(Self {
            left: Sorted::new(left, &directory, None, None)?,
            right: Sorted::new(right, &directory, None, None)?,
            untrimmed: exact.map(|kv| Sorted::new(kv, prefix, None, None)).transpose()?,
            compared: 0,
        })
    }

    /// Returns the next difference, or `None` if all keys were compared.
    ///
    /// # Errors
    /// Fails if a store cannot be listed. The next call continues after the last key that was compared.
    ///
    /// Returns `InvalidArgument` if only one store trims the prefix, and the other has keys under the untrimmed prefix.
    ///
    /// # Cancel safety
    /// If the future is dropped, no difference is lost.
    pub async fn next(&mut self) -> Result<Option<Difference>> {
        if let Some(untrimmed) = &mut self.untrimmed
            && let Some(pair) = untrimmed.peek().await?
        {
            let message = "only one store has `trim_slashes=true`, so the prefix names two different directories; remove \
                           its extra slashes, or check the copy with a dry run of the mirror";
            return Err(Error::invalid(message).with_key(&pair.key));
        }
        while let Some(side) = next(&mut self.left, &mut self.right).await? {
            self.compared += 1;
            match side {
                Side::Left(pair) => return Ok(Some(Difference::OnlyLeft(pair))),
                Side::Right(pair) => return Ok(Some(Difference::OnlyRight(pair))),
                Side::Both(left, right) if left.value != right.value => {
                    return Ok(Some(Difference::Changed { left, right }));
                }
                Side::Both(..) => {}
            }
        }
        Ok(None)
    }

    /// Returns how many keys were compared so far.
    #[must_use]
    pub const fn compared(&self) -> u64 {
        self.compared
    }
}

impl fmt::Debug for Diff<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Diff").field("compared", &self.compared).finish_non_exhaustive()
    }
}
