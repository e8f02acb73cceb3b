//! What a mirror copies, from which store to which.

use kvdb_core::for_recipes::Slashes;
use kvdb_core::{Capabilities, Handle, Kvdb as _, KvdbExt as _, Result, Revision, Snapshot};

use super::ownership::Ownership;
use super::position::{Position, Selection, identity};
use super::target::RECIPE;
use crate::sorted::{Sorted, stored_directory};

#[derive(Clone)]
pub(super) struct Route {
    pub(super) from: Handle,
    pub(super) to: Handle,
    /// The directory as the user spelled it. The lock's name and the position's key are derived from it.
    pub(super) prefix: String,
    /// The identity of the source's server or file, and its domain.
    source: String,
}

/// A position that the target holds for this route.
pub(super) struct StoredPosition {
    pub(super) position: Position,
    pub(super) ownership: Ownership,
}

impl Route {
    pub(super) fn new(from: &Handle, to: &Handle) -> Self {
        // A source without an identity gets a random one, so that no later run trusts this run's position.
        let source = identity(&from.info()).unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
        Self { from: from.clone(), to: to.clone(), prefix: String::new(), source }
    }

    /// Returns the directory as it appears in the source's lists. Copies use the source's names, so this also applies
    /// to the target.
    pub(super) fn directory(&self) -> String {
        stored_directory(&self.from, &self.prefix)
    }

    pub(super) fn target_trims(&self) -> bool {
        self.to.info().slashes == Slashes::Trim
    }

    /// Returns whether the source can be read and followed from a past revision.
    pub(super) fn source_has_history(&self) -> bool {
        self.from.capabilities().contains(Capabilities::REVISION_READS | Capabilities::WATCH_RESUME)
    }

    /// Lists the source's keys from `snapshot` if there is one, and otherwise at the revision `at` or now.
    pub(super) fn list_source<'a>(&'a self, snapshot: Option<&'a Snapshot>, at: Option<Revision>) -> Sorted<'a> {
        match snapshot {
            Some(snapshot) => Sorted::new(snapshot, &self.directory()),
            None => Sorted::new(&self.from, &self.directory()).at(at),
        }
    }

    pub(super) fn list_target(&self) -> Sorted<'_> {
        Sorted::new(&self.to, &self.directory())
    }

    pub(super) async fn is_source_empty(&self) -> Result<bool> {
        Ok(self.from.list(&self.prefix).limit(1).names().await?.is_empty())
    }

    pub(super) async fn is_target_empty(&self) -> Result<bool> {
        Ok(self.to.list(&self.directory()).limit(1).names().await?.is_empty())
    }

    fn selection(&self) -> Selection {
        Selection::new(&self.from.info(), self.directory())
    }

    /// Returns the position before the first key of a copy.
    pub(super) fn begin(&self, revision: Revision) -> Position {
        let mut position = Position::begin(&self.source, self.selection(), revision);
        position.trim_slashes = Some(self.target_trims());
        position
    }

    /// Converts a stored position into the form that the next commit writes, with all of this release's fields.
    pub(super) fn upgrade(&self, stored: &Position) -> Position {
        let mut position = self.begin(stored.revision);
        position.copied.clone_from(&stored.copied);
        position.newest.clone_from(&stored.newest);
        position.is_unassessed = stored.is_unassessed;
        position.omits_leased = stored.omits_leased;
        position
    }

    /// Reads the position from the target, without the lock.
    pub(super) async fn stored(&self) -> Result<Option<StoredPosition>> {
        let target = self.to.engine();
        let Some((kept, written)) = target.peek(&target.note_key(RECIPE, &self.prefix)?).await? else {
            return Ok(None);
        };
        let Some(position) = self.position(&kept).filter(|position| !position.is_unassessed) else { return Ok(None) };
        Ok(Some(StoredPosition { ownership: Ownership::read(self, &position, written).await?, position }))
    }

    /// Parses a stored position. Returns `None` if it belongs to another source.
    pub(super) fn position(&self, kept: &[u8]) -> Option<Position> {
        Position::read(kept, &self.source).filter(|position| match &position.selection {
            Some(selection) => *selection == self.selection(),
            // The writer of such a position checked for other writers' keys below `prefix`, which is not always where it
            // wrote the copies. Trust the position only if the two directories are the same.
            None => stored_directory(&self.to, &self.prefix) == stored_directory(&self.to, &self.directory()),
        })
    }
}
