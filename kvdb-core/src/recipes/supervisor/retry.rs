//! The backoff of failed work.

use std::time::Duration;

/// Pauses that double with each failure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryDelay {
    pub(crate) first: Duration,
    pub(crate) longest: Duration,
}

impl RetryDelay {
    /// Returns the pause after so many failures in a row, without jitter.
    pub(crate) fn after(self, failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(self.longest)
    }
}
