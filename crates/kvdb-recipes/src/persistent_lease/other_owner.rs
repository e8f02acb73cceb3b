//! Decides whether another owner of the key is alive, or has crashed and left the key behind.
//!
//! The owner is alive if it rewrites the key or renews its lease. A renewal shows as a rise in the lease's remaining time.

use std::time::Duration;

use kvdb_core::{CallOptions, ErrorKind, GetOptions, Handle, KvPair, Kvdb, Revision};
use tokio::time::Instant;

/// How often the other owner's lease is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Stores round the remaining time of a lease. etcd rounds down to whole seconds.
const ROUNDING: Duration = Duration::from_secs(1);

/// Tracks another owner that held the key before us.
pub(super) struct OtherOwner {
    written: Revision,
    met: Instant,
    /// The lease's remaining time at `met`, if the store reports it.
    left: Option<Duration>,
    /// Whether the remaining time has already risen once. One rise proves nothing, because a store restarts all leases,
    /// including those of crashed owners, after a leader election or failover.
    has_risen: bool,
    /// How many checks in a row have found the whole TTL remaining.
    full_readings: u32,
    /// When the key will have expired unless its lease is renewed. Used only if the store does not report the remaining
    /// time.
    end: Instant,
}

/// The result of one check of a lease.
#[derive(Clone, Copy)]
struct Reading {
    left: Duration,
    /// Whether the whole TTL remains.
    is_full: bool,
}

impl OtherOwner {
    /// Makes the first check. It assumes that the other owner uses our `ttl`, as an earlier instance of this process would.
    pub(super) async fn meet(kv: &Handle, pair: &KvPair, ttl: Duration) -> Self {
        let reading = read_lease(kv, pair).await;
        let met = Instant::now();
        Self {
            written: pair.modified_index,
            met,
            left: reading.map(|reading| reading.left),
            has_risen: false,
            full_readings: u32::from(reading.is_some_and(|reading| reading.is_full)),
            end: met + ttl * 2 + kv.limits().ttl_slack,
        }
    }

    /// Returns whether the key has been rewritten since the first check, or its lease has been renewed twice.
    pub(super) async fn is_alive(&mut self, kv: &Handle, pair: &KvPair) -> bool {
        if pair.modified_index != self.written {
            return true;
        }
        let asked = Instant::now();
        match (self.left, read_lease(kv, pair).await) {
            (Some(first), Some(Reading { left: now, is_full })) => {
                let has_stood_still = self.note_reading(is_full);
                // Without a renewal, the remaining time falls in step with the clock. At zero, the key is about to expire.
                let has_risen = !now.is_zero() && now + (asked - self.met) > first + ROUNDING;
                if has_risen || has_stood_still {
                    self.met = Instant::now();
                    self.left = Some(now);
                }
                has_risen && !has_stood_still && std::mem::replace(&mut self.has_risen, true)
            }
            (Some(_), None) => false,
            // The key is read again, because the watch may be late on a busy machine.
            (None, _) => {
                asked >= self.end && matches!(kv.get_opts(&pair.key, GetOptions::default()).await, Ok(Some(_)))
            }
        }
    }

    /// Records a reading, and returns whether the lease's countdown may have been paused, in which case a rise is no
    /// proof of a renewal. During Redis's recovery delay, the remaining time stays at the full TTL. A renewal can also
    /// produce a full reading, but not twice in a row.
    fn note_reading(&mut self, is_full: bool) -> bool {
        let before = self.full_readings;
        self.full_readings = if is_full { before.saturating_add(1) } else { 0 };
        before.max(self.full_readings) > 1
    }
}

/// Returns the remaining time of the pair's lease, or `None` if the store does not return it.
async fn read_lease(kv: &Handle, pair: &KvPair) -> Option<Reading> {
    match kv.lease_info(pair.lease.as_ref()?, CallOptions::default()).await {
        Ok(info) => Some(Reading { left: info.remaining, is_full: info.remaining == info.granted }),
        Err(error) if *error.kind() == ErrorKind::LeaseNotFound => {
            Some(Reading { left: Duration::ZERO, is_full: false })
        }
        Err(_) => None,
    }
}
