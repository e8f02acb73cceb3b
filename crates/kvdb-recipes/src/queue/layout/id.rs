//! The options that a job's id carries, so that a worker knows them in every state without a read.
//!
//! An id is `[high-|low-]TIME-SERIAL[-tSECONDS][-kHASH][-gGROUP]`: the priority, the engine's id, how long the job's record is kept, the
//! hash of its key, and its encoded group. Workers of 0.2 take an id with any of the options for a foreign name, and leave its job alone.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use siphasher::sip128::SipHasher;

use super::{AFTER_ALL_TIMES, FIRST_NAME, name_after};

/// The hexadecimal digits of a key's hash. With 96 bits, two keys of one queue never collide in practice.
pub(super) const HASH_DIGITS: usize = 24;

/// The bytes of a group's name that are percent-encoded.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A longer encoded name is replaced by its beginning, `~` and its hash, so that a job's keys remain valid file names.
const MOST_GROUP_BYTES: usize = 80;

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
pub(in crate::queue) struct IdOptions<'a> {
    pub(in crate::queue) priority: Priority,
    /// Zero if the job leaves no record.
    pub(in crate::queue) kept_for: Duration,
    pub(in crate::queue) group: Option<&'a str>,
}

impl IdOptions<'_> {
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
        if let Some(group) = self.group {
            let _ = write!(id, "-g{}", encoded(group));
        }
        id
    }
}

fn encoded(group: &str) -> String {
    let whole = utf8_percent_encode(group, ENCODED).to_string();
    if whole.len() <= MOST_GROUP_BYTES {
        return whole;
    }
    let mut start = String::new();
    for character in group.chars() {
        let next = utf8_percent_encode(character.encode_utf8(&mut [0; 4]), ENCODED).to_string();
        if start.len() + next.len() + HASH_DIGITS >= MOST_GROUP_BYTES {
            break;
        }
        start.push_str(&next);
    }
    format!("{start}~{}", hash(group))
}

/// Returns the encoded group in a job's id, or in the name of a slot.
pub(in crate::queue) fn group_of(id: &str) -> Option<&str> {
    id.split_once("-g").map(|(_, group)| group)
}

/// Returns the name of a job's group.
pub(in crate::queue) fn group_name(id: &str) -> Option<String> {
    group_of(id).map(|group| percent_decode_str(group).decode_utf8_lossy().into_owned())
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
    id.split('-').take_while(|field| !field.starts_with('g')).find_map(|field| field.strip_prefix(letter))
}
