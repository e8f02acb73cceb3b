//! The backoff of failed work.

use std::time::Duration;

use crate::random::jitter;

/// Pauses that double with each failure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryDelay {
    pub(crate) first: Duration,
    pub(crate) longest: Duration,
    /// The failures in a row. A job of a queue has its count in the store instead.
    failures: u32,
}

impl RetryDelay {
    /// That of a leader, a shard and a periodic job.
    pub(crate) const DEFAULT: Self = Self::between(Duration::from_secs(1), Duration::from_secs(30));

    pub(crate) const fn between(first: Duration, longest: Duration) -> Self {
        Self { first, longest, failures: 0 }
    }

    /// Returns the pause after so many failures in a row, without jitter.
    pub(crate) fn after(self, failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(self.longest)
    }

    /// Counts a failure, and returns its pause, less up to a half for jitter.
    pub(crate) fn next_pause(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.after(self.failures).mul_f64(jitter())
    }

    /// Forgets the failures if an attempt has outlasted the longest pause. A shorter one may only have waited for a timeout.
    pub(crate) fn note_attempt(&mut self, lasted: Duration) {
        if lasted > self.longest {
            self.failures = 0;
        }
    }
}
