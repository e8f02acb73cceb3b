//! Tracks the source keys that have a lease or a TTL.

use std::collections::HashSet;

use crate::KvPair;
use crate::recipes::Queue;
use crate::recipes::sorted::Side;

#[derive(Debug, Default)]
pub(super) struct Leased {
    /// Whether the mirror treats leased keys as missing.
    pub(super) skips: bool,
    /// The leased keys that this run has read and that still exist, excluding queue claims.
    keys: HashSet<String>,
}

impl Leased {
    pub(super) fn new(skips: bool) -> Self {
        Self { skips, ..Self::default() }
    }

    pub(super) fn count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Records the new state of a key. Returns whether the target should have the key.
    pub(super) fn admit(&mut self, pair: &KvPair, exists: bool) -> bool {
        let is_leased = exists && is_leased(pair);
        if is_leased && !Queue::is_claim(&pair.key) {
            self.keys.insert(pair.key.clone());
        } else {
            self.keys.remove(&pair.key);
        }
        exists && !(is_leased && self.skips)
    }

    /// Makes a skipped source key look absent in a comparison.
    pub(super) fn filter(&mut self, side: Side) -> Option<Side> {
        match side {
            Side::Left(ours) if !self.admit(&ours, true) => None,
            Side::Both(ours, theirs) if !self.admit(&ours, true) => Some(Side::Right(theirs)),
            side => Some(side),
        }
    }
}

pub(super) fn is_leased(pair: &KvPair) -> bool {
    pair.lease.is_some() || pair.ttl.is_some()
}
