//! Tracks a set's members and shard owners from its watch, and computes the plan that assigns each member its *share* of
//! the shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use futures_core::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use kvdb_core::for_recipes::ChangedLocks;
use kvdb_core::{Error, ErrorKind, Result, Revision};
use serde::{Deserialize, Serialize};

use super::{ShardOwner, Shards};

/// One of a set's locks: the membership lock, or a shard's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Seat {
    Members,
    Shard(u32),
}

impl Seat {
    pub(super) fn lock_name(self, set: &str) -> String {
        match self {
            Self::Members => format!("{set}/members"),
            Self::Shard(number) => format!("{set}/{number}"),
        }
    }

    fn of(lock: &str, set: &str) -> Option<Self> {
        let seat = lock.rsplit('/').next()?.parse().map_or(Self::Members, Self::Shard);
        (seat.lock_name(set) == lock).then_some(seat)
    }
}

/// The value of a member's locks.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// The number of shards.
    pub(super) of: u32,
    /// A random id that differs for each call to `run`. Empty while a member *tests* a shard, that is, holds it briefly
    /// without running its work.
    pub(super) member: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) address: String,
    /// How many extra seconds the other members wait before they remove this member as stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) slow: Option<u8>,
    /// How many members were established when this one first joined, see [`super::admission`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) peers: Option<usize>,
}

/// A holder of a seat, or a waiter for it.
pub(super) struct Occupant {
    id: String,
    token: Revision,
    holds: bool,
    pub(super) since: Option<SystemTime>,
    /// `None` if the lock was requested without this recipe.
    pub(super) record: Option<Record>,
}

pub(super) struct Roster {
    name: String,
    count: u32,
    pub(super) revision: Revision,
    /// The holders and waiters of each occupied seat, excluding those that only test a shard.
    seats: BTreeMap<Seat, Vec<Occupant>>,
    /// The seats that cannot be acquired because of a lock delay.
    pub(super) delayed: BTreeSet<Seat>,
}

/// A member, and the shards that it should own.
pub(super) struct Share<'a> {
    pub(super) member: &'a str,
    /// The fencing token of the member's `members` lock.
    pub(super) token: Revision,
    /// See [`Record::slow`].
    pub(super) slow: Option<u8>,
    /// Sorted.
    pub(super) shards: Vec<u32>,
}

impl Roster {
    pub(super) fn new(shards: &Shards) -> Self {
        Self {
            name: shards.name.clone(),
            count: shards.count,
            revision: Revision::ZERO,
            seats: BTreeMap::new(),
            delayed: BTreeSet::new(),
        }
    }

