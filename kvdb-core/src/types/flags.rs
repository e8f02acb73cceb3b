use bitflags::bitflags;
use bytes::Bytes;

use super::{KvPair, Revision};
use crate::{Error, Result};

bitflags! {
    /// Flags of `compare_and_set` and `compare_and_delete`. The numbers are those of portworx/kvdb.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct KvFlags: u64 {
        /// The key must exist.
        const PREV_EXISTS = 1;
        /// The key must have the same created revision as the pair.
        const CREATED_INDEX = 2;
        /// The key must have the same modified revision as the pair. 0 means that the key must not exist.
        const MODIFIED_INDEX = 4;
        /// Not a condition: write with the TTL of the pair.
        const TTL = 8;
    }
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Consistency {
    /// Contains every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// May be older. The cheapest read.
    Stale,
    /// Linearizable also on a store without LINEARIZABLE_READS. Some stores need an extra write for it.
    Strict,
}

/// Conditions on one key. All are checked in the same atomic step as the write ([contract 3.10](crate::contract#3.10)).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Precondition {
    /// The key must exist (`true`) or must not exist (`false`).
    pub exists: Option<bool>,
    /// The key must exist and have this created revision.
    pub created: Option<Revision>,
    /// The key must exist and have this modified revision.
    pub modified: Option<Revision>,
    /// The key must exist and have this value.
    pub value: Option<Bytes>,
}

impl Precondition {
    /// No condition.
    #[must_use]
    pub const fn none() -> Self {
        Self { exists: None, created: None, modified: None, value: None }
    }

    /// The key must not exist.
    #[must_use]
    pub const fn absent() -> Self {
        Self { exists: Some(false), created: None, modified: None, value: None }
    }

    /// The key must exist.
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

    /// Returns the conditions of `compare_and_set(pair, flags, previous)`. A modified revision of 0 means that the key must
    /// not exist.
    ///
    /// # Errors
    /// `InvalidArgument` if no flag (except TTL) and no previous value is given.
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
