//! Computes when to send TERM and KILL to a child process, so that it has exited before its lease expires.

use std::time::{Duration, Instant};

use kvdb::Handle;

use crate::failure::Failure;
use crate::output::note;

/// The time between TERM and KILL, and the time between KILL and the end of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grace {
    pub(super) time: Duration,
    pub(super) margin: Duration,
}

impl Grace {
    /// For [`SelfHealing`]: the command gets TERM only if kvdb itself has ended.
    pub(crate) const SELF_HEALING: Self = Self { time: Duration::from_secs(5), margin: Duration::from_secs(1) };

    /// Returns the grace period for a lease with this TTL: `time` if given, otherwise a quarter of the TTL.
    ///
    /// A lease is refreshed after a third of its TTL, so TERM must not be sent before half of the TTL has passed. KILL
    /// is sent an eighth of the TTL before expiry. A sixteenth (0.75 s of 12 s) is too little: it let two commands
    /// overlap once, on a machine with a load of six per processor.
    pub(crate) fn within(ttl: Duration, time: Option<Duration>) -> Result<Self, Failure> {
        let (margin, longest) = (ttl / 8, ttl / 8 * 3);
        match time {
            Some(time) if time > longest => {
                let needed = Duration::from_secs((time.as_secs_f64() * 8.0 / 3.0).ceil() as u64);
                Err(Failure::Usage(format!(
                    "--grace {time:?} does not fit into a TTL of {ttl:?}: use {longest:?} or less, or --ttl {needed:?}"
                )))
            }
            time => Ok(Self { time: time.unwrap_or(ttl / 4), margin }),
        }
    }

    /// Returns the grace period for a lock on `kv`. It shrinks if a keep-alive protects the lock for less than its TTL.
    pub(crate) fn of_lock(kv: &Handle, ttl: Option<Duration>, time: Option<Duration>) -> Result<Self, Failure> {
        let ttl = ttl.unwrap_or_else(|| kv.lock_ttl());
        Self::capped("lock", ttl, kv.engine().lock_validity(ttl), time)
    }

    /// Returns the grace period for a lock or job that each keep-alive protects for `valid`, which is at most `ttl`.
    pub(crate) fn capped(what: &str, ttl: Duration, valid: Duration, time: Option<Duration>) -> Result<Self, Failure> {
        Self::within(ttl, time)?;
        Self::within(valid, time).or_else(|_| {
            let longest = valid / 8 * 3;
            note(&format!("the store protects a {what} for {valid:?} after a keep-alive, so the grace is {longest:?}"));
            Self::within(valid, Some(longest))
        })
    }

    pub(super) fn deadlines(self, valid_until: Instant) -> Deadlines {
        let before = |time| valid_until.checked_sub(time).unwrap_or_else(Instant::now);
        Deadlines { term: before(self.time + self.margin), kill: before(self.margin) }
    }

    pub(super) fn starting_now(self, valid_until: Instant) -> Deadlines {
        let term = Instant::now();
        Deadlines { term, kill: self.deadlines(valid_until).kill.min(term + self.time) }
    }
}

/// When the command gets TERM and KILL unless the lease is refreshed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadlines {
    pub(super) term: Instant,
    pub(super) kill: Instant,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grace_that_does_not_fit_into_the_ttl_is_refused_with_numbers_that_do() {
        let seconds = Duration::from_secs;
        assert_eq!(Grace::within(seconds(16), None).unwrap(), Grace { time: seconds(4), margin: seconds(2) });
        assert_eq!(Grace::within(seconds(16), Some(seconds(6))).unwrap().time, seconds(6));
        let refused = Grace::within(seconds(16), Some(seconds(10))).unwrap_err();
        assert_eq!(refused.exit_code(), 2);
        let text = refused.message().unwrap();
        assert!(["10s", "16s", "6s", "--ttl 27s"].iter().all(|number| text.contains(number)), "{text}");
        assert!(Grace::within(seconds(27), Some(seconds(10))).is_ok());
    }
}
