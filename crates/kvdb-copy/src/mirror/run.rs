//! One run of a mirror. It retries after outages, holds the lock, and makes passes over the source.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::for_recipes::{Deadline, with};
use kvdb_core::{Error, ErrorKind, Handle, Kvdb, LockGuard, LockLayout, LockOptions, Result, Retry};
use kvdb_recipes::internal::empty_inbox;
use tokio::time::Instant;

use super::assessment::Expectation;
use super::batch::Batch;
use super::copy::Comparison;
use super::copy_leases::CopyLeases;
use super::decision::{Decision, Facts, Refusal, Stored, decide, expectation, protected_keys};
use super::leased::{Leased, Policy};
use super::loss::Lineage;
use super::position::Position;
use super::route::{Route, StoredPosition};
use super::target::Target;
use super::{Mirror, MirrorProgress, MirrorReason, MirrorStage, OnProgress, Settings, loss, two_way};

/// How long the lock outlives a crash, if the target grants it.
pub(super) const TTL: Duration = Duration::from_secs(5);
/// How long a store may be unreachable.
const LONGEST_OUTAGE: Duration = Duration::from_mins(1);
/// After both stores were reachable for this long, the next failure counts as a new outage.
const STEADY_TIME: Duration = Duration::from_secs(10);
/// How often the source's inbox is emptied.
const INBOX_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Run {
    pub(super) route: Route,
    pub(super) settings: Settings,
    on_progress: Option<OnProgress>,
    pub(super) leased: Leased,
    pub(super) copy_leases: Arc<CopyLeases>,
    /// Whether the check that refuses an empty source has passed.
    is_checked: bool,
    /// Why the next pass must compare all keys, whatever the position is.
    pub(super) pending_comparison: Option<MirrorReason>,
    /// A proof that the source has lost data, kept here until it has been saved in the position.
    unrecorded_loss: Option<String>,
    /// Whether the last check has confirmed that the source has the history that was copied.
    is_source_confirmed: bool,
    has_warned_of_two_way: bool,
    /// Whether this run began a copy at the first key, in which case the copy is no older than the run.
    pub(super) is_whole: bool,
    /// When the mirror started following the source.
    pub(super) following: Option<Instant>,
    pub(super) progress: MirrorProgress,
}

impl Run {
    pub(super) fn new(Mirror { route, settings, on_progress }: Mirror) -> Self {
        Self {
            leased: Leased::new(Policy::of(&settings)),
            copy_leases: Arc::new(CopyLeases::new(&route)),
            pending_comparison: settings.compare.then_some(MirrorReason::Asked),
            route,
            settings,
            on_progress,
            is_checked: false,
            unrecorded_loss: None,
            is_source_confirmed: false,
            has_warned_of_two_way: false,
            is_whole: false,
            following: None,
            progress: MirrorProgress::default(),
        }
    }

    /// Runs the mirror to completion. If an error prevents it from recording that the source has lost data, it reports
    /// the data loss, which matters more than the error.
    pub(super) async fn finish(mut self) -> Result<MirrorProgress> {
        let result = self.retry_until_done().await;
        if let Err(error) = &result
            && *error != ErrorKind::Closed
            && let Some(proof) = self.take_unaccepted_loss()
        {
            let damage = format!("a later run may delete keys, because this one could not record the loss ({error})");
            return Err(Refusal::Loss(proof).error(&damage));
        }
        result
    }

    fn take_unaccepted_loss(&mut self) -> Option<String> {
        self.unrecorded_loss.take().filter(|_| !self.settings.delete)
    }

