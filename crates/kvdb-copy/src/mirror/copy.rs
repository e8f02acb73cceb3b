//! Compares all keys of both stores and writes the differences.

use kvdb_core::backend::details;
use kvdb_core::for_recipes::Value;
use kvdb_core::{Error, ErrorKind, Handle, KvPair, Kvdb, KvdbExt as _, Result, Revision, Snapshot};

use super::assessment::{Assessment, Expectation};
use super::batch::Batch;
use super::decision::Refusal;
use super::leased::is_same;
use super::names::Names;
use super::position::{Position, Witness};
use super::run::{Run, Stop, stop_for_names_error, stop_for_source_error};
use super::target::Target;
use super::{MirrorPreview, MirrorReason, MirrorStage};
use crate::sorted::{Side, next};

/// After this many unchanged keys, the position is saved even if there is nothing to copy.
const UNCHANGED_KEYS_PER_POSITION: u64 = 5_000;

pub(super) struct Comparison<'a> {
    pub(super) reason: MirrorReason,
    /// The position of an interrupted copy. Without it, the comparison starts at the first key.
    pub(super) begun: Option<Position>,
    /// The revision of the stored position, unless the source is already known to have lost data since then.
    pub(super) intact_at: Option<super::loss::Progress>,
    /// If set, the comparison may only create keys, and this is the reason.
    pub(super) refusal: Option<&'a Refusal>,
    pub(super) expected: Expectation,
}

impl Run {
    /// Gives the target the keys that the source has at one revision. Returns the position from which to follow the source,
    /// along with the copied snapshot if the source has no history.
    pub(super) async fn copy(
        &mut self,
        target: &mut Target,
        comparison: Comparison<'_>,
    ) -> Result<(Position, Option<Snapshot>), Stop> {
        let Comparison { reason, begun, intact_at, refusal, expected } = comparison;
        let route = self.route.clone();
        let from = &route.from;
        let snapshot = match self.route.source_has_history() {
            true => None,
            false => Some(from.snapshot_opts(&[&route.directory()], kvdb_core::SnapshotOptions::default()).await?),
        };
        let after = begun.as_ref().and_then(|begun| begun.copied.clone()).filter(|key| !key.is_empty());
        let mut source =
            route.list_source(snapshot.as_ref(), begun.as_ref().map(|it| it.revision)).after(after.clone());
        let mut present = route.list_target().after(after.clone());
        let is_empty = source.peek().await.map_err(stop_for_source_error)?.is_none();
        if let Some(progress) = intact_at {
            self.check_source(progress).await?;
        }
        if snapshot.is_none() {
            source.pin();
        }
        let revision = snapshot.as_ref().map_or(source.revision(), Snapshot::revision);
        let mut assessment = Assessment::default();
        // The folder key's copy lies outside the directory, so a target that trims is assessed even if that is empty.
        let needs_assessment = begun.is_none() && (self.route.target_trims() || present.peek().await?.is_some());
        if needs_assessment && !self.settings.delete {
            assessment =
                self.assess(target, snapshot.as_ref(), revision, expected).await.map_err(stop_for_source_error)?;
            if assessment.unexplained.is_none() && !self.settings.compare {
                assessment.unexplained.clone_from(&target.position.unexplained);
            } else if !assessment.all.is_empty() && assessment.unexplained != target.position.unexplained {
                target.save_unexplained(assessment.unexplained.clone()).await?;
            }
            self.refuse_damage(&assessment, refusal, is_empty)?;
        }
        self.enter(MirrorStage::Copying(reason));
        self.progress.revision = revision;
        let names = self.names(snapshot.as_ref(), self.progress.revision).await;
        let mut names = names.map_err(if begun.is_some() { stop_for_names_error } else { stop_for_source_error })?;
        names.read_copies(&self.route, after.as_deref().unwrap_or_default()).await?;
        if self.settings.counted {
            self.progress.total = Some(source.count().await.map_err(stop_for_source_error)?);
        }
        let mut position = match begun {
            Some(begun) => begun,
            None => {
                let mut position = self.route.begin(self.progress.revision);
                position.is_unassessed = needs_assessment && self.settings.delete;
                // Save the position first, so that a restart resumes this copy rather than an older position.
                target.adopt(&assessment.foreign_revisions);
                target.commit(&mut Batch::default(), &position).await?;
                self.report();
                self.is_whole = true;
                self.leased.begin(true);
                position
            }
        };
        self.pending_comparison = None;
        let mut batch = Batch::default();
        let mut same = 0;
        let may_hide_keys = from.info().has_detail(details::MAY_HIDE_KEYS);
        let mut unlisted = Vec::new();
        // If the interrupted copy has not recorded the newest of its keys, the newest of all remains unknown.
        let tracks_newest = after.is_none() || position.newest.is_some();
        let mut newest_revision = position.newest.as_ref().map_or(Revision::ZERO, |newest| newest.revision);
        let mut newest: Option<KvPair> = None;
        loop {
            // Read the source separately, because its errors are handled differently from the target's.
            source.peek().await.map_err(stop_for_source_error)?;
            let Some(side) = next(&mut source, &mut present).await? else { break };
            self.progress.read += u64::from(!matches!(side, Side::Right(_)));
            if let Side::Left(ours) | Side::Both(ours, _) = &side
                && tracks_newest
                && ours.modified_index > newest_revision
            {
                newest_revision = ours.modified_index;
                newest = Some(ours.clone());
            }
            let Some(side) = self.leased.filter(side).and_then(|side| names.pair_up(side)) else { continue };
            let (key, change) = match side {
                Side::Both(ours, theirs) if is_same(&ours, &theirs) => (ours.key, None),
                // If another writer has changed the key since the assessment, the commit refuses to overwrite it.
                Side::Both(ours, theirs) => {
                    target.expect(&ours.key, theirs.modified_index);
                    (ours.key, Some(Some(Value::permanent(ours.value))))
                }
                Side::Left(ours) => {
                    target.expect(&ours.key, Revision::ZERO);
                    (ours.key, Some(Some(Value::permanent(ours.value))))
                }
                Side::Right(theirs) if theirs.is_leased() && self.leased.skips() => (theirs.key, None),
                Side::Right(theirs) => {
                    let deletion = target.expect(&theirs.key, theirs.modified_index).then_some(None);
                    if may_hide_keys && deletion.is_some() {
                        unlisted.push(theirs.key.clone());
                    }
                    (theirs.key, deletion)
                }
            };
            let more = match change {
                Some(value) => Batch::of(key.clone(), value, &target.room),
                None => Batch::default(),
            };
            same += u64::from(more.is_empty());
            let full = batch.merge(more, &target.room).err();
            if full.is_some() || same >= UNCHANGED_KEYS_PER_POSITION || !batch.fits(&target.room) {
                position.newest = newest.take().as_ref().map(Witness::of_put).or(position.newest);
                check_readable(from, &mut unlisted).await.map_err(stop_for_source_error)?;
                self.write(target, batch, &position).await?;
                batch = full.unwrap_or_default();
                same = 0;
            }
            position.copied = Some(key);
        }
        position.copied = None;
        position.is_unassessed = false;
        position.newest = newest.as_ref().map(Witness::of_put).or(position.newest);
        check_readable(from, &mut unlisted).await.map_err(stop_for_source_error)?;
        self.write(target, batch, &position).await?;
        Ok((position, snapshot))
    }

