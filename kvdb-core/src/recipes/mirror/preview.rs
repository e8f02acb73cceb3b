//! A preview of the changes that a comparison would make in the target.

use std::fmt;

use super::Mirror;
use super::batch::is_same;
use super::leased::Leased;
use super::names::Names;
use super::route::Route;
use super::target::RECIPE;
use crate::recipes::sorted::{Side, Sorted, next};
use crate::{Error, ErrorKind, Info, Kvdb, Result, Revision, key_text};

/// The keys that a mirror would change if it compared everything now, in key order. Returned by [`Mirror::preview`].
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*;
/// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
/// use kvdb::recipes::{Mirror, MirrorAction};
///
/// let mirror = Mirror::new(&from, &to).prefix("config");
/// let mut preview = mirror.preview().await?;
/// while let Some(change) = preview.next().await? {
///     if change.action == MirrorAction::Delete {
///         println!("{} would be deleted", change.key);
///     }
/// }
/// # Ok(()) }
/// ```
pub struct MirrorPreview<'a> {
    source: Sorted<'a>,
    target: Sorted<'a>,
    /// The target's revision when this mirror last copied a key or began a comparison. Zero if it has never run.
    own: Revision,
    leased: Leased,
    names: Names,
    target_info: Info,
}

/// A change that a mirror would make to a key in the target.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorChange {
    /// The key's name in the target.
    pub key: String,
    /// What the mirror would do to the key.
    pub action: MirrorAction,
    /// Whether the change would destroy another writer's value. A value counts as another writer's if it was written
    /// after this mirror last copied a key or began a comparison, or if the mirror has never run.
    pub foreign: bool,
}

/// What a mirror does to a key in the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorAction {
    /// Writes a key that the target does not have.
    Create,
    /// Overwrites a key that has a different value in the target.
    Overwrite,
    /// Deletes a key that the source does not have.
    Delete,
}

impl Mirror {
    /// Performs a dry run, which compares the two stores and returns the changes that the mirror would make.
    ///
    /// A preview does not change any keys, acquire the lock or save a position. A run that resumes from its saved
    /// position may make only some of these changes, unless you set [`Mirror::compare`].
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if either store cannot be read. Returns `InvalidArgument`
    /// if the prefix is invalid, or if `trim_slashes` would give a key an empty or duplicate name in the target. Unlike
    /// a run, a preview does not detect whether the source and the target overlap.
    pub fn preview(&self) -> impl Future<Output = Result<MirrorPreview<'_>>> + Send {
        MirrorPreview::new(&self.route, &self.route.from, None, self.settings.skip_leased)
    }
}

/// Selects the target keys that a comparison must neither delete nor overwrite.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protected {
    Foreign,
    All,
}

impl<'a> MirrorPreview<'a> {
    /// Compares the target with `from`, which is the source's handle or a snapshot of it.
    pub(super) async fn new(
        route: &'a Route,
        from: &'a dyn Kvdb,
        at: Option<Revision>,
        skips_leased: bool,
    ) -> Result<Self> {
        let Route { to, prefix, .. } = route;
        let kept = to.engine().peek(&to.engine().note_key(RECIPE, prefix)?).await?;
        let own = kept.and_then(|(kept, written)| Some(route.position(&kept)?.own(written)));
        let mut names = Names::read(route, from, at, skips_leased).await?;
        names.read_copies(route, "").await?;
        Ok(Self {
            source: Sorted::new(from, &route.directory(), None, at)?,
            target: Sorted::new(to, &route.directory(), None, None)?,
            own: own.unwrap_or(Revision::ZERO),
            leased: Leased::new(skips_leased),
            names,
            target_info: to.info(),
        })
    }

    /// Fails if a comparison would delete or overwrite keys that others wrote to the target.
    pub(super) async fn check(route: &'a Route, skips_leased: bool) -> Result<()> {
        let preview = Self::new(route, &route.from, None, skips_leased).await?;
        if preview.names.folder().is_none() && !has_keys_after(route, preview.own).await? {
            return Ok(());
        }
        match preview.damage(Protected::Foreign).await? {
            Some(damage) => Err(Error::new(ErrorKind::NotEmpty, damage)),
            None => Ok(()),
        }
    }

    /// Describes the protected keys that a comparison would delete or overwrite, if there are any.
    pub(super) async fn damage(mut self, protected: Protected) -> Result<Option<String>> {
        /// The maximum number of keys to name in the error.
        const NAMED: usize = 3;
        // Leave the warning about skipped keys to the comparison that follows.
        self.names.silence();
        let mut deleted = 0_u64;
        let mut overwritten = 0_u64;
        let mut named = Vec::new();
        while let Some(change) = self.next().await? {
            if change.action == MirrorAction::Create || (protected == Protected::Foreign && !change.foreign) {
                continue;
            }
            *(if change.action == MirrorAction::Delete { &mut deleted } else { &mut overwritten }) += 1;
            if named.len() < NAMED {
                named.push(format!("`{}`", key_text::escape(&change.key)));
            }
        }
        if named.is_empty() {
            return Ok(None);
        }
        let named = named.join(", ");
        let keys = if protected == Protected::Foreign { "keys that others wrote to the target" } else { "keys" };
        Ok(Some(format!("the mirror would delete {deleted} and overwrite {overwritten} {keys}, such as {named}")))
    }

    /// Returns the next change, or `None` once all keys have been compared.
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if either store cannot be listed. You can call this
    /// method again to continue after the last key that was compared.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If you drop the future, no change is lost.
    pub async fn next(&mut self) -> Result<Option<MirrorChange>> {
        while let Some(side) = next(&mut self.source, &mut self.target).await? {
            let Some(side) = self.leased.filter(side).and_then(|side| self.names.pair_up(side)) else { continue };
            let (pair, action) = match side {
                Side::Both(ours, theirs) if is_same(&ours, &theirs) => continue,
                Side::Left(pair) => (pair, MirrorAction::Create),
                Side::Both(_, theirs) => (theirs, MirrorAction::Overwrite),
                Side::Right(pair) => (pair, MirrorAction::Delete),
            };
            let key = self.target_info.stored_name(&pair.key).into_owned();
            // Earlier comparisons may not have covered the name of the folder key, which lies outside the directory.
            let is_unchecked = pair.modified_index > self.own || self.names.folder() == Some(&key);
            return Ok(Some(MirrorChange { key, action, foreign: action != MirrorAction::Create && is_unchecked }));
        }
        Ok(None)
    }
}

/// Returns whether any target key was written after `revision`. Usually none was, so the caller can skip the preview.
async fn has_keys_after(route: &Route, revision: Revision) -> Result<bool> {
    let mut target = Sorted::new(&route.to, &route.directory(), None, None)?;
    while let Some(pair) = target.pop().await? {
        if pair.modified_index > revision {
            return Ok(true);
        }
    }
    Ok(false)
}

impl fmt::Debug for MirrorPreview<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorPreview").field("own", &self.own).finish_non_exhaustive()
    }
}
