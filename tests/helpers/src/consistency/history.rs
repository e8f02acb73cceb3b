//! Records the calls of concurrent clients, with their timing and results, for the consistency checks.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// Nanoseconds since the history began, by its own monotonic clock.
pub type Timestamp = u64;

/// The condition of a part of a call. Every write writes a unique number as the value, which identifies the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Nothing.
    Any,
    /// The key is absent.
    Absent,
    /// The key is present.
    Present,
    /// The key has the value of this write.
    Is(u64),
}

/// What a part of a call does to its key if its condition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing.
    Read,
    /// Writes the value of this number.
    Put(u64),
    /// Deletes it.
    Delete,
}

/// A key's pair, as a call returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The number of the value.
    pub id: u64,
    /// The revision that created the key, since its last deletion.
    pub created: u64,
    /// The revision of its last write, or of its deletion.
    pub modified: u64,
    /// The number of writes since the creation, if the store counts them.
    pub version: Option<u64>,
}

/// The condition did not hold, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The key was absent.
    Absent,
    /// The key was present.
    Present,
    /// The key existed, but with the value of another write.
    Other,
}

/// How a part of a call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The condition held and the call was applied. It returned this pair: the one that was read, written or deleted.
    Done(Option<Seen>),
    /// The condition did not hold.
    Refused(Refusal),
    /// The outcome is unknown: the call may be applied at any later time, once, or never.
    Unknown,
    /// The call was certainly not applied, and returned nothing.
    Failed,
}

/// What a call did to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The key.
    pub key: String,
    /// What it asked of the key.
    pub when: When,
    /// What it does to the key.
    pub effect: Effect,
    /// How that ended.
    pub reply: Reply,
}

/// One call; its parts happened in one atomic step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Who made it.
    pub client: usize,
    /// Its name, for messages.
    pub verb: &'static str,
    /// The time before the call.
    pub invoked: Timestamp,
    /// The time after the call has returned.
    pub returned: Timestamp,
    /// What it did to each of its keys.
    pub parts: Vec<Part>,
    /// The revision of its writes, or the one that its reads show.
    pub revision: Option<u64>,
}

impl Call {
    /// Whether it certainly wrote something.
    #[must_use]
    pub fn wrote(&self) -> bool {
        self.parts.iter().any(|part| part.effect != Effect::Read && matches!(part.reply, Reply::Done(_)))
    }

    /// Whether its outcome is unknown.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.parts.iter().any(|part| part.reply == Reply::Unknown)
    }

    /// Whether its outcome is known: it was applied, or its condition did not hold.
    #[must_use]
    pub fn has_reply(&self) -> bool {
        self.parts.iter().any(|part| matches!(part.reply, Reply::Done(_) | Reply::Refused(_)))
    }
}

/// The calls of all clients.
#[derive(Debug)]
pub struct History {
    began: Instant,
    calls: Mutex<Vec<Call>>,
}

impl Default for History {
    fn default() -> Self {
        Self { began: Instant::now(), calls: Mutex::default() }
    }
}

impl History {
    /// The present moment.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(Timestamp::MAX)
    }

    /// Notes a call that has ended.
    pub fn note(&self, call: Call) {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).push(call);
    }

    /// The calls so far, in the order in which they ended.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How many calls have ended.
    #[must_use]
    pub fn len(&self) -> usize {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Whether none has ended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
