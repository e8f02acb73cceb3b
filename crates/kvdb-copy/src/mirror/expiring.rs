//! Writes the copies of all leased keys (contract 9.11).
//!
//! A one-shot run does this at its end, and gives each copy the time that its key has left. A following mirror does it before it
//! follows, and attaches the copies to its [own leases](super::copy_leases). Renewing a lease changes no key, so every pass
//! writes all of these copies again.

use std::time::SystemTime;

use kvdb_core::for_recipes::{Value, cannot_expire};
use kvdb_core::{KvPair, KvdbExt as _, LeasedKeys, Lifetime, Result, Revision, read_expiries};

use super::MirrorAction;
use super::assessment::Damage;
use super::batch::Batch;
use super::leased::Policy;
use super::position::Position;
use super::route::Route;
use super::run::{Run, Stop, stop_for_names_error, stop_for_source_error};
use super::target::Target;

/// How many copies are read at a time. Few of them should expire before they are replaced.
const KEYS_PER_READ: usize = 256;

pub(super) const CURE: &str =
    "leave such keys out with `skip_leased()`, or copy them as permanent keys with `make_permanent()`";

/// Lists the source's leased pairs.
pub(super) async fn leased_pairs(route: &Route, at: Option<Revision>) -> Result<Vec<KvPair>> {
    let mut source = route.list_source(None, at);
    let mut pairs = Vec::new();
    while let Some(pair) = source.pop().await? {
        pairs.extend(pair.is_leased().then_some(pair));
    }
    Ok(pairs)
}

/// Reads when the source's pairs expire, and fails if the copy of one can't.
pub(super) async fn check_expiries(route: &Route, pairs: &mut [KvPair]) -> Result<()> {
    read_expiries(&route.from, pairs).await?;
    for pair in &*pairs {
        if let Lifetime::Impossible(reason) = LeasedKeys::Expire.lifetime(pair, &route.to, SystemTime::now()) {
            return Err(cannot_expire(&pair.key, reason, CURE));
        }
    }
    Ok(())
}

impl Run {
    /// Copies the keys that had a lease at `position`, which the pass has deferred.
    pub(super) async fn copy_leased(&mut self, target: &mut Target, position: &Position) -> Result<(), Stop> {
        if !self.leased.has_all {
            self.find_leased(position.revision).await.map_err(stop_for_source_error)?;
        }
        let mut pairs = self.leased.take_aside();
        if !pairs.is_empty() && !self.is_whole {
            // The run has not yet checked that each of these keys has its own name in the target.
            self.names(None, position.revision).await.map_err(stop_for_names_error)?;
        }
        if self.leased.policy == Policy::Expire {
            check_expiries(&self.route, &mut pairs).await?;
        }
        for part in pairs.chunks(KEYS_PER_READ) {
            self.write_leased(target, part, position).await?;
        }
        self.copy_leases.retain(pairs.iter().map(|pair| pair.key.as_str()));
        if target.position.omits_leased != self.leased.omits_leased() {
            self.write(target, Batch::default(), position).await?;
        }
        Ok(())
    }

    async fn find_leased(&mut self, at: Revision) -> Result<()> {
        for pair in leased_pairs(&self.route, Some(at)).await? {
            self.leased.note(&pair, true);
            self.leased.defer(pair);
        }
        self.leased.has_all = true;
        Ok(())
    }

    async fn write_leased(&mut self, target: &mut Target, pairs: &[KvPair], position: &Position) -> Result<(), Stop> {
        let found = self.route.to.get_many(pairs.iter().map(|pair| &pair.key)).await?;
        let mut batch = Batch::default();
        let mut damage = Damage::default();
        for (pair, found) in pairs.iter().zip(found) {
            let value = match self.leased.policy {
                Policy::Renew => Some(Value::with_lease_of(pair)),
                _ => Value::copy_of(pair, LeasedKeys::Expire.lifetime(pair, &self.route.to, SystemTime::now())),
            };
            if !target.expect(&pair.key, found.as_ref().map_or(Revision::ZERO, |found| found.modified_index)) {
                if value.is_some() && found.is_some_and(|found| found.value != pair.value) {
                    damage.add(&pair.key, MirrorAction::Overwrite);
                }
            } else if value.is_some() || found.is_some() {
                batch.set(pair.key.clone(), value, &target.room);
            }
        }
        if !batch.is_empty() {
            self.write(target, batch, position).await?;
        }
        Ok(damage.refuse()?)
    }
}
