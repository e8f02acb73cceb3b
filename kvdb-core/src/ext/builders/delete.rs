use std::time::Duration;

use super::refused;
use crate::{DeleteOptions, Error, Fence, IntoValue, KvFlags, KvPair, Kvdb, Precondition, Result, Revision, Target};

/// A builder for deleting a key, returned by [`KvdbExt::delete`](crate::KvdbExt::delete).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let pair = kv.put("a", "1").await?;
/// kv.delete("a").if_unchanged(&pair).await?;
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until it is awaited"]
pub struct Delete<'a, K: ?Sized> {
    kv: &'a K,
    key: &'a str,
    pub(super) options: DeleteOptions,
    refusal: Option<Error>,
}

impl<'a, K: Kvdb + ?Sized> Delete<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K, key: &'a str) -> Self {
        Self { kv, key, options: DeleteOptions::default(), refusal: None }
    }

    pub(in crate::ext) fn compare(kv: &'a K, pair: &'a KvPair, flags: KvFlags) -> Self {
        let mut delete = Self::new(kv, &pair.key);
        let value = (flags - KvFlags::TTL).is_empty().then(|| pair.value.clone());
        match Precondition::from_flags(pair, flags, value) {
            Ok(when) => delete.options.when = when,
            Err(error) => delete.refusal = Some(error),
        }
        delete
    }

    conditions!();
    timeout!();
}

awaited!(Delete, KvPair, |delete| {
    if let Some(error) = delete.refusal {
        return refused(error);
    }
    Box::pin(async move {
        let deleted = delete.kv.delete_opts(Target::Key(delete.key), delete.options).await?;
        deleted
            .pair
            .ok_or_else(|| Error::new(crate::ErrorKind::Internal, "a deletion returned no pair").with_key(delete.key))
    })
});

/// A builder for deleting a directory, returned by [`KvdbExt::delete_tree`](crate::KvdbExt::delete_tree).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # kv.put("uploads/1", "").await?;
/// let lock = kv.lock("cleanup").await?;
/// assert_eq!(kv.delete_tree("uploads").fenced_by(&lock).await?, 1);
///
/// let fence = lock.fence(); // the same for another task
/// lock.release().await?; // or it was lost
/// # kv.put("uploads/2", "").await?;
/// let late = kv.delete_tree("uploads").fenced_by(fence).await;
/// assert_eq!(late.unwrap_err(), ErrorKind::LockLost);
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until it is awaited"]
pub struct DeleteTree<'a, K: ?Sized> {
    kv: &'a K,
    target: Target<'a>,
    pub(super) options: DeleteOptions,
}

impl<'a, K: Kvdb + ?Sized> DeleteTree<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K, target: Target<'a>) -> Self {
        Self { kv, target, options: DeleteOptions::default() }
    }

    /// Applies the change only if a lock is still held. Otherwise, the call fails with `LockLost`.
    ///
    /// Pass a [`Fence`], or a reference to a lock guard, job or fence. If you add several fences, all of their locks
    /// must be held.
    pub fn fenced_by(mut self, fence: impl Into<Fence>) -> Self {
        fence.into().add_to(&mut self.options.fence);
        self
    }

    timeout! {
        /// Sets the timeout for each step of the deletion. Large directories are deleted in several steps.
    }
}

awaited!(DeleteTree, u64, |delete| Box::pin(async move {
    Ok(delete.kv.delete_opts(delete.target, delete.options).await?.removed)
}));
