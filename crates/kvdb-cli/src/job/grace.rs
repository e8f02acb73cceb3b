//! Computes when to send TERM and KILL to a child process, so that it has exited before its lease expires.

use std::time::{Duration, Instant};

use kvdb::Handle;

use crate::failure::Failure;
use crate::output::note;

/// The grace period of a command. It grows once if the store protects a new lock or job for less time than an older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grace {
    /// The period that fits the holder's present validity.
    pub(super) current: Period,
    /// The period that applies once the holder is valid for longer than `first_validity`.
    pub(super) full: Period,
    first_validity: Duration,
}

impl Grace {
    /// For [`SelfHealing`]: the command gets TERM only if kvdb itself has ended.
    pub(crate) const SELF_HEALING: Self = {
        let period = Period { time: Duration::from_secs(5), margin: Duration::from_secs(1) };
        Self { current: period, full: period, first_validity: Duration::MAX }
    };

    /// Returns the grace period for a lock on `kv`. It shrinks if a keep-alive protects the lock for less than its TTL.
    pub(crate) fn of_lock(kv: &Handle, ttl: Option<Duration>, time: Option<Duration>) -> Result<Self, Failure> {
        let ttl = ttl.unwrap_or_else(|| kv.lock_ttl());
        let valid = kv.engine().lock_validity(ttl);
        Self::growing(Period::capped("lock", ttl, valid, time)?, kv.engine().first_validity(valid), time)
    }

    /// Like [`Grace::of_lock`], for a job.
    pub(crate) fn of_job(kv: &Handle, ttl: Duration, time: Option<Duration>) -> Result<Self, Failure> {
        let valid = kv.engine().lease_validity(ttl);
        Self::growing(Period::capped("job", ttl, valid, time)?, kv.engine().first_validity(valid), time)
    }

    fn growing(full: Period, first_validity: Duration, time: Option<Duration>) -> Result<Self, Failure> {
        let current = Period::within(first_validity, time.map(|time| time.min(Period::longest(first_validity))))?;
        Ok(Self { current, full, first_validity })
    }

    /// Returns whether the period has yet to grow.
    pub(super) fn is_short(&self) -> bool {
        self.current != self.full
    }

    /// Returns the deadlines for the holder's latest `valid_until`.
    pub(super) fn deadlines(&mut self, valid_until: Instant) -> Deadlines {
        if valid_until.saturating_duration_since(Instant::now()) > self.first_validity {
            self.current = self.full;
        }
        self.current.deadlines(valid_until)
    }
}

/// The time between TERM and KILL, and the time between KILL and the end of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) time: Duration,
    pub(super) margin: Duration,
}

impl Period {
    /// Returns the grace period for a lease with this TTL: `time` if given, otherwise a quarter of the TTL.
    ///
    /// A lease is refreshed after a third of its TTL, so TERM must not be sent before half of the TTL has passed. KILL
    /// is sent an eighth of the TTL before expiry. A sixteenth (0.75 s of 12 s) is too little: it let two commands
    /// overlap once, on a machine with a load of six per processor.
    fn within(ttl: Duration, time: Option<Duration>) -> Result<Self, Failure> {
        let longest = Self::longest(ttl);
        match time {
            Some(time) if time > longest => {
                let needed = Duration::from_secs((time.as_secs_f64() * 8.0 / 3.0).ceil() as u64);
                Err(Failure::Usage(format!(
                    "--grace {time:?} does not fit into a TTL of {ttl:?}: use {longest:?} or less, or --ttl {needed:?}"
                )))
            }
            time => Ok(Self { time: time.unwrap_or(ttl / 4), margin: ttl / 8 }),
        }
    }

    /// Returns the grace period for a lock or job that each keep-alive protects for `valid`, which is at most `ttl`.
    fn capped(what: &str, ttl: Duration, valid: Duration, time: Option<Duration>) -> Result<Self, Failure> {
        Self::within(ttl, time)?;
        let longest = Self::longest(valid);
        if time.is_some_and(|time| time > longest) {
            note(&format!("the store protects a {what} for {valid:?} after a keep-alive, so the grace is {longest:?}"));
        }
        Self::within(valid, time.map(|time| time.min(longest)))
    }

    fn longest(ttl: Duration) -> Duration {
        ttl / 8 * 3
    }

    fn deadlines(self, valid_until: Instant) -> Deadlines {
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
        assert_eq!(Period::within(seconds(16), None).unwrap(), Period { time: seconds(4), margin: seconds(2) });
        assert_eq!(Period::within(seconds(16), Some(seconds(6))).unwrap().time, seconds(6));
        let refused = Period::within(seconds(16), Some(seconds(10))).unwrap_err();
        assert_eq!(refused.exit_code(), 2);
        let text = refused.message().unwrap();
        assert!(["10s", "16s", "6s", "--ttl 27s"].iter().all(|number| text.contains(number)), "{text}");
        assert!(Period::within(seconds(27), Some(seconds(10))).is_ok());
    }

    #[test]
    fn the_grace_fits_a_short_first_validity_and_grows_for_good() {
        let seconds = Duration::from_secs;
        for (asked, first, later) in [(None, 4, 900), (Some(seconds(60)), 6, 60), (Some(seconds(1)), 1, 1)] {
            let mut grace = Grace::growing(Period::within(seconds(3_600), asked).unwrap(), seconds(16), asked).unwrap();
            let deadlines = grace.deadlines(Instant::now() + seconds(16));
            assert_eq!(deadlines.kill - deadlines.term, seconds(first));
            let deadlines = grace.deadlines(Instant::now() + seconds(3_600));
            assert_eq!(deadlines.kill - deadlines.term, seconds(later));
            grace.deadlines(Instant::now() + seconds(10));
            assert_eq!(grace.current.time, seconds(later));
        }
    }
}
