//! Compares two stores.

use kvdb_core::{Error, Handle, KvPair, Result};

use super::sorted::{Side, Sorted, next, stored_directory};

/// Compares the keys in two stores and returns the differences in key order.
///
/// Keys are matched by their names relative to each store's domain, and compared by value. Revisions, leases and TTLs
/// are ignored. Names are matched as they are stored, so `/a` and `a` differ even with `trim_slashes`.
///
/// Each store is read at a single revision, and only one page per store is held in memory. If a store ends a long
/// listing early, the remaining keys are read at a newer revision.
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
#[derive(derive_more::Debug)]
#[debug("Diff {{ compared: {compared:?}, .. }}")]
pub struct Diff<'a> {
    left: Sorted<'a>,
    right: Sorted<'a>,
    /// If only one store trims the prefix, lists the untrimmed directory in the other store. That directory must be empty.
    untrimmed: Option<Sorted<'a>>,
    compared: u64,
    on_progress: Box<dyn Fn(u64) + Send + Sync>,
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
        /// The pair in the first store.
        left: KvPair,
        /// The pair in the second store.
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
    /// Prepares to compare the keys below a prefix, without contacting either store. `""` means each store's whole
    /// domain.
    ///
    /// If either store has `trim_slashes`, the trimmed directory is compared in both.
    ///
    /// # Errors
    /// This function does not currently fail. An invalid prefix is reported by [`Diff::next`].
    pub fn new(left: &'a Handle, right: &'a Handle, prefix: &str) -> Result<Self> {
        let directory = stored_directory(left, &stored_directory(right, prefix));
        let exact = [left, right].into_iter().find(|kv| stored_directory(*kv, prefix) != directory);
        Ok(Self {
            left: Sorted::new(left, &directory),
            right: Sorted::new(right, &directory),
            untrimmed: exact.map(|kv| Sorted::new(kv, prefix)),
            compared: 0,
            on_progress: Box::new(drop),
        })
    }

    /// Sets a callback that receives the number of keys that were just compared. It must not block.
    #[must_use]
    pub fn on_progress(self, callback: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self { on_progress: Box::new(callback), ..self }
    }

    /// Returns the next difference, or `None` once all keys have been compared.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if either store cannot be listed. You can call this
    /// method again to continue after the last key that was compared.
    ///
    /// Returns `InvalidArgument` if the prefix is invalid, or if only one store trims the prefix and the other has keys
    /// under the untrimmed prefix.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If you drop the future, no difference is lost.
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
            (self.on_progress)(1);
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

    /// Returns how many keys have been compared so far.
    #[must_use]
    pub const fn compared(&self) -> u64 {
        self.compared
    }
}
