//! A preview of the changes that a comparison would make in the target.

use std::collections::BTreeSet;

use kvdb_core::for_recipes::is_job_claim;
use kvdb_core::{Info, KvPair, Kvdb as _, Result, Revision, Snapshot};

use super::Mirror;
use super::expiring::{check_expiries, leased_pairs};
use super::leased::{Leased, Policy, is_same};
use super::names::Names;
use super::revisions::Revisions;
use super::route::Route;
use crate::sorted::{Side, Sorted, next};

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
#[derive(derive_more::Debug)]
#[debug("MirrorPreview {{ .. }}")]
pub struct MirrorPreview<'a> {
    source: Sorted<'a>,
    target: Sorted<'a>,
    /// The revisions at which the mirror's copies were written.
    own: Revisions,
    pub(super) leased: Leased,
    /// The revisions of other writers' keys that need no change, but must not count as copies.
    pub(super) spared: BTreeSet<Revision>,
    pub(super) names: Names,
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
    /// Whether the change would destroy a value that this mirror has neither written nor found equal to the source's.
    /// The mirror makes such a change only if you set [`Mirror::delete`].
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
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if either store cannot be read. Returns `InvalidArgument`
    /// if the prefix is invalid, if the copy of a leased key could not expire, or if `trim_slashes` would give a key an
    /// empty or duplicate name in the target. Unlike a run, a preview does not detect whether the source and the target overlap.
    pub fn preview(&self) -> impl Future<Output = Result<MirrorPreview<'_>>> + Send {
        let route = &self.route;
        let policy = Policy::of(&self.settings);
        async move {
            if policy == Policy::Expire {
                check_expiries(route, &mut leased_pairs(route, None).await?).await?;
            }
            let own = route.stored().await?.map(|stored| stored.ownership.own().clone());
            MirrorPreview::new(route, own.unwrap_or_default(), None, None, policy).await
        }
    }
}

/// A change, with the pairs that cause it.
pub(super) struct Difference {
    pub(super) change: MirrorChange,
    pub(super) source: Option<KvPair>,
    pub(super) target: Option<KvPair>,
}

impl<'a> MirrorPreview<'a> {
    /// Compares the target with `snapshot` if there is one, and otherwise with the source at the revision `at` or now.
    pub(super) async fn new(
        route: &'a Route,
        own: Revisions,
        snapshot: Option<&'a Snapshot>,
        at: Option<Revision>,
        policy: Policy,
    ) -> Result<Self> {
        let mut names = Names::read(route, route.list_source(snapshot, at), policy == Policy::Skip).await?;
        names.read_copies(route, "").await?;
        Ok(Self {
            source: route.list_source(snapshot, at),
            target: route.list_target(),
            own,
            leased: Leased::new(policy),
            spared: BTreeSet::new(),
            names,
            target_info: route.to.info(),
        })
    }

    /// Returns the next change, or `None` once all keys have been compared.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if either store cannot be listed. You can call this
    /// method again to continue after the last key that was compared.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If you drop the future, no change is lost.
    pub async fn next(&mut self) -> Result<Option<MirrorChange>> {
        Ok(self.next_difference().await?.map(|difference| difference.change))
    }

    pub(super) async fn next_difference(&mut self) -> Result<Option<Difference>> {
        while let Some(side) = next(&mut self.source, &mut self.target).await? {
            let is_leased = matches!(&side, Side::Left(ours) | Side::Both(ours, _) if ours.is_leased());
            let is_expiring = is_leased && self.leased.policy == Policy::Expire;
            let is_renewed = is_leased && self.leased.policy == Policy::Renew;
            let side = if is_expiring || is_renewed { Some(side) } else { self.leased.filter(side) };
            let Some(side) = side.and_then(|side| self.names.pair_up(side)) else { continue };
            return Ok(Some(match side {
                Side::Left(ours) if is_expiring && is_job_claim(&ours.key) => continue,
                Side::Both(ours, theirs) if is_expiring && ours.value == theirs.value => {
                    if self.spare(&theirs) || theirs.is_leased() {
                        continue;
                    }
                    self.replacing(theirs, Some(ours))
                }
                Side::Both(ours, theirs) if is_renewed && ours.value == theirs.value => continue,
                Side::Right(theirs) if theirs.is_leased() && self.leased.skips() => {
                    self.spare(&theirs);
                    continue;
                }
                Side::Both(ours, theirs) if is_same(&ours, &theirs) => continue,
                Side::Left(ours) => {
                    let key = self.target_info.stored_name(&ours.key).into_owned();
                    let change = MirrorChange { key, action: MirrorAction::Create, foreign: false };
                    Difference { change, source: Some(ours), target: None }
                }
                Side::Both(ours, theirs) => self.replacing(theirs, Some(ours)),
                Side::Right(theirs) => self.replacing(theirs, None),
            }));
        }
        Ok(None)
    }

    /// Returns whether another writer wrote this key of the target, and remembers it if so.
    fn spare(&mut self, target: &KvPair) -> bool {
        let is_foreign = !self.own.contains(target.modified_index);
        self.spared.extend(is_foreign.then_some(target.modified_index));
        is_foreign
    }

    fn replacing(&self, target: KvPair, source: Option<KvPair>) -> Difference {
        let key = self.target_info.stored_name(&target.key).into_owned();
        let action = if source.is_some() { MirrorAction::Overwrite } else { MirrorAction::Delete };
        // Earlier comparisons may not have covered the name of the folder key, which lies outside the directory.
        let foreign = !self.own.contains(target.modified_index) || self.names.folder() == Some(&key);
        Difference { change: MirrorChange { key, action, foreign }, source, target: Some(target) }
    }
}
