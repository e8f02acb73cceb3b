//! Generates job ids for queues. An id is the job's due time in microseconds followed by 32 more bits. Both parts are
//! hexadecimal, so ids sort by due time. A queue can add a priority before them, and further options after them.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Engine;

/// The timestamp of the last id that this process generated.
static LAST_TIME: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Default)]
pub(crate) struct JobIds {
    /// Replaces [`LAST_TIME`] if the handle has its own clock.
    last_time: AtomicU64,
    /// A counter for jobs scheduled at an explicit time. It starts at a random value.
    serial: OnceLock<AtomicU64>,
}

/// Returns a duration in the unit of job ids.
pub fn microseconds(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

/// Returns a time in the unit of job ids.
pub fn unix_microseconds(time: SystemTime) -> u64 {
    microseconds(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

impl Engine {
    /// Returns an id that is greater than every earlier id that this process generated with the same delay.
    #[doc(hidden)]
    pub fn job_id_after(&self, delay: Duration) -> String {
        let last_time = if self.core.clock.get().is_some() { &self.core.job_ids.last_time } else { &LAST_TIME };
        let now = unix_microseconds(self.now());
        let last = last_time.fetch_max(now, Ordering::Relaxed);
        let rising = if last < now { now } else { last_time.fetch_add(1, Ordering::Relaxed) + 1 };
        // If the clock has jumped back, `rising` is in the future, and using it would lengthen the delay.
        let time = if delay.is_zero() || rising - now < 100_000 { rising } else { now };
        format!("{:016x}-{:08x}", time.saturating_add(microseconds(delay)), self.random().within(0..=u32::MAX))
    }

    /// Returns an id that is greater than every earlier id that this handle generated for the same time.
    ///
    /// 32 random bits would collide among 100,000 jobs due at the same midnight, so this uses a serial number. Its high
    /// bits add up to 2 ms to the time.
    #[doc(hidden)]
    pub fn job_id_at(&self, time: SystemTime) -> String {
        let serial = self.core.job_ids.serial.get_or_init(|| AtomicU64::new(self.random().within(1 << 32..1 << 43)));
        let serial = serial.fetch_add(1, Ordering::Relaxed);
        format!("{:016x}-{:08x}", unix_microseconds(time).saturating_add(serial >> 32), serial & 0xffff_ffff)
    }
}

/// Returns whether a text has only the digits that ids use.
pub fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns whether `name` has the format of the ids that kvdb generates.
pub fn is_job_id(name: &str) -> bool {
    let name = name.strip_prefix("high-").or_else(|| name.strip_prefix("low-")).unwrap_or(name);
    let Some((time, rest)) = name.split_at_checked(16) else { return false };
    let Some((serial, options)) = rest.strip_prefix('-').and_then(|rest| rest.split_at_checked(8)) else {
        return false;
    };
    let are_options = || {
        let (options, group) = options.split_once("-g").unwrap_or((options, ""));
        let (period, hash) = options.split_once("-k").map_or((options, None), |(period, hash)| (period, Some(hash)));
        let is_period = |seconds: &str| !seconds.starts_with(['0', '+']) && seconds.parse::<u32>().is_ok();
        (period.is_empty() || period.strip_prefix("-t").is_some_and(is_period))
            && hash.is_none_or(|hash| hash.len() == 24 && is_hex(hash))
            && is_group(group)
    };
    is_hex(time) && is_hex(serial) && (options.is_empty() || are_options())
}

/// Returns whether a text has only the characters of a group's encoded name.
fn is_group(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.%~".contains(&byte))
}

/// Returns whether `name` is `slot-NUMBER-gGROUP`, which a worker holds beside its claim on a job of that group.
pub fn is_group_slot(name: &str) -> bool {
    let slot = name.strip_prefix("slot-").and_then(|slot| slot.split_once("-g"));
    slot.is_some_and(|(number, group)| is_hex(number) && number.parse::<u32>().is_ok() && is_group(group))
}

/// Returns whether `key` is a worker's claim on a job or on a group's slot, in any queue.
pub fn is_job_claim(key: &str) -> bool {
    let mut segments = key.rsplit('/');
    segments.next().is_some_and(|name| is_job_id(name) || is_group_slot(name)) && segments.next() == Some("claims")
}