    /// Compares the target with `snapshot` if there is one, and otherwise with the source at `revision`.
    pub(super) async fn assess(
        &mut self,
        target: &Target,
        snapshot: Option<&Snapshot>,
        revision: Revision,
        expected: Expectation,
    ) -> Result<Assessment> {
        let preview =
            MirrorPreview::new(&self.route, target.own().clone(), snapshot, Some(revision), self.leased.policy);
        Assessment::of(preview.await?, expected).await
    }

    /// Fails if the comparison would delete or overwrite a key that may exist nowhere else.
    fn refuse_damage(
        &self,
        assessment: &Assessment,
        refusal: Option<&Refusal>,
        is_source_empty: bool,
    ) -> Result<(), Stop> {
        if assessment.all.is_empty() {
            return Ok(());
        }
        if let Some(refusal) = refusal {
            return Err(refusal.error(&assessment.all.describe("keys")).into());
        }
        assessment.foreign.refuse()?;
        if let Some(proof) = &assessment.loss {
            return Err(Stop::Loss(proof.clone()));
        }
        assessment.refuse_unexplained_deletions()?;
        // The source had keys when the run began. It may have lost its data since.
        if is_source_empty { Err(Self::source_is_empty(&self.route.prefix).into()) } else { Ok(()) }
    }

    /// Reads the source's key names from `snapshot` if there is one, and otherwise at `revision`.
    pub(super) async fn names(&mut self, snapshot: Option<&Snapshot>, revision: Revision) -> Result<Names> {
        Names::read(&self.route, self.route.list_source(snapshot, Some(revision)), self.leased.skips()).await
    }
}

/// Fails if the source hides one of these keys, which its listing lacked. Empties `keys`.
async fn check_readable(source: &Handle, keys: &mut Vec<String>) -> Result<()> {
    // The source cannot have a key with an invalid name.
    let is_invalid = |error: &Error| matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::TooLarge { .. });
    let keys = std::mem::take(keys);
    if keys.is_empty() {
        return Ok(());
    }
    match source.get_many(&keys).await {
        Err(error) if is_invalid(&error) => {}
        read => return read.map(drop),
    }
    for key in &keys {
        match source.get(key).await {
            Err(error) if is_invalid(&error) => {}
            read => drop(read?),
        }
    }
    Ok(())
}
