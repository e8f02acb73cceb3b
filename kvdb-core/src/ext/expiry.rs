//! Copies keys that have a lease or a TTL, so that a copy never outlives its original (contract 9.11).

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::engine::for_recipes::is_job_claim;
use crate::{CallOptions, Capabilities, Error, ErrorKind, KvPair, Kvdb, LeaseId, Limits, Refusal, Result};

/// How many leases are read at the same time.
pub const CONCURRENT_READS: usize = 32;

/// A key with less time left could expire before its write arrives.
const SHORTEST_TTL: Duration = Duration::from_millis(100);

/// From this TTL on, it is rounded down to whole seconds, so that the keys of a transaction can share their leases.
const ROUNDED_TTL: Duration = Duration::from_secs(10);

/// What a copy does with the keys that have a lease or a TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeasedKeys {
    /// Writes each such key with the time that it has left.
    #[default]
    Expire,
    /// Leaves them out.
    Skip,
    /// Writes them as permanent keys.
    MakePermanent,
}

/// How the copy of a key is written. Returned by [`LeasedKeys::lifetime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The copy has no TTL.
    Permanent,
    /// The copy has this TTL.
    Ttl(Duration),
    /// There is no copy. Either the key is skipped, or it has less time left than the target's shortest TTL, or it is a
    /// worker's claim on a job, which means nothing without that worker.
    LeftOut,
    /// The copy would have to expire, but cannot. This is the reason.
    Impossible(&'static str),
}

impl LeasedKeys {
    /// Returns how a copy of `pair` is written to `target` at the time `now`.
    #[must_use]
    pub fn lifetime<K: Kvdb + ?Sized>(self, pair: &KvPair, target: &K, now: SystemTime) -> Lifetime {
        match self {
            _ if !pair.is_leased() => return Lifetime::Permanent,
            _ if is_job_claim(&pair.key) => return Lifetime::LeftOut,
            Self::Skip => return Lifetime::LeftOut,
            Self::MakePermanent => return Lifetime::Permanent,
            Self::Expire => {}
        }
        pair.expires_at.map_or(Lifetime::Impossible("its expiry is unknown"), |end| lifetime_until(end, target, now))
    }
}

impl Lifetime {
    #[doc(hidden)]
    pub const fn ttl(self) -> Option<Duration> {
        if let Self::Ttl(ttl) = self { Some(ttl) } else { None }
    }
}

/// Returns how a key that must be gone by `end` is written to `target` at the time `now`.
pub fn lifetime_until<K: Kvdb + ?Sized>(end: SystemTime, target: &K, now: SystemTime) -> Lifetime {
    let limits = target.limits();
    let left = end.duration_since(now).unwrap_or_default();
    let step =
        limits.ttl_granularity.max(if left < ROUNDED_TTL { Duration::from_millis(1) } else { Duration::from_secs(1) });
    let ttl = left.saturating_sub(Duration::from_nanos_u128(left.as_nanos() % step.as_nanos()));
    if ttl < shortest_ttl(&limits) {
        Lifetime::LeftOut
    } else if !target.capabilities().contains(Capabilities::TTL) {
        Lifetime::Impossible("the target has no TTLs")
    } else if limits.ttl_max.is_some_and(|longest| ttl > longest) {
        Lifetime::Impossible("the target has no TTL that is so long")
    } else {
        Lifetime::Ttl(ttl)
    }
}

/// Returns the shortest TTL that a copy can have. With its default settings, etcd grants no TTL below two of its steps.
pub fn shortest_ttl(limits: &Limits) -> Duration {
    limits.ttl_min.max(2 * limits.ttl_granularity).max(SHORTEST_TTL)
}

/// Returns the error for a key whose copy cannot expire. `advice` names the caller's alternatives.
pub fn cannot_expire(key: &str, reason: &str, advice: &str) -> Error {
    let error = Error::invalid(format!("the key has a lease or a TTL, but its copy cannot expire, because {reason}"));
    error.with_key(key).refused(Refusal::CannotExpire, advice)
}

/// Sets [`KvPair::expires_at`] of the leased pairs, which were read from `kv`. This costs one read for each lease.
///
/// If the store knows only a lease's TTL, as Consul does, the whole TTL counts as remaining. On ZooKeeper, the time
/// stays unknown. If a lease has ended since the pair was read, the time is now.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let (old, new) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
/// old.put("sessions/7", "ann").ttl(std::time::Duration::from_secs(3600)).await?;
/// let mut pairs = old.list("sessions").await?;
/// kvdb::recipes::read_expiries(&old, &mut pairs).await?;
/// new.import(&pairs).await?; // the copy expires with the original
/// # assert!(new.get("sessions/7").await?.unwrap().is_leased());
/// # Ok(()) }
/// ```
///
/// # Errors
/// Returns one of the [common errors](crate::Kvdb#errors) if a lease cannot be read.
pub async fn read_expiries<K: Kvdb + ?Sized>(kv: &K, pairs: &mut [KvPair]) -> Result<()> {
    let leases: BTreeSet<LeaseId> = pairs.iter().filter_map(|pair| pair.lease.clone()).collect();
    let reads: Vec<_> = leases.into_iter().map(|lease| read_expiry(kv, lease)).collect();
    let expiries: HashMap<_, _> = stream::iter(reads).buffer_unordered(CONCURRENT_READS).try_collect().await?;
    for pair in pairs {
        let Some(lease) = &pair.lease else { continue };
        pair.expires_at = expiries.get(lease).copied().flatten().or_else(|| SystemTime::now().checked_add(pair.ttl?));
    }
    Ok(())
}

async fn read_expiry<K: Kvdb + ?Sized>(kv: &K, lease: LeaseId) -> Result<(LeaseId, Option<SystemTime>)> {
    let asked = SystemTime::now();
    let expiry = match kv.lease_info(&lease, CallOptions { asks_for_expiry: true, ..CallOptions::default() }).await {
        Ok(info) => asked.checked_add(info.remaining.min(info.granted)),
        Err(error) => match error.kind() {
            ErrorKind::LeaseNotFound => Some(asked),
            // A snapshot outlives its handle, but can then no longer ask the store.
            ErrorKind::Unsupported(_) | ErrorKind::PermissionDenied | ErrorKind::Closed => None,
            _ => return Err(error),
        },
    };
    Ok((lease, expiry))
}
