//! Tracks the source keys that have a lease or a TTL.

use std::collections::{BTreeMap, HashSet};

use kvdb_core::for_recipes::is_job_claim;
use kvdb_core::{KvPair, LeasedKeys};

use super::Settings;
use crate::sorted::Side;

/// How a run treats leased keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Policy {
    /// Like any other key, so the copy is permanent until the mirror deletes it.
    #[default]
    Copy,
    /// As if the source did not have them.
    Skip,
    /// The run defers them, and copies them with a TTL at its end.
    Expire,
    /// Their copies have leases that the run renews. A comparison defers them, and the pass writes all of them before it follows the
    /// source.
    Renew,
}

impl Policy {
    pub(super) const fn of(settings: &Settings) -> Self {
        match settings.leased {
            LeasedKeys::Skip => Self::Skip,
            LeasedKeys::MakePermanent => Self::Copy,
            _ if settings.once => Self::Expire,
            _ => Self::Renew,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Leased {
    pub(super) policy: Policy,
    /// The leased keys that this run has read and that still exist, excluding queue claims.
    keys: HashSet<String>,
    /// Those claims.
    claims: HashSet<String>,
    /// The pairs that this pass has deferred.
    aside: BTreeMap<String, KvPair>,
    /// Whether the source has no other leased keys up to the position.
    pub(super) has_all: bool,
}

impl Leased {
    pub(super) fn new(policy: Policy) -> Self {
        Self { policy, ..Self::default() }
    }

    pub(super) fn skips(&self) -> bool {
        self.policy == Policy::Skip
    }

    pub(super) fn count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Forgets the deferred pairs.
    pub(super) fn begin(&mut self, has_all: bool) {
        self.aside.clear();
        self.has_all = has_all;
    }

    pub(super) fn defer(&mut self, pair: KvPair) {
        self.aside.insert(pair.key.clone(), pair);
    }

    pub(super) fn take_aside(&mut self) -> Vec<KvPair> {
        std::mem::take(&mut self.aside).into_values().collect()
    }

    /// Returns the value of [`Position::omits_leased`](super::position::Position::omits_leased).
    pub(super) fn omits_leased(&self) -> Option<bool> {
        match self.policy {
            Policy::Copy => None,
            Policy::Skip => Some(true),
            Policy::Expire | Policy::Renew => Some(!self.has_all || !self.keys.is_empty() || !self.claims.is_empty()),
        }
    }

    /// Records the new state of a key, and returns the policy for this change.
    pub(super) fn note(&mut self, pair: &KvPair, exists: bool) -> Policy {
        if !exists || !pair.is_leased() {
            self.keys.remove(&pair.key);
            self.claims.remove(&pair.key);
            self.aside.remove(&pair.key);
            return Policy::Copy;
        }
        let names = if is_job_claim(&pair.key) { &mut self.claims } else { &mut self.keys };
        names.insert(pair.key.clone());
        self.policy
    }

    /// Removes a source key that is not copied now from a comparison.
    pub(super) fn filter(&mut self, side: Side) -> Option<Side> {
        let (Side::Left(ours) | Side::Both(ours, _)) = &side else { return Some(side) };
        match (self.note(ours, true), side) {
            (Policy::Copy, side) => Some(side),
            (Policy::Skip, Side::Both(_, theirs)) => Some(Side::Right(theirs)),
            (Policy::Expire | Policy::Renew, Side::Left(ours) | Side::Both(ours, _)) => {
                self.defer(ours);
                None
            }
            _ => None,
        }
    }
}

/// Returns whether the target has a permanent copy of the source's pair.
pub(super) fn is_same(source: &KvPair, target: &KvPair) -> bool {
    source.value == target.value && target.lease.is_none()
}
