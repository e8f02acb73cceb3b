//! One run of a mirror. It retries after outages, holds the lock, and makes passes over the source.

use std::time::Duration;

use tokio::time::Instant;

use super::decision::{Decision, Facts, Stored, decide};
use super::follow::present;
use super::leased::Leased;
use super::position::Position;
use super::route::Route;
use super::target::Target;
use super::{Mirror, MirrorProgress, MirrorReason, MirrorStage, OnProgress, Settings};
use crate::engine::for_recipes::Deadline;
use crate::{Error, ErrorKind, Kvdb, LockGuard, LockLayout, LockOptions, Result, Retry};

/// How long the lock outlives a crash, if the target grants it.
const TTL: Duration = Duration::from_secs(5);
/// How long a store may be unreachable.
const PATIENCE: Duration = Duration::from_secs(60);
/// After both stores were reachable for this long, the next failure counts as a new outage.
const STEADY: Duration = Duration::from_secs(10);

pub(super) struct Run {
    pub(super) route: Route,
    pub(super) settings: Settings,
    on_progress: Option<OnProgress>,
    pub(super) leased: Leased,
    /// Whether the source had a key when the run began, or may be empty.
    is_checked: bool,
    /// Why the next pass must compare all keys, whatever the position is.
    pub(super) pending_comparison: Option<MirrorReason>,
    /// Whether this run began a copy at the first key. Its result is as new as the run.
    pub(super) is_whole: bool,
    /// Since when the source is being followed.
    pub(super) following: Option<Instant>,
    pub(super) progress: MirrorProgress,
}

impl Run {
    pub(super) fn new(Mirror { route, settings, on_progress }: Mirror) -> Self {
        Self {
            leased: Leased::new(settings.skip_leased),
            pending_comparison: settings.compare.then_some(MirrorReason::Asked),
            route,
            settings,
            on_progress,
            is_checked: false,
            is_whole: false,
            following: None,
            progress: MirrorProgress::default(),
        }
    }

