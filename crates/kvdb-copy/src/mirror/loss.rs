//! Detects that the source has lost data. A *proof* is a message that describes conclusive evidence of a loss.
//!
//! A healthy mirror must keep running unattended, so symptoms that also occur in healthy stores do not count. These
//! include mass deletions, a gap in the history, a new epoch, and a list with a lower revision on a store without
//! history.

use std::collections::HashSet;

use kvdb_core::backend::details;
use kvdb_core::for_recipes::with;
use kvdb_core::portworx::DetailedError;
use kvdb_core::{Error, ErrorKind, Event, GetOptions, Kvdb as _, KvdbExt as _, Result, Revision};

use super::follow::present;
use super::position::{Position, Witness};
use super::replay::Replay;
use super::route::Route;

/// Whether the source still has the history that the mirror has copied.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lineage {
    Same,
    /// It has not, and this is the proof.
    Lost(String),
    Unknown,
}

/// Checks the source against a position. A restored source may have passed the position's revision again, but it has not
/// repeated the newest change.
pub(super) async fn examine(route: &Route, position: &Position) -> Result<Lineage> {
    if let Some(proof) = since(route, Progress::of(position)).await? {
        return Ok(Lineage::Lost(proof));
    }
    let Some(newest) = &position.newest else { return Ok(Lineage::Unknown) };
    let is_same = match is_in_history(route, position, newest).await? {
        Some(is_same) => is_same,
        None => match is_in_state(route, position, newest).await? {
            Some(is_same) => is_same,
            None => return Ok(Lineage::Unknown),
        },
    };
    Ok(if is_same { Lineage::Same } else { Lineage::Lost(other_history(position.revision)) })
}

/// Returns whether the key of the change `newest` was as that change left it at the position's revision. Returns `None` if
/// the source cannot tell.
async fn is_in_state(route: &Route, position: &Position, newest: &Witness) -> Result<Option<bool>> {
    if route.from.info().stored_name(&newest.key) != newest.key {
        // The source lists this key, but a read would trim its name.
        return Ok(None);
    }
    if route.source_has_history() {
        let then = with!(GetOptions::default(), at = Some(position.revision));
        match route.from.get_opts(&newest.key, then).await {
            // Any other history may lack the key too.
            Ok(None) if newest.value.is_none() => return Ok(None),
            Ok(pair) => return Ok(Some(pair.as_ref().map(Witness::of_put).as_ref() == Some(newest))),
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let unchanged = route.from.get(&newest.key).await?.filter(|pair| pair.modified_index <= position.revision);
    Ok(unchanged.map(|pair| Witness::of_put(&pair) == *newest))
}

/// Returns whether the source's history has the change `newest`, and no later one up to the position.
/// Returns `None` if that history is gone.
async fn is_in_history(route: &Route, position: &Position, newest: &Witness) -> Result<Option<bool>> {
    let after = Revision::new(newest.revision.get().saturating_sub(1));
    let last = if position.copied.is_none() { position.revision } else { newest.revision };
    let mut is_found = false;
    // A comparison does not see the keys that were deleted before it, so only the remaining ones count.
    let mut newer = HashSet::new();
    let note = |event: Event| {
        let Some(pair) = event.pair() else { return };
        if pair.modified_index == newest.revision {
            is_found |= pair.key == newest.key && Witness::of(&event).as_ref() == Some(newest);
        } else if matches!(event, Event::Put(_)) {
            newer.insert(pair.key.clone());
        } else {
            newer.remove(&pair.key);
        }
    };
    let is_complete = Replay { kv: &route.from, directory: &route.prefix, after, last }.run(note).await?;
    Ok(is_complete.then_some(is_found && newer.is_empty()))
}

pub(super) fn other_history(copied: Revision) -> String {
    format!("the source was restored or replaced: its writes up to revision {copied} are not those that were copied")
}

/// How far a mirror has come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// The source's revision up to which everything was copied. Writes to other keys also advance it.
    pub(super) copied: Revision,
    /// See [`Position::last_change`].
    pub(super) last_change: Option<Revision>,
}

impl Progress {
    pub(super) fn of(position: &Position) -> Self {
        Self { copied: position.revision, last_change: position.last_change() }
    }
}

/// Returns a proof if the source has lost data since the mirror made this progress.
pub(super) async fn since(route: &Route, progress: Progress) -> Result<Option<String>> {
    let Route { from, prefix, .. } = route;
    let Progress { copied, last_change } = progress;
    let now = match route.source_has_history() {
        true => Some(present(from, prefix).await?),
        false => from.engine().revision_below(prefix, copied).await?,
    };
    if let Some(now) = now.filter(|now| *now < copied) {
        return Ok(Some(went_back(copied, now)));
    }
    // The request above has refreshed the store's details. At revision 1, the store did not exist yet.
    let created = from.info().detail(details::CREATED_REVISION).and_then(|created| created.parse::<u64>().ok());
    let is_new = copied.get() > 1 && created.is_some_and(|created| created > copied.get());
    if is_new {
        return Ok(Some("the source has lost its data and was created again".to_owned()));
    }
    let Some(last_change) = last_change else { return Ok(None) };
    Ok(from.engine().has_lost(last_change).await?.then(|| other_history(copied)))
}

/// Returns a proof if this error, from a watch or a read at a past revision, shows that the source has lost data.
pub(super) fn in_error(error: &Error) -> Option<String> {
    // A backend adds this detail if its feed has missed changes but the store has not lost data.
    let is_only_a_gap = *error == DetailedError::WatchRevisionCompacted;
    let is_proof = matches!(error.kind(), ErrorKind::FutureRevision { .. }) && !is_only_a_gap;
    is_proof.then(|| "the source was restored or replaced".to_owned())
}

pub(super) fn went_back(copied: Revision, now: Revision) -> String {
    format!("the source went back from revision {copied} to {now}")
}
