use bitflags::bitflags;
use bytes::Bytes;

use super::{KvPair, Revision};
use crate::{Error, Result};

bitflags! {
    /// Flags that select what `compare_and_set` and `compare_and_delete` check. The values match portworx/kvdb.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct KvFlags: u64 {
        /// The key must exist.
        const PREV_EXISTS = 1;
        /// The key's `created_index` must match that of the given pair.
        const CREATED_INDEX = 2;
        /// The key's `modified_index` must match that of the given pair. An index of 0 means the key must not exist.
        const MODIFIED_INDEX = 4;
        /// Writes the key with the given pair's TTL. This flag does not add a condition.
        const TTL = 8;
    }
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Consistency {
    /// The result reflects every write that was acknowledged before the read began. This is only guaranteed if the
    /// store has the `LINEARIZABLE_READS` capability.
    #[default]
    Linearizable,
    /// The result may be out of date. This is the cheapest kind of read.
    Stale,
    /// The read is linearizable even if the store lacks `LINEARIZABLE_READS`. On some stores, this costs an extra
    /// write.
    Strict,
}

/// Conditions on a single key, which are checked atomically with the write ([contract 3.10](crate::contract#3.10)).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Precondition {
    /// The key must exist (`true`) or must not exist (`false`).
    pub exists: Option<bool>,
    /// The key must exist and have been created at this revision.
    pub created: Option<Revision>,
    /// The key must exist and have last been written at this revision.
    pub modified: Option<Revision>,
    /// The key must exist and have this value.
    pub value: Option<Bytes>,
}

impl Precondition {
    /// Creates an empty precondition, which always holds.
    #[must_use]
    pub const fn none() -> Self {
        Self { exists: None, created: None, modified: None, value: None }
    }

    /// Creates a precondition that holds if the key does not exist.
    #[must_use]
    pub const fn absent() -> Self {
        Self { exists: Some(false), created: None, modified: None, value: None }
    }

    /// Creates a precondition that holds if the key exists.
    #[must_use]
    pub const fn present() -> Self {
        Self { exists: Some(true), created: None, modified: None, value: None }
    }

    /// Returns whether there is no condition.
    #[must_use]
    pub const fn is_none(&self) -> bool {
        self.exists.is_none() && self.created.is_none() && self.modified.is_none() && self.value.is_none()
    }

    /// Returns whether the only condition is that the key exists or does not exist.
    #[must_use]
    pub const fn is_existence_only(&self) -> bool {
        self.exists.is_some() && self.created.is_none() && self.modified.is_none() && self.value.is_none()
    }

    /// Builds the precondition for `compare_and_set(pair, flags, previous)`. If `MODIFIED_INDEX` is set and the pair's
    /// `modified_index` is 0, the key must not exist.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if `previous` is `None` and no flag other than `TTL` is set. It also returns this
    /// error if you combine `MODIFIED_INDEX` at revision 0 with any other condition.
    pub fn from_flags(pair: &KvPair, flags: KvFlags, previous: Option<Bytes>) -> Result<Self> {
        let mut when = Self { value: previous, ..Self::default() };
        if flags.contains(KvFlags::PREV_EXISTS) {
            when.exists = Some(true);
        }
        if flags.contains(KvFlags::CREATED_INDEX) {
            when.created = Some(pair.created_index);
        }
        if flags.contains(KvFlags::MODIFIED_INDEX) {
            if pair.modified_index == Revision::ZERO {
                if when.exists == Some(true) || when.created.is_some() || when.value.is_some() {
                    return Err(Error::invalid(
                        "MODIFIED_INDEX 0 means that the key must not exist; remove the other conditions",
                    )
                    .with_key(&pair.key));
                }
                when.exists = Some(false);
            } else {
                when.modified = Some(pair.modified_index);
            }
        }
        if when.is_none() {
            return Err(Error::invalid(
                "a condition is missing: set MODIFIED_INDEX, CREATED_INDEX or PREV_EXISTS, or give the previous value",
            )
            .with_key(&pair.key));
        }
        Ok(when)
    }
}
