//! Models a single key as a sequential register, for the linearizability check.

use std::collections::HashMap;

use super::{Effect, Refusal, Reply, Seen, When};

/// The state of one key: its last write, the write that created it, and the number of writes since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Held {
    pub(super) id: u64,
    first: u64,
    version: u64,
}

/// The write of each revision, as far as a call returned it.
pub(super) type Names = HashMap<u64, u64>;

/// Returns the state after a part of a call, or `None` if this result is impossible in the present state.
pub(super) fn step(
    state: Option<Held>,
    (when, effect): (When, Effect),
    reply: Reply,
    names: &Names,
) -> Option<Option<Held>> {
    let holds = match when {
        When::Any => true,
        When::Absent => state.is_none(),
        When::Present => state.is_some(),
        When::Is(id) => state.is_some_and(|held| held.id == id),
    };
    let next = match effect {
        Effect::Read => state,
        Effect::Delete => None,
        Effect::Put(id) => Some(match state {
            Some(held) => Held { id, version: held.version + 1, ..held },
            None => Held { id, first: id, version: 1 },
        }),
    };
    match reply {
        Reply::Unknown => holds.then_some(next),
        Reply::Done(seen) => {
            let shown = if effect == Effect::Delete { state } else { next };
            (holds && agrees(shown, seen, names)).then_some(next)
        }
        Reply::Refused(refusal) => {
            let delivered = match refusal {
                Refusal::Absent => state.is_none(),
                Refusal::Present | Refusal::Other => state.is_some(),
            };
            (!holds && delivered).then_some(state)
        }
        Reply::Failed => Some(state),
    }
}

fn agrees(held: Option<Held>, seen: Option<Seen>, names: &Names) -> bool {
    match (held, seen) {
        (None, None) => true,
        (Some(held), Some(seen)) => {
            held.id == seen.id
                && seen.version.is_none_or(|version| version == held.version)
                && names.get(&seen.created).is_none_or(|first| *first == held.first)
        }
        _ => false,
    }
}
