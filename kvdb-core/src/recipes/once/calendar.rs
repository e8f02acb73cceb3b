//! The periods of a job: at a fixed interval, or from one tick of a schedule to the next. All times are Unix times.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::{Error, Result};

/// The closure of [`Once::schedule`](super::Once::schedule).
#[derive(Clone)]
pub(super) struct Schedule(pub(super) Arc<dyn Fn(SystemTime) -> Option<SystemTime> + Send + Sync>);

pub(super) enum Calendar<'a> {
    /// In seconds. The offset is less than the period.
    Every {
        period: u64,
        offset: u64,
    },
    Ticks(&'a Schedule),
}

pub(super) struct Period {
    pub(super) number: u64,
    pub(super) ends: Duration,
}

impl<'a> Calendar<'a> {
    pub(super) fn new(period: Option<Duration>, offset: Duration, schedule: Option<&'a Schedule>) -> Result<Self> {
        match (period, schedule) {
            (None, Some(schedule)) if offset.is_zero() => Ok(Self::Ticks(schedule)),
            (_, Some(_)) => {
                Err(Error::invalid("`schedule` replaces `every` and `offset`; remove these, or the schedule"))
            }
            (Some(period), None) if !period.is_zero() && period.subsec_nanos() == 0 && offset.subsec_nanos() == 0 => {
                Ok(Self::Every { period: period.as_secs(), offset: offset.as_secs() % period.as_secs() })
            }
            _ => Err(Error::invalid(
                "a periodic job needs `.schedule(..)`, or `.every(..)` with at least 1 s; period and offset are whole seconds",
            )),
        }
    }

    /// Returns when the first period with a higher number begins. `None` if the schedule has ended.
    pub(super) fn after(&self, number: u64) -> Result<Option<Duration>> {
        match *self {
            Self::Every { offset, .. } if number < offset => Ok(Some(Duration::from_secs(offset))),
            Self::Every { period, offset } => {
                Ok((number - (number - offset) % period).checked_add(period).map(Duration::from_secs))
            }
            Self::Ticks(schedule) => schedule.after_second(number),
        }
    }

    /// Returns when a job without a record becomes due, if it is started now.
    pub(super) fn first(&self, now: Duration) -> Result<Option<Duration>> {
        match self {
            Self::Every { .. } => Ok(Some(now)),
            Self::Ticks(schedule) => schedule.after(now),
        }
    }

    /// Returns the period of `now`. `due` is a result of [`Self::after`] or [`Self::first`] that is not later than `now`.
    pub(super) fn current(&self, due: Duration, now: Duration) -> Result<Period> {
        let now_second = now.as_secs();
        let number = match *self {
            Self::Every { period, offset } => {
                now_second.checked_sub(offset).map_or(0, |shifted| now_second - shifted % period)
            }
            Self::Ticks(schedule) => schedule.latest(due.as_secs(), now)?,
        };
        Ok(Period { number, ends: self.after(number)?.unwrap_or(Duration::MAX) })
    }
}

impl Schedule {
    fn after(&self, time: Duration) -> Result<Option<Duration>> {
        let Some(argument) = UNIX_EPOCH.checked_add(time) else { return Ok(None) };
        let Some(tick) = (self.0)(argument) else { return Ok(None) };
        if tick <= argument {
            return Err(Error::invalid(
                "the schedule returned a tick that is not after its argument; return the next one",
            ));
        }
        Ok(tick.duration_since(UNIX_EPOCH).ok())
    }

    /// A second has one tick at most, because it is the tick's number.
    fn after_second(&self, second: u64) -> Result<Option<Duration>> {
        self.after(Duration::new(second, 999_999_999))
    }

    /// Returns the second of the last tick up to `now`, by bisection from that of a known tick: at most two calls for each bit.
    fn latest(&self, mut known: u64, now: Duration) -> Result<u64> {
        let begun_after =
            |second| Ok::<_, Error>(self.after_second(second)?.filter(|tick| *tick <= now).map(|tick| tick.as_secs()));
        let mut bound = now.as_secs();
        while let Some(next) = begun_after(known)? {
            let middle = next.midpoint(bound);
            let later = begun_after(middle)?;
            if later.is_none() {
                bound = middle;
            }
            known = later.unwrap_or(next);
        }
        Ok(known)
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