    pub(super) async fn retry_until_done(mut self) -> Result<MirrorProgress> {
        let mut patience = Deadline::new(PATIENCE);
        loop {
            let before = self.progress.clone();
            self.following = None;
            match self.lock_and_mirror().await {
                Ok(()) => return Ok(self.progress),
                Err(error) if can_continue(&error) => {
                    if self.progress != before || self.following.is_some_and(|since| since.elapsed() > STEADY) {
                        patience = patience.renewed();
                    }
                    tracing::warn!(%error, "the mirror failed; it continues from its position");
                    patience.pause(error).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Takes the lock, and mirrors while it is held.
    async fn lock_and_mirror(&mut self) -> Result<()> {
        if !self.settings.delete && !self.is_checked {
            if self.route.is_source_empty().await? && !self.route.is_target_empty().await? {
                return Err(Self::source_is_empty(&self.route.prefix));
            }
            self.is_checked = true;
        }
        let lock = self.acquire_lock().await?;
        let done = self.mirror_while_locked(&lock).await;
        // A lock that cannot be released now ends with its lease.
        let released = lock.release().await;
        done?;
        if let Err(error) = released {
            tracing::debug!(%error, "the lock of the mirror was not released; it ends with its lease");
        }
        Ok(())
    }

    pub(super) fn source_is_empty(prefix: &str) -> Error {
        let message = "the source has no key, and the target would lose all of its keys";
        Error::new(ErrorKind::NotEmpty, message).with_key(prefix)
    }

    async fn acquire_lock(&mut self) -> Result<LockGuard> {
        let limits = self.route.to.limits();
        let ttl = self.settings.ttl.unwrap_or(limits.nearest_ttl(TTL));
        let delay = self.route.to.engine().recovery().map_or(Duration::ZERO, |recovery| recovery.delay);
        let wait =
            self.settings.wait.unwrap_or(ttl.saturating_add(delay).saturating_mul(2).saturating_add(limits.ttl_slack));
        let name = Target::lock_name(&self.route.prefix);
        let options = |wait| LockOptions {
            // Every write of a mirror carries the fence.
            skips_delay: true,
            id: self.settings.id.clone(),
            wait: Some(wait),
            ttl: Some(ttl),
            // There is no limit to how long a mirror runs.
            hold: Some(Duration::ZERO),
            // The lock must not be among the mirrored data.
            layout: Some(LockLayout::Kvdb),
            ..LockOptions::default()
        };
        match self.route.to.lock_opts(&name, options(Duration::ZERO)).await {
            Err(error) if !wait.is_zero() => {
                let ErrorKind::LockTimeout { holder } = error.kind() else { return Err(error) };
                let options = options(wait);
                self.enter(MirrorStage::Waiting { holder: holder.clone() });
                self.route.to.lock_opts(&name, options).await
            }
            taken => taken,
        }
    }

    async fn mirror_while_locked(&mut self, lock: &LockGuard) -> Result<()> {
        let mut target = Target::new(&self.route, lock.fence())?;
        if self.route.from.engine().overlaps(self.route.to.engine(), &self.route.directory())?
            && target.is_same_store(&self.route.from).await?
        {
            let message = "source and target are the same keys of one store; mirror to another domain or store";
            return Err(Error::invalid(message));
        }
        loop {
            match self.pass(&mut target, lock).await {
                Err(Stop::Compare(reason)) => self.pending_comparison = Some(reason),
                Err(Stop::Failed(error)) => return Err(error),
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Mirrors from the stored position on, or from the first key.
    async fn pass(&mut self, target: &mut Target, lock: &LockGuard) -> Result<(), Stop> {
        let stored = target.read_position().await?;
        let position = stored.as_ref().and_then(|stored| self.route.position(stored));
        let facts = self.gather_facts(stored.is_some(), position.as_ref()).await?;
        let (position, snapshot) = match decide(facts) {
            Decision::Refuse(message) => return Err(Error::new(ErrorKind::NotEmpty, message).into()),
            Decision::Compare(reason) => self.copy(target, None, reason).await?,
            Decision::Resume(begun) if begun.copied.is_some() => {
                self.copy(target, Some(self.route.upgrade(begun)), MirrorReason::Resumed).await?
            }
            Decision::Resume(position) => {
                let upgraded = self.route.upgrade(position);
                if position.is_from_older_release() {
                    target.amend(&upgraded).await?;
                }
                (upgraded, None)
            }
        };
        self.follow(target, position, snapshot, lock).await
    }

    async fn gather_facts<'a>(&mut self, is_stored: bool, position: Option<&'a Position>) -> Result<Facts<'a>> {
        let mut facts = Facts {
            stored: if is_stored { Stored::OtherSource } else { Stored::Nothing },
            pending_comparison: self.pending_comparison,
            may_delete: self.settings.delete,
            source_has_history: self.route.source_has_history(),
            target_trims: self.route.target_trims(),
            ..Facts::default()
        };
        let Some(position) = position else { return Ok(facts) };
        facts.stored = Stored::Position(position);
        if facts.source_has_history {
            let copied = position.revision;
            let now = present(&self.route.from, &self.route.prefix).await?;
            facts.loss = (copied > now).then(|| format!("the source went back from revision {copied} to {now}"));
            facts.is_target_empty = self.route.is_target_empty().await?;
        }
        Ok(facts)
    }

    pub(super) fn enter(&mut self, stage: MirrorStage) {
        self.progress.stage = stage;
        self.report();
    }

    pub(super) fn report(&mut self) {
        self.progress.leased = self.leased.count();
        if let Some(callback) = &mut self.on_progress {
            callback(&self.progress);
        }
    }
}

/// Why a pass over the source ended.
pub(super) enum Stop {
    /// The source cannot be followed from the position: all keys must be compared.
    Compare(MirrorReason),
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Converts an error of the source. A gap in its history leads to a comparison.
pub(super) fn compare_on_gap(error: Error) -> Stop {
    match error.kind() {
        ErrorKind::Compacted { .. } => Stop::Compare(MirrorReason::Compacted),
        ErrorKind::FutureRevision { .. } => Stop::Compare(MirrorReason::Restored),
        _ => Stop::Failed(error),
    }
}

/// Converts an error in reading the source's names at a past revision. A clash may have been resolved since then.
pub(super) fn compare_on_clash(error: Error) -> Stop {
    if error == ErrorKind::InvalidArgument { Stop::Compare(MirrorReason::NameClash) } else { compare_on_gap(error) }
}

/// Returns whether the mirror can continue from its position. The position shows whether a failed write was applied.
fn can_continue(error: &Error) -> bool {
    let changed = matches!(error.kind(), ErrorKind::LockLost | ErrorKind::Modified | ErrorKind::AlreadyExists);
    let has_waited = matches!(error.kind(), ErrorKind::LockTimeout { .. });
    changed || *error.kind() == ErrorKind::Timeout || (error.retry() != Retry::Never && !has_waited)
}
