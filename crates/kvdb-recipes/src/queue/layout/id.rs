//! The options that a job's id carries, so that a worker knows them in every state without a read.
//!
//! An id is `[high-|low-]TIME-SERIAL[-tSECONDS][-kHASH]`: the priority, the engine's id, how long the job's record is kept, and
//! the hash of its key. Workers of 0.2 take an id with any of the options for a foreign name, and leave its job alone.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use siphasher::sip128::SipHasher;

use super::{AFTER_ALL_TIMES, FIRST_NAME, name_after};

/// The hexadecimal digits of a key's hash. With 96 bits, two keys of one queue never collide in practice.
pub(super) const HASH_DIGITS: usize = 24;

/// How urgent a job is. Workers take a due job of a higher priority before any of a lower one.
///
/// Set it with [`Queue::priority`](crate::Queue::priority). It is displayed as its name in lower case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[non_exhaustive]
pub enum Priority {
    /// The job runs only when no other job is waiting.
    #[display("low")]
    Low,
    /// The default.
    #[default]
    #[display("normal")]
    Normal,
    /// The job runs before all others.
    #[display("high")]
    High,
}

impl Priority {
    /// In the order in which workers take their jobs.
    pub(in crate::queue) const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];

    /// Returns the priority in a job's id, or in the name of its parked key. No time begins with these letters.
    pub(in crate::queue) fn of(name: &str) -> Self {
        match name.as_bytes() {
            [b'h', ..] => Self::High,
            [b'l', ..] => Self::Low,
            _ => Self::Normal,
        }
    }

    pub(super) const fn prefix(self) -> &'static str {
        match self {
            Self::Low => "low-",
            Self::Normal => "",
            Self::High => "high-",
        }
    }

    /// Returns a name that sorts before all names of this priority.
    pub(in crate::queue) fn start(self) -> String {
        [self.prefix(), FIRST_NAME].concat()
    }

    /// Returns a name that sorts after all names of this priority.
    pub(in crate::queue) fn end(self) -> String {
        [self.prefix(), AFTER_ALL_TIMES].concat()
    }

    /// Returns a name that sorts after the names of this priority's jobs that are due by `now + pause`.
    pub(in crate::queue) fn name_after(self, now: SystemTime, pause: Duration) -> String {
        [self.prefix(), &name_after(now, pause)].concat()
    }
}

/// The options of a job that its id carries.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct IdOptions {
    pub(in crate::queue) priority: Priority,
    /// Zero if the job leaves no record.
    pub(in crate::queue) kept_for: Duration,
}

impl IdOptions {
    /// Adds the options to an id from the engine.
    pub(in crate::queue) fn add_to(self, mut id: String, key: Option<&str>) -> String {
        id.insert_str(0, self.priority.prefix());
        if !self.kept_for.is_zero() {
            let seconds = u32::try_from(self.kept_for.as_nanos().div_ceil(1_000_000_000)).unwrap_or(u32::MAX);
            let _ = write!(id, "-t{seconds}");
        }
        if let Some(key) = key {
            let _ = write!(id, "-k{}", hash(key));
        }
        id
    }
}

/// Returns the name that stands for a job's key, so that a user's text never becomes a part of a path.
pub(super) fn hash(key: &str) -> String {
    format!("{:0HASH_DIGITS$x}", SipHasher::new().hash(key.as_bytes()).as_u128() >> (128 - 4 * HASH_DIGITS))
}

/// Returns how long a job's record is kept, or `None` if it leaves none.
pub(in crate::queue) fn kept_for(id: &str) -> Option<Duration> {
    option(id, 't')?.parse().ok().map(|seconds: u32| Duration::from_secs(seconds.into()))
}

pub(in crate::queue) fn key_hash(id: &str) -> Option<&str> {
    option(id, 'k')
}

fn option(id: &str, letter: char) -> Option<&str> {
    id.split('-').find_map(|field| field.strip_prefix(letter))
}
