//! Compares all keys of both stores and writes the differences.

use super::batch::{Batch, is_same};
use super::decision::Refusal;
use super::names::Names;
use super::position::Position;
use super::preview::Protected;
use super::route::Route;
use super::run::{Run, Stop, stop_for_names_error, stop_for_source_error};
use super::target::Target;
use super::{MirrorPreview, MirrorReason, MirrorStage};
use crate::recipes::sorted::{Side, Sorted, next};
use crate::{Kvdb, Result, Revision, Snapshot};

/// After this many unchanged keys, the position is saved even if there is nothing to copy.
const SAME: u64 = 5_000;

pub(super) struct Comparison<'a> {
    pub(super) reason: MirrorReason,
    /// The position of an interrupted copy. Without it, the comparison starts at the first key.
    pub(super) begun: Option<Position>,
    /// The revision of the stored position, unless the source is already known to have lost data since then.
    pub(super) intact_at: Option<Revision>,
    /// If set, the comparison may only create keys, and this is the reason.
    pub(super) refusal: Option<&'a Refusal>,
}

impl Run {
    /// Makes the target equal to the source at one revision. Returns the position from which to follow the source,
    /// along with the copied snapshot if the source has no history.
    pub(super) async fn copy(
        &mut self,
        target: &mut Target,
        comparison: Comparison<'_>,
    ) -> Result<(Position, Option<Snapshot>), Stop> {
        let Comparison { reason, begun, intact_at, refusal } = comparison;
        if !self.settings.delete && refusal.is_none() {
            MirrorPreview::check(&self.route, self.leased.skips).await?;
        }
        self.enter(MirrorStage::Copying(reason));
        let Route { from, to, .. } = self.route.clone();
        let prefix = self.route.directory();
        let snapshot = match self.route.source_has_history() {
            true => None,
            false => Some(from.snapshot_opts(&[&prefix], crate::SnapshotOptions::default()).await?),
        };
        let after = begun.as_ref().and_then(|begun| begun.copied.clone()).filter(|key| !key.is_empty());
        let mut source = match &snapshot {
            Some(snapshot) => Sorted::new(snapshot, &prefix, after.clone(), None)?,
            None => Sorted::new(&from, &prefix, after.clone(), begun.as_ref().map(|begun| begun.revision))?,
        };
        let mut present = Sorted::new(&to, &prefix, after.clone(), None)?;
        let is_empty = source.peek().await.map_err(stop_for_source_error)?.is_none();
        if let Some(revision) = intact_at {
            self.check_source(revision).await?;
        }
        if let Some(refusal) = refusal {
            // Preview the same state that will be copied, not a later one.
            let preview = match &snapshot {
                Some(snapshot) => MirrorPreview::new(&self.route, snapshot, None, self.leased.skips),
                None => MirrorPreview::new(&self.route, &from, Some(source.revision()), self.leased.skips),
            };
            let damage = async { preview.await?.damage(Protected::All).await };
            if let Some(damage) = damage.await.map_err(stop_for_source_error)? {
                return Err(refusal.error(&damage).into());
            }
        }
        // The source had keys when the run began. It may have lost its data since.
        if is_empty && begun.is_none() && !self.settings.delete && present.peek().await?.is_some() {
            return Err(Self::source_is_empty(&self.route.prefix).into());
        }
        if snapshot.is_none() {
            source.pin();
        }
        self.progress.revision = snapshot.as_ref().map_or(source.revision(), Snapshot::revision);
        let names = self.names(snapshot.as_ref(), self.progress.revision).await;
        let mut names = names.map_err(if begun.is_some() { stop_for_names_error } else { stop_for_source_error })?;
        names.read_copies(&self.route, after.as_deref().unwrap_or_default()).await?;
        if self.settings.counted {
            self.progress.total = Some(source.count().await.map_err(stop_for_source_error)?);
        }
        let is_resumed = begun.is_some();
        let mut position = match begun {
            Some(begun) => begun,
            None => {
                let position = self.route.begin(self.progress.revision);
                // Save the position first, so that a restart resumes this copy rather than an older position.
                target.begin(&position).await?;
                self.report();
                self.is_whole = true;
                position
            }
        };
        self.pending_comparison = None;
        let (mut batch, mut same) = (Batch::default(), 0);
        loop {
            // Read the source separately, because its errors are handled differently from the target's.
            source.peek().await.map_err(stop_for_source_error)?;
            let Some(side) = next(&mut source, &mut present).await? else { break };
            self.progress.read += u64::from(!matches!(side, Side::Right(_)));
            let Some(side) = self.leased.filter(side).and_then(|side| names.pair_up(side)) else { continue };
            let (key, change) = match side {
                // Copying the key again records that it is the mirror's own.
                Side::Both(ours, theirs) if is_resumed && target.may_lack_position(&theirs) => {
                    (ours.key, Some(Some(ours.value)))
                }
                Side::Both(ours, theirs) if is_same(&ours, &theirs) => (ours.key, None),
                Side::Left(pair) | Side::Both(pair, _) => (pair.key, Some(Some(pair.value))),
                Side::Right(pair) => (pair.key, Some(None)),
            };
            let more = match change {
                Some(value) => Batch::of(key.clone(), value, target.room()),
                None => Batch::default(),
            };
            same += u64::from(more.is_empty());
            let full = batch.merge(more, target.room()).err();
            if full.is_some() || same >= SAME || !batch.fits(target.room()) {
                self.write(target, &batch, &position).await?;
                (batch, same) = (full.unwrap_or_default(), 0);
            }
            position.copied = Some(key);
        }
        position.copied = None;
        self.write(target, &batch, &position).await?;
        Ok((position, snapshot))
    }

    /// Reads the source's key names from `snapshot` if there is one, and otherwise at `revision`.
    pub(super) async fn names(&mut self, snapshot: Option<&Snapshot>, revision: Revision) -> Result<Names> {
        match snapshot {
            Some(snapshot) => Names::read(&self.route, snapshot, None, self.leased.skips).await,
            None => Names::read(&self.route, &self.route.from, Some(revision), self.leased.skips).await,
        }
    }
}
