//! What a worker knows about a waiting job before it claims it.

use std::cmp::Reverse;
use std::sync::Arc;

use kvdb_core::Bytes;

use super::values::LastStep;
use super::{Directory, JobName, Layout, Priority, Slot, Tries};

/// A job that was waiting when the worker searched. It may have moved since, so each transition checks it again.
#[derive(Clone, Debug)]
pub(in crate::queue) struct Candidate {
    pub(in crate::queue) id: Arc<str>,
    /// `None` until a reply shows that the job has been tried before.
    pub(in crate::queue) tries: Option<Tries>,
    /// Whether the claim is so likely to win that it does not ask why it has lost. If it does lose, it is sent again.
    pub(in crate::queue) is_likely_free: bool,
    /// The slot of its group that the claim also takes.
    pub(in crate::queue) slot: Option<Slot>,
    /// Whether the job's line may be empty after the claim.
    pub(in crate::queue) ends_its_line: bool,
    is_blocked: bool,
    /// `None` for a job in `jobs/`. A blocked job is claimed like a parked one.
    parked: Option<Box<ParkedJob>>,
}

#[derive(Clone, Debug)]
struct ParkedJob {
    key: String,
    /// The sort key that orders the job among the ids in `jobs/`.
    position: String,
    /// `None` until a request has read it.
    value: Option<Bytes>,
}

/// The parked key of a hurried job, with its value. The job returns there if it is given back.
#[derive(Debug)]
pub(in crate::queue) struct HurriedJob {
    pub(super) directory: Directory,
    pub(super) name: String,
    pub(super) value: Bytes,
}

impl Candidate {
    pub(in crate::queue) fn new(id: &str) -> Self {
        Self {
            id: id.into(),
            tries: None,
            is_likely_free: false,
            slot: None,
            ends_its_line: false,
            is_blocked: false,
            parked: None,
        }
    }

    pub(in crate::queue) fn parked(id: &str, key: &str, position: &str) -> Self {
        let parked = ParkedJob { key: key.to_owned(), position: position.to_owned(), value: None };
        Self { parked: Some(Box::new(parked)), ..Self::new(id) }
    }

    pub(in crate::queue) fn blocked(id: &str, key: &str) -> Self {
        Self { is_blocked: true, ..Self::parked(id, key, id) }
    }

    pub(in crate::queue) fn is_parked(&self) -> bool {
        self.parked.is_some()
    }

    pub(in crate::queue) fn priority(&self) -> Priority {
        Priority::of(&self.id)
    }

    /// Returns the key by which waiting jobs are sorted.
    pub(in crate::queue) fn position(&self) -> (Reverse<Priority>, &str) {
        (Reverse(self.priority()), self.parked.as_ref().map_or(&*self.id, |parked| &parked.position))
    }

    /// Returns the key that stores the job's value.
    pub(in crate::queue) fn key(&self, layout: Layout<'_>) -> String {
        self.parked.as_ref().map_or_else(|| layout.key(Directory::Jobs, &self.id), |parked| parked.key.clone())
    }

    /// Returns the job's parked keys: the one that it was found under, and the one that its `tries` name.
    pub(super) fn parked_keys(&self) -> impl Iterator<Item = &str> {
        let found = self.parked.as_ref().map(|parked| parked.key.as_str());
        let named = self.tries.as_ref().and_then(Tries::parked_key).filter(|named| Some(*named) != found);
        found.into_iter().chain(named)
    }

    /// Returns the job's parked key and value if it is due before the time in its id. In `jobs/`, it would sort behind
    /// newer jobs.
    pub(in crate::queue) fn hurried(&self, layout: Layout<'_>) -> Option<HurriedJob> {
        let ParkedJob { key, value, .. } = self.parked.as_deref()?;
        let name = layout.parked_name(key)?;
        if JobName::parse(name)?.due >= JobName::parse(&self.id)?.due {
            return None;
        }
        let directory =
            if layout.name_in(Directory::Failed, key).is_some() { Directory::Failed } else { Directory::Scheduled };
        Some(HurriedJob { directory, name: name.to_owned(), value: value.clone()? })
    }

    pub(super) fn parked_value(&self) -> Option<&Bytes> {
        self.parked.as_ref()?.value.as_ref()
    }

    pub(in crate::queue) fn attempts(&self) -> u32 {
        self.tries.as_ref().map_or(0, |tries| tries.count)
    }

    /// Returns whether the last attempt ended because its claim expired.
    pub(in crate::queue) fn has_expired(&self) -> bool {
        (self.is_blocked || !self.is_parked())
            && self.tries.as_ref().is_some_and(|tries| tries.last_step == LastStep::Claimed)
    }

    /// Returns whether the job is parked and its value is unknown. The claim needs the value, to move it to `jobs/`.
    pub(in crate::queue) fn needs_reading(&self) -> bool {
        self.parked.as_ref().is_some_and(|parked| parked.value.is_none())
    }

    pub(in crate::queue) fn set_parked_value(&mut self, value: Bytes) {
        if let Some(parked) = &mut self.parked {
            parked.value = Some(value);
        }
    }
}
