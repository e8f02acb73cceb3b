//! The ids of a queue's jobs: the time at which the job is due, in microseconds, and 32 further bits. Both are hexadecimal, so ids
//! sort by their times.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Engine;

/// The time of the last id of this process.
static LAST_TIME: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Default)]
pub(crate) struct JobIds {
    /// Replaces [`LAST_TIME`] for a handle with a clock of its own.
    last_time: AtomicU64,
    /// Counts the jobs with a given time, from a random number on.
    serial: OnceLock<AtomicU64>,
}

pub(crate) fn microseconds(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn unix_microseconds(time: SystemTime) -> u64 {
    microseconds(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

impl Engine {
    /// Returns an id that is greater than all earlier ones of this process with the same delay.
    pub(crate) fn job_id_after(&self, delay: Duration) -> String {
        let last_time = if self.core.clock.get().is_some() { &self.core.job_ids.last_time } else { &LAST_TIME };
        let now = unix_microseconds(self.now());
        let last = last_time.fetch_max(now, Ordering::Relaxed);
        let rising = if last < now { now } else { last_time.fetch_add(1, Ordering::Relaxed) + 1 };
        // After a step back of the clock, `rising` lies in the future. That must not prolong a delay.
        let time = if delay.is_zero() || rising - now < 100_000 { rising } else { now };
        format!("{:016x}-{:08x}", time.saturating_add(microseconds(delay)), self.random().within(0..=u32::MAX))
    }

    /// Returns an id that is greater than all earlier ones of this handle with the same time.
    ///
    /// Among 100,000 jobs for one midnight, 32 random bits would repeat. So a serial number fills them, and adds up to 2 ms.
    pub(crate) fn job_id_at(&self, time: SystemTime) -> String {
        let serial = self.core.job_ids.serial.get_or_init(|| AtomicU64::new(self.random().within(1 << 32..1 << 43)));
        let serial = serial.fetch_add(1, Ordering::Relaxed);
        format!("{:016x}-{:08x}", unix_microseconds(time).saturating_add(serial >> 32), serial & 0xffff_ffff)
    }
}
