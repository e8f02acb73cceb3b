//! The recovery delay of a store that can lose writes (contract 8.18).

use std::time::Duration;

/// The time since the first start, the last restart or the last loss of writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Epoch {
    pub(crate) number: u64,
    pub(crate) began: Duration,
    /// The recovery delay of the first handle.
    pub(crate) recorded: Duration,
}

impl Epoch {
    /// Returns when the recovery delay ends for a handle that sets it to `delay`. The server adds a 1/16 margin.
    pub(crate) fn end_of_delay(&self, delay: Duration) -> Duration {
        let delay = delay.max(self.recorded);
        self.began + delay + delay / 16
    }
}

/// The recovery delay of PostgreSQL. Only a loss of writes starts it.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    pub(crate) count: u64,
    last: Option<Duration>,
}

impl Losses {
    /// The age from which holders count on their keys.
    pub(crate) const LONGEST_LAG: Duration = Duration::from_secs(30);
    /// A handle with a shorter delay still waits for its own TTL, up to this time.
    const DEFAULT_DELAY: Duration = Duration::from_secs(16);

    pub(crate) fn add(&mut self, now: Duration) {
        self.count += 1;
        self.last = Some(now);
    }

    /// Returns when a handle whose delay is `delay` may claim a key with this TTL again.
    pub(crate) fn end_of_delay(&self, ttl: Duration, delay: Duration) -> Option<Duration> {
        Some(
            Epoch { number: self.count, began: self.last?, recorded: ttl.min(Self::DEFAULT_DELAY) }.end_of_delay(delay),
        )
    }
}
