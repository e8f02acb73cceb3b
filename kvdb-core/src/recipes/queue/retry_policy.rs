//! How many attempts a job gets, and how long it pauses between them.

use std::time::Duration;

use super::layout::Candidate;
use crate::random::Generator;
use crate::recipes::supervisor::RetryDelay;

/// How many attempts [`Queue::next`](super::Queue::next) allows by default.
const ATTEMPTS_OF_NEXT: u32 = 5;

const LONGEST_BACKOFF: Duration = Duration::from_secs(300);

/// How long the backoffs of a job last together by default: an hour, and a reserve for attempts that a crash uses up.
const RETRY_PERIOD: Duration = Duration::from_secs(75 * 60);

/// The settings of a worker that decide about retries.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryPolicy {
    pub(super) tries: Option<u32>,
    pub(super) backoff: Option<RetryDelay>,
    pub(super) ttl: Duration,
}

impl RetryPolicy {
    /// Returns whether a job is dead if this attempt fails.
    pub(super) fn is_last(self, attempt: u32) -> bool {
        // By default, `next` makes no such attempt itself. So the job belongs to a service, which expects its own limit.
        let by_default = || if attempt > ATTEMPTS_OF_NEXT { self.attempts_of_run_until() } else { ATTEMPTS_OF_NEXT };
        attempt >= self.tries.unwrap_or_else(by_default)
    }

    /// Returns whether a waiting job has no attempt left.
    pub(super) fn is_exhausted(self, job: &Candidate) -> bool {
        // A worker that has parked the job, or has given it back, has granted it a further attempt.
        let is_granted_more = self.tries.is_none() && job.attempts() == ATTEMPTS_OF_NEXT && !job.has_expired();
        self.is_last(job.attempts()) && !(is_granted_more && self.attempts_of_run_until() > ATTEMPTS_OF_NEXT)
    }

    fn default_delay(self) -> RetryDelay {
        RetryDelay::between(self.ttl, LONGEST_BACKOFF.max(self.ttl))
    }

    pub(super) fn delay(self) -> RetryDelay {
        self.backoff.unwrap_or_else(|| self.default_delay())
    }

    /// Returns the pause after this attempt. Its random factor keeps jobs that fail together from being retried together.
    pub(super) fn pause_after(self, attempt: u32, random: &Generator) -> Duration {
        let backoff = self.delay().after(attempt);
        backoff.saturating_add((backoff / 1024).saturating_mul(random.within(0..1024)))
    }

    /// Returns how many attempts [`Queue::run_until`](super::Queue::run_until) allows by default.
    pub(super) fn attempts_of_run_until(self) -> u32 {
        let mut attempts = 1;
        let mut waited = Duration::ZERO;
        while waited < RETRY_PERIOD && !self.ttl.is_zero() {
            waited += self.default_delay().after(attempts);
            attempts += 1;
        }
        attempts.max(ATTEMPTS_OF_NEXT)
    }
}