    async fn retry_until_done(&mut self) -> Result<MirrorProgress> {
        let mut patience = Deadline::new(LONGEST_OUTAGE);
        loop {
            let before = self.progress.clone();
            self.following = None;
            match self.lock_and_mirror().await {
                Ok(()) => return Ok(self.progress.clone()),
                Err(error) if can_continue(&error) => {
                    if self.progress != before || self.following.is_some_and(|since| since.elapsed() > STEADY_TIME) {
                        patience = patience.renewed();
                    }
                    tracing::warn!(%error, "the mirror failed; it continues from its position");
                    // Keep retrying until the data loss is recorded, because a later run might no longer find the proof.
                    let must_continue = self.unrecorded_loss.is_some() && !self.settings.once && !self.settings.delete;
                    match patience.pause(error).await {
                        Err(_) if must_continue => patience = patience.renewed(),
                        paused => paused?,
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Takes the lock, and mirrors while it is held.
    async fn lock_and_mirror(&mut self) -> Result<()> {
        if self.settings.once {
            empty_inbox(&self.route.from, &self.route.directory()).await?;
        }
        if !self.settings.delete && !self.is_checked {
            self.refuse_empty_source().await?;
            self.is_checked = true;
        }
        let lock = self.acquire_lock().await?;
        let copy_leases = Arc::clone(&self.copy_leases);
        let source = self.route.from.clone();
        let directory = self.route.directory();
        let follows_inbox = !self.settings.once && source.engine().inbox().is_some();
        let done = tokio::select! {
            biased;
            never = keep_inbox_empty(&source, &directory), if follows_inbox => never,
            error = copy_leases.maintain() => Err(error),
            done = self.mirror_while_locked(&lock) => done,
        };
        // A lock that cannot be released now ends with its lease.
        let released = lock.release().await;
        done?;
        if let Err(error) = released {
            tracing::debug!(%error, "the lock of the mirror was not released; it ends with its lease");
        }
        Ok(())
    }

    /// Fails if the source is empty but the target has keys to lose. If there is new proof of data loss, this check succeeds, so
    /// that the pass can record the loss before it fails.
    async fn refuse_empty_source(&mut self) -> Result<()> {
        if !self.route.is_source_empty().await? || self.route.is_target_empty().await? {
            return Ok(());
        }
        match self.route.stored().await? {
            Some(stored) if !stored.ownership.has_copies(&self.route).await? => Ok(()),
            Some(StoredPosition { position: Position { loss: Some(proof), .. }, .. }) => {
                Err(Refusal::Loss(proof).error("the target would lose all of its keys"))
            }
            Some(stored) if self.find_loss(&stored.position).await?.is_some() => Ok(()),
            _ => Err(Self::source_is_empty(&self.route.prefix)),
        }
    }

    pub(super) fn source_is_empty(prefix: &str) -> Error {
        let message =
            "the source has no key, and the target would lose all of its keys. If it is the only copy, save it first";
        protected_keys(message).with_key(prefix)
    }

    async fn acquire_lock(&mut self) -> Result<LockGuard> {
        let limits = self.route.to.limits();
        let ttl = self.settings.ttl.unwrap_or(limits.nearest_ttl(TTL));
        let delay = self.route.to.engine().recovery().map_or(Duration::ZERO, |recovery| recovery.delay);
        let wait =
            self.settings.wait.unwrap_or(ttl.saturating_add(delay).saturating_mul(2).saturating_add(limits.ttl_slack));
        let name = Target::lock_name(&self.route.prefix);
        let options = |wait| {
            with!(
                LockOptions::default(),
                // The lock delay is unnecessary, because every write is fenced.
                skips_delay = true,
                id = self.settings.id.clone(),
                wait = Some(wait),
                ttl = Some(ttl),
                // There is no limit to how long a mirror runs.
                hold = Some(Duration::ZERO),
                // The lock must not be among the mirrored data.
                layout = Some(LockLayout::Kvdb)
            )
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
        let mut target = Target::new(&self.route, &self.settings, lock.fence())?;
        // The source shows our lock only if it is the target's store.
        if self.route.from.engine().overlaps(self.route.to.engine(), &self.route.directory())?
            && target.is_locked_in(&self.route.from).await?
        {
            let message = "source and target are the same keys of one store; mirror to another domain or store";
            return Err(Error::invalid(message));
        }
        loop {
            match self.pass(&mut target, lock).await {
                Err(Stop::Compare(reason)) => self.pending_comparison = Some(reason),
                Err(Stop::Loss(proof)) => self.unrecorded_loss = Some(proof),
                Err(Stop::Failed(error)) => return Err(error),
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Makes one pass, which either resumes from the stored position or starts at the first key.
    async fn pass(&mut self, target: &mut Target, lock: &LockGuard) -> Result<(), Stop> {
        let position = target.read_position().await?;
        let omits_leased = position.as_ref().and_then(|position| position.omits_leased);
        self.leased.begin(omits_leased == Some(false));
        if omits_leased == Some(true) && self.leased.policy == Policy::Copy {
            self.pending_comparison.get_or_insert(MirrorReason::LeasedKeys);
        }
        let mut facts = self.gather_facts(target.has_position(), position.as_ref()).await?;
        if let Some(stored) = position.as_ref().filter(|stored| stored.loss != facts.loss) {
            let mut marked = stored.clone();
            marked.loss.clone_from(&facts.loss);
            target.commit(&mut Batch::default(), &marked).await?;
        }
        self.unrecorded_loss = None;
        let intact_at = position.as_ref().filter(|_| facts.loss.is_none()).map(loss::Progress::of);
        if position.is_some() {
            facts.copies = target.review().await?;
        }
        let expected = expectation(&facts);
        let comparison = |reason| Comparison { reason, intact_at, begun: None, refusal: None, expected };
        let decision = decide(&facts);
        let is_resumed = match decision {
            Decision::Resume(_) | Decision::Continue(_) => true,
            Decision::Verify(stored) => self.has_every_copy(target, stored).await?,
            Decision::Compare(_) | Decision::Refuse(_) => false,
        };
        // A stored position may lie before the source's deletion of a key that keeps a copy from expiring.
        let compare_if_outdated = |stop| match stop {
            Stop::Failed(error) if is_resumed && error.refusal() == Some(&kvdb_core::Refusal::CannotExpire) => {
                Stop::Compare(MirrorReason::TargetChanged)
            }
            stop => stop,
        };
        let (position, snapshot) = match decision {
            Decision::Refuse(refusal) => {
                self.copy(target, Comparison { refusal: Some(&refusal), ..comparison(refusal.reason()) }).await?
            }
            Decision::Compare(reason) => self.copy(target, comparison(reason)).await?,
            Decision::Verify(_) if !is_resumed => self.copy(target, comparison(MirrorReason::TargetChanged)).await?,
            Decision::Continue(stored) => {
                let begun = Some(self.route.upgrade(stored));
                self.copy(target, Comparison { begun, ..comparison(MirrorReason::Resumed) })
                    .await
                    .map_err(compare_if_outdated)?
            }
            Decision::Resume(stored) | Decision::Verify(stored) => {
                if stored.is_from_older_release() {
                    target.commit(&mut Batch::default(), &self.route.upgrade(stored)).await?;
                }
                (self.route.upgrade(stored), None)
            }
        };
        if !self.has_warned_of_two_way && two_way::is_suspected(&self.route).await.unwrap_or(false) {
            self.has_warned_of_two_way = true;
            tracing::warn!(target: "kvdb::notice", "{}", two_way::ADVICE);
        }
        if self.leased.policy == Policy::Renew {
            self.copy_leased(target, &position).await.map_err(compare_if_outdated)?;
        }
        let position = self.follow(target, position, snapshot, lock).await?;
        if self.leased.policy == Policy::Expire {
            self.copy_leased(target, &position).await?;
        }
        Ok(())
    }

    /// Reads both stores, and returns whether the target still has the copies that the position accounts for.
    async fn has_every_copy(&mut self, target: &mut Target, stored: &Position) -> Result<bool, Stop> {
        let assessment = self.assess(target, None, stored.revision, Expectation::default()).await;
        let assessment = assessment.map_err(stop_for_names_error)?;
        if !assessment.is_incomplete {
            target.adopt(&assessment.foreign_revisions);
        }
        Ok(!assessment.is_incomplete)
    }

    async fn gather_facts<'a>(&mut self, is_stored: bool, position: Option<&'a Position>) -> Result<Facts<'a>> {
        let mut facts = Facts {
            stored: if is_stored { Stored::OtherSource } else { Stored::Nothing },
            pending_comparison: self.pending_comparison,
            is_once: self.settings.once,
            may_compare: self.settings.compare,
            may_delete: self.settings.delete,
            source_has_history: self.route.source_has_history(),
            target_trims: self.route.target_trims(),
            ..Facts::default()
        };
        let Some(position) = position else { return Ok(facts) };
        facts.stored = Stored::Position(position);
        facts.loss = self.find_loss(position).await?;
        facts.is_source_confirmed = self.is_source_confirmed;
        facts.is_target_empty = facts.source_has_history && self.route.is_target_empty().await?;
        Ok(facts)
    }

    /// Looks for proof of data loss in the position, then in this run's state, and finally by querying the source.
    async fn find_loss(&mut self, position: &Position) -> Result<Option<String>> {
        if position.loss.is_none() && self.unrecorded_loss.is_none() {
            let lineage = loss::examine(&self.route, position).await?;
            self.is_source_confirmed = lineage == Lineage::Same;
            if let Lineage::Lost(proof) = lineage {
                self.unrecorded_loss = Some(proof);
            }
        }
        Ok(position.loss.clone().or_else(|| self.unrecorded_loss.clone()))
    }

    /// Ends the pass if the source has lost data since `intact_at`. Reads and watches are retried during an outage, so
    /// they may have reached a different store than the previous check did.
    pub(super) async fn check_source(&mut self, intact_at: loss::Progress) -> Result<(), Stop> {
        match loss::since(&self.route, intact_at).await? {
            Some(proof) => Err(Stop::Loss(proof)),
            None => Ok(()),
        }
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

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(proof) = self.take_unaccepted_loss() {
            tracing::warn!(
                target: "kvdb::notice",
                "{proof}, and the mirror was stopped before it had recorded the loss. The target may be the only copy, so \
                 save it before you run the mirror again"
            );
        }
    }
}

/// Why a pass over the source ended.
#[derive(derive_more::From)]
pub(super) enum Stop {
    /// The source cannot be followed from the position: all keys must be compared.
    Compare(MirrorReason),
    /// The source has lost data, and this is the proof.
    Loss(String),
    #[from]
    Failed(Error),
}

/// Converts an error from the source into a `Stop`. A gap in the source's history leads to a comparison.
pub(super) fn stop_for_source_error(error: Error) -> Stop {
    if let Some(proof) = loss::in_error(&error) {
        return Stop::Loss(proof);
    }
    match error.kind() {
        ErrorKind::Compacted { .. } | ErrorKind::FutureRevision { .. } => Stop::Compare(MirrorReason::Compacted),
        _ => Stop::Failed(error),
    }
}

/// Converts an error from reading the source's names at a past revision. A name clash leads to a new comparison,
/// because the clash may have been resolved since that revision.
pub(super) fn stop_for_names_error(error: Error) -> Stop {
    if error == ErrorKind::InvalidArgument {
        Stop::Compare(MirrorReason::NameClash)
    } else {
        stop_for_source_error(error)
    }
}

/// Returns whether the mirror can continue from its position. The position shows whether a failed write was applied.
fn can_continue(error: &Error) -> bool {
    let changed = matches!(error.kind(), ErrorKind::LockLost | ErrorKind::Modified | ErrorKind::AlreadyExists);
    let has_waited = matches!(error.kind(), ErrorKind::LockTimeout { .. });
    changed || *error.kind() == ErrorKind::Timeout || (error.retry() != Retry::Never && !has_waited)
}

/// Moves the jobs that apps add in SQL into the source, even if no worker is running, so that the mirror copies them.
async fn keep_inbox_empty(source: &Handle, directory: &str) -> ! {
    loop {
        tokio::time::sleep(INBOX_INTERVAL).await;
        // The other keys are copied regardless.
        if let Err(error) = empty_inbox(source, directory).await {
            tracing::warn!(target: "kvdb::notice", "the mirror lacks any jobs that wait in the source's inbox: {error}");
            tokio::time::sleep(STEADY_TIME).await;
        }
    }
}
