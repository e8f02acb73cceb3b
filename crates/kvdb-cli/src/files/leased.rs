//! Keys with a lease or a TTL, whose copies are permanent.

use kvdb::KvPair;
use kvdb::recipes::Queue;

use crate::key;
use crate::output::{count_keys, note};

/// Counts the leased keys of an import or an export, and decides whether they are left out.
#[derive(Clone, Debug)]
pub(crate) struct Leased {
    pub(crate) skips: bool,
    pub(crate) count: u64,
    first: Option<String>,
}

impl Leased {
    pub(crate) const fn new(skips: bool) -> Self {
        Self { skips, count: 0, first: None }
    }

    pub(crate) const fn has_lease(pair: &KvPair) -> bool {
        pair.lease.is_some() || pair.ttl.is_some()
    }

    /// Returns whether to copy a key. Job claims are not counted, because a copied claim doesn't block any worker.
    pub(crate) fn admit(&mut self, key: &str, is_leased: bool) -> bool {
        if is_leased && !Queue::is_claim(key) {
            self.count += 1;
            self.first.get_or_insert_with(|| key::short(key));
        }
        !(is_leased && self.skips)
    }

    pub(crate) fn retain(&mut self, pairs: &mut Vec<KvPair>) {
        pairs.retain(|pair| self.admit(&pair.key, Self::has_lease(pair)));
    }

    /// Prints a note if any keys were leased. `place` is where they become permanent; `flags` is how to skip them.
    pub(crate) fn report(&self, place: &str, flags: &str) {
        let example = self.first.as_ref().map(|first| format!(", such as `{first}`")).unwrap_or_default();
        let keys = format!("{} with a lease or a TTL{example}", count_keys(self.count));
        match self.count {
            0 => {}
            _ if self.skips => note(&format!("left out {keys}")),
            _ => note(&format!("found {keys}. Such keys never expire {place}; add {flags} to leave them out")),
        }
    }
}
