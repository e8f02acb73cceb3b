//! Tells the mirror's copies from other writers' keys.
//!
//! A key is a copy if it was last written at one of the mirror's *own* revisions, which the position lists. Each commit
//! adds one. On a busy store, that leaves a gap after every commit, so the mirror regularly finds out which gaps hold
//! another writer's key, and closes the rest. It does so with a *review* of the target's recent history or, less often,
//! by listing the directory.

use std::collections::{BTreeSet, HashMap};

use kvdb_core::{ErrorKind, Event, KvdbExt as _, Result, Revision};

use super::position::{Position, fingerprint};
use super::replay::Replay;
use super::revisions::Revisions;
use super::route::Route;

/// How many gaps accumulate between two reviews, and between two listings. Each adds about 5 bytes to every commit.
const GAPS_PER_REVIEW: usize = 256;
const GAPS_PER_LISTING: usize = 1024;

/// The most gaps that other writers' keys may keep open.
const MOST_GAPS: usize = 4096;

/// What other writers have done to the copies since the last comparison began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Copies {
    Intact,
    /// The history shows that a key of the source was written or deleted in the target.
    Changed,
    #[default]
    Unknown,
}

#[derive(Debug, Default)]
pub(super) struct Ownership {
    own: Revisions,
    /// The revision at which the next review starts. Above it, `own` has nothing but the mirror's commits.
    reviewed: Revision,
    /// Whether the copies were intact at `reviewed`.
    is_intact: bool,
    gaps_after_review: usize,
    gaps_after_listing: usize,
}

impl Ownership {
    /// Reads the ownership from a position that was written at the revision `written`.
    pub(super) async fn read(route: &Route, position: &Position, written: Revision) -> Result<Self> {
        let up_to_last_copy = || Revisions::up_to(position.committed.unwrap_or(written));
        let mut own = position.own.clone().unwrap_or_else(up_to_last_copy);
        // A position names revisions above its own if it was copied from another server.
        own.truncate(written);
        let intact = position.intact.filter(|intact| *intact <= written);
        let mut ownership =
            Self { own, reviewed: intact.unwrap_or(written), is_intact: intact.is_some(), ..Self::default() };
        ownership.note_commit(written);
        if let Some(announced) = &position.announced
            && let Some(pair) = route.to.get(&announced.key).await?
            && pair.modified_index > written
            && fingerprint(&pair.value) == announced.value
        {
            ownership.note_commit(pair.modified_index);
        }
        Ok(ownership)
    }

    pub(super) fn write(&self, position: &mut Position) {
        position.committed = None;
        position.own = Some(self.own.clone());
        position.intact = self.is_intact.then_some(self.reviewed);
    }

    pub(super) const fn own(&self) -> &Revisions {
        &self.own
    }

    pub(super) fn note_commit(&mut self, revision: Revision) {
        self.own.insert(revision);
        if self.reviewed.next() == revision {
            self.reviewed = revision;
        }
    }

    /// Records that the keys written up to `last` have been compared with the source, or are about to be. They count as
    /// copies from now on, except those written at a revision in `foreign`.
    pub(super) fn adopt(&mut self, last: Revision, foreign: &BTreeSet<Revision>) {
        self.own.fill(Revision::ZERO, last, foreign);
        self.reviewed = last;
        self.is_intact = true;
    }

    /// Reads what others have written to the target up to `last`.
    pub(super) async fn review(&mut self, route: &Route, last: Revision, ignores_leased: bool) -> Result<Copies> {
        // The revision of each key's last foreign write, or `None` if that was a deletion.
        let mut written = HashMap::new();
        let note = |event: Event| {
            if let Some(pair) = event.pair().filter(|pair| !self.own.contains(pair.modified_index)) {
                written.insert(pair.key.clone(), matches!(event, Event::Put(_)).then_some(pair.modified_index));
            }
        };
        let replay = Replay { kv: &route.to, directory: &route.directory(), after: self.reviewed, last };
        let mut copies = Copies::Unknown;
        if replay.run(note).await? {
            let mut foreign: BTreeSet<Revision> = written.values().flatten().copied().collect();
            foreign.extend(folder_revision(route).await?);
            if is_any_mirrored(route, written.into_keys().collect(), ignores_leased).await? {
                copies = Copies::Changed;
            } else if self.is_intact {
                copies = Copies::Intact;
            }
            self.own.fill(self.reviewed, last, &foreign);
        }
        self.reviewed = last;
        self.is_intact = copies == Copies::Intact;
        self.gaps_after_review = self.own.spans();
        Ok(copies)
    }

    /// Closes the gaps up to `last` if many have accumulated. Returns `false` if other writers' keys keep too many open.
    pub(super) async fn tidy(&mut self, route: &Route, last: Revision, ignores_leased: bool) -> Result<bool> {
        if self.own.spans() < self.gaps_after_review + GAPS_PER_REVIEW && self.own.spans() <= MOST_GAPS {
            return Ok(true);
        }
        self.review(route, last, ignores_leased).await?;
        if self.own.spans() < self.gaps_after_listing + GAPS_PER_LISTING && self.own.spans() <= MOST_GAPS {
            return Ok(true);
        }
        let mut in_use = BTreeSet::from_iter(folder_revision(route).await?);
        let mut keys = route.list_target();
        while let Some(pair) = keys.pop().await? {
            if !self.own.contains(pair.modified_index) {
                in_use.insert(pair.modified_index);
            }
        }
        self.own.fill(Revision::ZERO, last, &in_use);
        self.gaps_after_review = self.own.spans();
        self.gaps_after_listing = self.own.spans();
        Ok(self.own.spans() <= MOST_GAPS - GAPS_PER_REVIEW)
    }

    pub(super) async fn has_copies(&self, route: &Route) -> Result<bool> {
        let mut keys = route.list_target();
        while let Some(pair) = keys.pop().await? {
            if self.own.contains(pair.modified_index) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns whether one of these keys of the target may be the copy of a key that the source has now. The keys that are
/// leased in the source don't count if the mirror skips them, or rewrites them in every run.
async fn is_any_mirrored(route: &Route, keys: Vec<String>, ignores_leased: bool) -> Result<bool> {
    // A trimmed name does not reveal the name of its source.
    if keys.is_empty() || route.target_trims() {
        return Ok(!keys.is_empty());
    }
    match route.from.get_many(keys).await {
        Ok(pairs) => Ok(pairs.iter().flatten().any(|pair| !(ignores_leased && pair.is_leased()))),
        // The source rejects one of the names, which says nothing about the others.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::TooLarge { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the revision of the key to which a target with `trim_slashes` maps the directory's folder key. It lies outside
/// the directory, so neither a listing nor a watch shows it.
async fn folder_revision(route: &Route) -> Result<Option<Revision>> {
    if !route.target_trims() || route.prefix.trim_matches('/').is_empty() {
        return Ok(None);
    }
    match route.to.get(&route.prefix).await {
        Err(error) if error == ErrorKind::PermissionDenied => Ok(None),
        folder => Ok(folder?.map(|pair| pair.modified_index)),
    }
}
