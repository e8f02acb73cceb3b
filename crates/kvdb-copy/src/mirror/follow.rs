//! Follows the source's changes. Each portion, a set of complete source transactions, is committed together with its
//! position.

use std::time::Duration;

use kvdb_core::for_recipes::{cannot_expire, with};
use kvdb_core::{
    Capabilities, Error, ErrorKind, Handle, Kvdb, ListOptions, LockGuard, Refusal, Result, Revision, Snapshot,
    WatchOptions, WatchStart,
};
use tokio::time::Instant;

use super::batch::Batch;
use super::expiring::CURE;
use super::position::{Position, Witness};
use super::run::{Run, Stop, stop_for_names_error, stop_for_source_error};
use super::tail::Tail;
use super::target::Target;
use super::{MirrorReason, MirrorStage, loss, two_way};

/// How often the position is saved while all changes are outside the mirrored directory. This must be shorter than the
/// time for which stores retain history (minutes), yet long enough that the writes are negligible.
const IDLE_POSITION_INTERVAL: Duration = Duration::from_secs(10);

impl Run {
    /// Applies the source's changes after `position`. With `once`, stops at the source's current revision, and returns
    /// the position there.
    pub(super) async fn follow(
        &mut self,
        target: &mut Target,
        mut position: Position,
        snapshot: Option<Snapshot>,
        lock: &LockGuard,
    ) -> Result<Position, Stop> {
        self.progress.revision = position.revision;
        // This run has just copied every key, which is all that `once` needs. The source may have compacted its history
        // since.
        if self.settings.once && (snapshot.is_some() || self.is_whole) {
            return Ok(position);
        }
        let now = present(&self.route.from, &self.route.prefix).await?;
        if snapshot.is_none() && position.revision > now {
            return Err(Stop::Loss(loss::went_back(position.revision, now)));
        }
        let end = self.settings.once.then_some(now);
        if end.is_some_and(|end| position.revision >= end) {
            return Ok(position);
        }
        let mut names = self.names(snapshot.as_ref(), position.revision).await.map_err(stop_for_names_error)?;
        self.enter(MirrorStage::Following);
        // The source's last write may be to a hidden key and cause no event. Progress events let a `once` run reach
        // that revision.
        let mut options = with!(WatchOptions::default(), progress = true, reports_every_batch = true);
        options.start = snapshot.map_or(WatchStart::After(position.revision), WatchStart::Snapshot);
        let directory = kvdb_core::Target::Tree(&self.route.prefix);
        let watch = self.route.from.watch_opts(directory, options).await.map_err(stop_for_source_error)?;
        self.check_source(loss::Progress::of(&position)).await?;
        self.following = Some(Instant::now());
        let ordered = self.route.from.capabilities().contains(Capabilities::ORDERED_UPDATES);
        let mut tail = Tail::new(watch, ordered, &target.room);
        let mut kept = Instant::now();
        let mut newest = position.newest.clone();
        loop {
            let portion = tokio::select! {
                biased;
                error = lock.lost() => return Err(error.into()),
                portion = tail.next(&mut self.leased) => portion.map_err(stop_for_source_error)?,
            };
            if std::mem::take(&mut tail.has_resynced) {
                self.check_source(loss::Progress { copied: self.progress.revision, ..loss::Progress::of(&position) })
                    .await?;
            }
            // Only a restore makes a watch deliver a write that is older than its position.
            if portion.oldest_put.is_some_and(|oldest| oldest <= self.progress.revision) {
                return Err(Stop::Loss(loss::other_history(self.progress.revision)));
            }
            if let Some(event) = &portion.newest {
                newest = Witness::of(event);
            }
            self.progress.read += portion.read;
            let reached = portion.reached.max(self.progress.revision);
            let done = end.is_some_and(|end| reached >= end);
            let batch = names.translate(portion.batch, &target.room).ok_or(Stop::Compare(MirrorReason::NameClash))?;
            let mut parts = batch.parts(&target.room).into_iter().peekable();
            while let Some(part) = parts.next() {
                if parts.peek().is_none() {
                    if part.is_empty() && !done && kept.elapsed() < IDLE_POSITION_INTERVAL {
                        break;
                    }
                    position.revision = reached;
                    position.newest.clone_from(&newest);
                    kept = Instant::now();
                }
                // If a transaction is too large for one commit, only its last part changes the position.
                match self.commit(target, part, &position).await {
                    // The source may have changed or deleted the conflicting key since, which only a comparison shows.
                    Err(error) if error == ErrorKind::NotEmpty => {
                        two_way::refuse(&self.route).await?;
                        return Err(Stop::Compare(MirrorReason::TargetChanged));
                    }
                    Err(error) if error.refusal() == Some(&Refusal::CannotExpire) => {
                        return Err(Stop::Compare(MirrorReason::TargetChanged));
                    }
                    committed => committed?,
                }
                self.tidy(target).await?;
            }
            self.progress.revision = reached;
            self.report();
            if done {
                return Ok(position);
            }
        }
    }

    /// Commits a batch with a position, and keeps the copies apart from other writers' keys.
    pub(super) async fn write(&mut self, target: &mut Target, batch: Batch, position: &Position) -> Result<(), Stop> {
        self.commit(target, batch, position).await?;
        self.tidy(target).await
    }

    /// Commits a batch with a position, and adds it to the progress.
    async fn commit(&mut self, target: &mut Target, mut batch: Batch, position: &Position) -> Result<()> {
        self.copy_leases.attach(&mut batch).await?;
        if batch.is_large(&target.room) {
            self.copy_leases.note_backlog();
        }
        let position = Position { omits_leased: self.leased.omits_leased(), ..position.clone() };
        match target.commit(&mut batch, &position).await {
            Err(error) if error == ErrorKind::LeaseNotFound => return Err(self.copy_leases.expired()),
            Err(error) if matches!(error.kind(), ErrorKind::NotEmpty | ErrorKind::InvalidArgument) => {
                let parent = self.copy_leases.leased_parent(&batch).await;
                return Err(
                    parent.map_or(error, |key| cannot_expire(&key, "a znode with children cannot be ephemeral", CURE))
                );
            }
            committed => committed?,
        }
        let (copied, deleted, bytes) = batch.counts();
        self.progress.copied += copied;
        self.progress.deleted += deleted;
        self.progress.bytes += bytes;
        self.report();
        Ok(())
    }

    async fn tidy(&mut self, target: &mut Target) -> Result<(), Stop> {
        if target.tidy().await? {
            return Ok(());
        }
        if self.settings.delete {
            return Err(Stop::Compare(MirrorReason::TargetChanged));
        }
        let reason = "others have written too many keys among the copies for the mirror to keep them apart";
        let advice = "give the mirror its own directory, or check their keys with `preview()` and remove them with \
                      `compare()` and `delete()`";
        Err(Error::new(ErrorKind::NotEmpty, reason).refused(Refusal::TooManyForeignKeys, advice).into())
    }
}

/// Returns the current revision of the source.
pub(super) async fn present(from: &Handle, prefix: &str) -> Result<Revision> {
    let options = with!(ListOptions::default(), keys_only = true, limit = Some(1));
    let page = from.list_opts(kvdb_core::Target::Tree(prefix), options).await?.next().await.transpose()?;
    Ok(page.map(|page| page.revision).unwrap_or_default())
}