    /// Waits for a change, and applies all changes that are ready. Cancel safe.
    pub(super) async fn follow(&mut self, changes: &mut BoxStream<'static, Result<ChangedLocks>>) -> Result<()> {
        let first = changes.next().await.ok_or_else(|| Error::new(ErrorKind::WatchStopped, "the watch has ended"))?;
        self.apply(first?);
        while let Some(Some(next)) = changes.next().now_or_never() {
            self.apply(next?);
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, changed: ChangedLocks) {
        self.revision = changed.revision;
        for lock in changed.locks {
            let Some(seat) = Seat::of(&lock.name, &self.name) else { continue };
            if lock.delayed.is_empty() {
                self.delayed.remove(&seat);
            } else {
                self.delayed.insert(seat);
            }
            let held = lock.holders.len();
            let queue = lock.holders.into_iter().chain(lock.waiters).enumerate().map(|(position, waiter)| {
                let record = serde_json::from_slice(&waiter.value).ok();
                Occupant { id: waiter.id, token: waiter.token, holds: position < held, since: waiter.since, record }
            });
            let queue = queue.filter(|it| it.record.as_ref().is_none_or(|record| !record.member.is_empty()));
            let queue: Vec<_> = queue.collect();
            if queue.is_empty() {
                self.seats.remove(&seat);
            } else {
                self.seats.insert(seat, queue);
            }
        }
    }

    pub(super) fn queue_has(&self, seat: Seat, token: Revision) -> bool {
        self.queue(seat).iter().any(|occupant| occupant.token == token)
    }

    pub(super) fn is_free(&self, shard: u32) -> bool {
        self.queue(Seat::Shard(shard)).is_empty()
    }

    pub(super) fn has_other_owner(&self, shard: u32, member: &str) -> bool {
        let owner = self.queue(Seat::Shard(shard)).first();
        owner.is_some_and(|owner| owner.record.as_ref().is_none_or(|record| record.member != member))
    }

    /// Returns the members, the oldest first.
    pub(super) fn members(&self) -> &[Occupant] {
        self.queue(Seat::Members)
    }

    fn queue(&self, seat: Seat) -> &[Occupant] {
        self.seats.get(&seat).map_or(&[], Vec::as_slice)
    }

    /// Fails if the set is running with a different shard count. The set's oldest lock determines the count.
    pub(super) fn check_count(&self) -> Result<()> {
        let records = self.seats.values().flatten().filter_map(|it| Some((it, it.record.as_ref()?.of)));
        let Some((oldest, theirs)) = records.min_by_key(|(it, _)| it.token).filter(|(_, of)| *of != self.count) else {
            return Ok(());
        };
        let message = format!(
            "`{}` runs this set with {theirs} shards, not {}; to change the number, stop all members first, or use a new name",
            oldest.id.escape_debug(),
            self.count
        );
        Err(Error::invalid(message).with_key(self.name.as_str()))
    }

    /// Returns whether the member with this token may acquire shards. It may if no shard owner or older member uses a
    /// different count.
    pub(super) fn admits(&self, token: Revision) -> bool {
        let differs = |it: &Occupant| it.record.as_ref().is_some_and(|record| record.of != self.count);
        let blocks = |seat: Seat, it: &Occupant| differs(it) && (seat != Seat::Members || it.token < token);
        self.queue_has(Seat::Members, token)
            && !self.seats.iter().any(|(seat, queue)| queue.iter().any(|it| blocks(*seat, it)))
    }

    pub(super) fn owners(&self) -> Result<Vec<Option<ShardOwner>>> {
        self.check_count()?;
        let owner = |shard| {
            let first = self.queue(Seat::Shard(shard)).first().filter(|first| first.holds)?;
            Some(ShardOwner {
                id: first.id.clone(),
                address: first.record.as_ref()?.address.clone(),
                token: first.token,
            })
        };
        Ok((0..self.count).map(owner).collect())
    }

    /// Returns the share of each member, the oldest member first.
    ///
    /// The plan stays the same while members carry it out, in any order. So members whose watches are at different
    /// revisions agree, and no shard moves twice.
    pub(super) fn plan(&self) -> Vec<Share<'_>> {
        let mut shares: Vec<Share<'_>> = Vec::new();
        let mut positions = BTreeMap::new();
        for it in self.queue(Seat::Members) {
            let Some(record) = it.record.as_ref().filter(|record| record.of == self.count) else { continue };
            // A member that has rejoined may still have its old key, so count it only once.
            positions.entry(record.member.as_str()).or_insert_with(|| {
                shares.push(Share { member: &record.member, token: it.token, slow: record.slow, shards: Vec::new() });
                shares.len() - 1
            });
        }
        let mut pool = Vec::new();
        for shard in 0..self.count {
            let owner = self.queue(Seat::Shard(shard)).first().and_then(|first| first.record.as_ref());
            match owner.and_then(|owner| shares.get_mut(*positions.get(owner.member.as_str())?)) {
                Some(share) => share.shards.push(shard),
                None => pool.push(shard),
            }
        }
        let Some(least) = (self.count as usize).checked_div(shares.len()) else { return shares };
        // Give the remainder first to members that already own more than the minimum, so that fewer shards move.
        let mut extra = self.count as usize % shares.len();
        let mut quotas = vec![least; shares.len()];
        for has_more in [true, false] {
            for (share, quota) in shares.iter().zip(&mut quotas) {
                if extra > 0 && (share.shards.len() > least) == has_more {
                    *quota += 1;
                    extra -= 1;
                }
            }
        }
        for (share, quota) in shares.iter_mut().zip(&quotas) {
            pool.extend(share.shards.drain(share.shards.len().min(*quota)..));
        }
        pool.sort_unstable();
        let mut pool = pool.into_iter();
        for (share, quota) in shares.iter_mut().zip(quotas) {
            share.shards.extend(pool.by_ref().take(quota - share.shards.len()));
            share.shards.sort_unstable();
        }
        shares
    }
}
