//! A preview of the changes that a comparison would make in the target.

use std::fmt;

use super::Mirror;
use super::batch::is_same;
use super::leased::Leased;
use super::position::Position;
use super::target::RECIPE;
use crate::recipes::sorted::{Side, Sorted, next};
use crate::{Error, ErrorKind, Handle, Result, Revision, key_text};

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
    /// The revision of this mirror's last commit to the target. Zero if there was none.
    own: Revision,
    leased: Leased,
}

/// A key of the target that a mirror would change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorChange {
    /// The key.
    pub key: String,
    /// The action.
    pub action: MirrorAction,
    /// Whether a value would be lost that somebody else wrote: after the last commit of this mirror, or at any time if it
    /// never ran.
    pub foreign: bool,
}

/// An action of a mirror on a key of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorAction {
    /// Writes a key that the target does not have.
    Create,
    /// Writes a key that has another value in the target.
    Overwrite,
    /// Deletes a key that the source does not have.
    Delete,
}

impl Mirror {
    /// Compares both stores and returns the differences. It changes nothing, takes no lock and stores no position. A run that
    /// continues from its position changes at most some of these keys, unless [`Mirror::compare`] is set.
    ///
    /// # Errors
    /// `InvalidArgument` for a prefix that no key can have; those of a read.
    pub fn preview(&self) -> impl Future<Output = Result<MirrorPreview<'_>>> + Send {
        MirrorPreview::new(&self.from, &self.to, &self.prefix, &self.source, self.leased.skips)
    }
}

impl<'a> MirrorPreview<'a> {
    /// `source` is the identity of the source in the position.
    async fn new(from: &'a Handle, to: &'a Handle, prefix: &str, source: &str, skips_leased: bool) -> Result<Self> {
        let kept = to.engine().peek(&to.engine().note_key(RECIPE, prefix)?).await?;
        let ours = kept.filter(|(kept, _)| Position::read(kept, source).is_some());
        let (source, target) = (Sorted::new(from, prefix, None, None)?, Sorted::new(to, prefix, None, None)?);
        Ok(Self {
            source,
            target,
            own: ours.map_or(Revision::ZERO, |(_, written)| written),
            leased: Leased::new(skips_leased),
        })
    }

    /// Fails if a comparison would delete or overwrite keys that others wrote to the target.
    pub(super) async fn check(
        from: &'a Handle,
        to: &'a Handle,
        prefix: &str,
        source: &str,
        skips_leased: bool,
    ) -> Result<()> {
        /// The most keys that the error names.
        const NAMED: usize = 3;
        if !Self::new(from, to, prefix, source, skips_leased).await?.has_foreign().await? {
            return Ok(());
        }
        let mut preview = Self::new(from, to, prefix, source, skips_leased).await?;
        let (mut deleted, mut overwritten, mut named) = (0_u64, 0_u64, Vec::new());
        while let Some(change) = preview.next().await? {
            if !change.foreign {
                continue;
            }
            *(if change.action == MirrorAction::Delete { &mut deleted } else { &mut overwritten }) += 1;
            if named.len() < NAMED {
                named.push(format!("`{}`", key_text::escape(&change.key)));
            }
        }
        if named.is_empty() {
            return Ok(());
        }
        let named = named.join(", ");
        let message = format!(
            "the mirror would delete {deleted} and overwrite {overwritten} keys that others wrote to the target, such as {named}"
        );
        Err(Error::new(ErrorKind::NotEmpty, message))
    }

    /// Returns the next key that would change, or `None` if all keys were compared.
    ///
    /// # Errors
    /// The errors of a list.
    ///
    /// # Cancel safety
    /// If the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Result<Option<MirrorChange>> {
        while let Some(side) = next(&mut self.source, &mut self.target).await? {
            let Some(side) = self.leased.filter(side) else { continue };
            let (pair, action) = match side {
                Side::Both(ours, theirs) if is_same(&ours, &theirs) => continue,
                Side::Left(pair) => (pair, MirrorAction::Create),
                Side::Both(_, theirs) => (theirs, MirrorAction::Overwrite),
                Side::Right(pair) => (pair, MirrorAction::Delete),
            };
            let foreign = action != MirrorAction::Create && pair.modified_index > self.own;
            return Ok(Some(MirrorChange { key: pair.key, action, foreign }));
        }
        Ok(None)
    }

    /// Returns whether others wrote any key of the target. It reads only the target: usually there is no such key, and the
    /// source is not read twice.
    async fn has_foreign(&mut self) -> Result<bool> {
        while self.target.peek().await?.is_some() {
            if self.target.take().is_some_and(|pair| pair.modified_index > self.own) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl fmt::Debug for MirrorPreview<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorPreview").field("own", &self.own).finish_non_exhaustive()
    }
}
