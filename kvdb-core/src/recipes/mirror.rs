//! Keeps a directory of one store equal to that of another one, across crashes and outages of both.
//!
//! Keys in the target, besides the copied ones (`D` is the domain of the target, `P` the directory):
//!
//! * `D/_kvdb/mirror/P/_kvdb` is the position: which source, and how much of it is in the target. It is written in the
//!   same commit as the changes that it counts. So a crash at any time loses nothing and repeats nothing.
//! * The lock `kvdb-mirror/P` is held by the mirror that writes. Its fence, and the last write of the position, guard every
//!   commit. So two mirrors never write alternately, and one that was suspended writes nothing.
//!
//! Timing: the TTL of the lock is 5 s, or the nearest one that the target grants. After a crash, the next mirror waits that
//! long. A change is in the target one commit after the watch of the source delivers it. A position without changes is
//! written at most every 10 s. If a store is out of reach, the mirror retries until there was no progress for a minute.

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

mod batch;
mod copy;
mod follow;
mod leased;
mod names;
mod position;
mod preview;
mod progress;
mod route;
mod tail;
mod target;

use leased::Leased;
pub use preview::{MirrorAction, MirrorChange, MirrorPreview};
pub use progress::{MirrorProgress, MirrorReason, MirrorStage};
use route::Route;
use target::Target;

use crate::engine::for_recipes::Deadline;
use crate::{
    Capabilities, Error, ErrorKind, Handle, Kvdb, KvdbExt as _, LockGuard, LockLayout, LockOptions, Result, Retry,
};

/// How long the lock outlives a crash, if the target grants it.
const TTL: Duration = Duration::from_secs(5);
/// How long a store may be out of reach.
const PATIENCE: Duration = Duration::from_secs(60);
/// After both stores were reachable for this long, the next failure counts as a new outage.
const STEADY: Duration = Duration::from_secs(10);

/// Copies a directory of one store (the source) to another one (the target), and keeps both equal.
///
/// A comparison does not begin if it would delete or overwrite keys that others have written to the target since the mirror's
/// last commit, unless [`Mirror::delete`] is set.
///
/// Keys have the same names relative to each domain. Keys with a lease become permanent, and are deleted when the source
/// deletes them. Keys in `_kvdb` are never changed. A transaction of the source is one commit in the target, if it is small
/// enough. Several fast ones may be combined.
///
/// First all keys are compared, at one revision of the source. Then its changes are followed. A later run continues where
/// the last one ended, if the source still has that history (REVISION_READS, WATCH_RESUME). Otherwise it compares all keys
/// again and writes the differences. Changes that others make below the prefix of the target are not noticed; use
/// [`Mirror::compare`] to compare again.
///
/// If the target has `trim_slashes`, copies get the trimmed names, and the mirror keeps all names of the source in memory. It
/// logs a warning and skips the keys that the target lists but cannot name.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*;
/// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
/// use kvdb::recipes::Mirror;
///
/// let result = Mirror::new(&from, &to).prefix("config").once().run().await?;
/// println!("{} keys read, {} written", result.read, result.copied);
/// # Ok(()) }
/// ```
///
/// A copy that others may have changed, with its progress:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*;
/// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
/// # use std::time::Duration;
/// # from.put("a", "1").await?;
/// let mirror = kvdb::recipes::Mirror::new(&from, &to)
///     .compare()
///     .counted()
///     .on_progress(|done| println!("{} of {} keys", done.read, done.total.unwrap_or_default()))
///     .id("host-7") // a mirror that waits for this one shows it
///     .ttl(Duration::from_secs(10))
///     .wait(Duration::from_secs(60));
/// let result = mirror.once().run().await?;
/// assert_eq!(result.total, Some(1));
/// # Ok(()) }
/// ```
#[must_use = "a mirror does nothing until it is run"]
pub struct Mirror {
    route: Route,
    once: bool,
    counted: bool,
    delete: bool,
    leased: Leased,
    /// Whether the source had a key when the run began, or may be empty.
    is_checked: bool,
    id: Option<String>,
    ttl: Option<Duration>,
    wait: Option<Duration>,
    on_progress: Option<OnProgress>,
    /// Why all keys are compared, independent of the position.
    again: Option<MirrorReason>,
    /// Whether this run began a copy at the first key. Its result is as new as the run.
    is_whole: bool,
    /// Since when the source is being followed.
    following: Option<Instant>,
    progress: MirrorProgress,
}

type OnProgress = Box<dyn FnMut(&MirrorProgress) + Send>;

impl Mirror {
    /// Mirrors the whole domain of `from` to `to`.
    pub fn new(from: &Handle, to: &Handle) -> Self {
        Self {
            route: Route::new(from, to),
            once: false,
            counted: false,
            delete: false,
            leased: Leased::default(),
            is_checked: false,
            id: None,
            ttl: None,
            wait: None,
            on_progress: None,
            again: None,
            is_whole: false,
            following: None,
            progress: MirrorProgress::default(),
        }
    }

    /// Mirrors only the keys below this directory.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.route.prefix = prefix.into();
        self
    }

    /// Ends when the target has the state that the source had when the last pass began. Without it, the mirror follows the
    /// source forever.
    pub fn once(mut self) -> Self {
        self.once = true;
        self
    }

    /// Compares all keys, independent of the position. Needed after others wrote to the target, or after the source was
    /// restored from a backup.
    pub fn compare(mut self) -> Self {
        self.again = Some(MirrorReason::Asked);
        self
    }

    /// Also deletes and overwrites keys that others wrote to the target.
    ///
    /// Without it, a run fails with `NotEmpty` before it writes anything if there are such keys: before the first run this
    /// means any key, later those written after the last commit of this mirror. While it follows the source, a change of a key
    /// there replaces whatever others wrote to that key of the target meanwhile. It also fails if the source is empty and the
    /// target is not, because the source is probably the wrong one then.
    ///
    /// Only a comparison looks for such keys. A run that resumes from its position does not notice them, and once it has
    /// committed again, a later comparison deletes them even without this option.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::{prelude::*, recipes::Mirror};
    /// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    /// from.put("a", "1").await?;
    /// to.put("precious", "1").await?;
    /// let refused = Mirror::new(&from, &to).once().run().await;
    /// assert!(refused.is_err_and(|error| error == ErrorKind::NotEmpty));
    /// Mirror::new(&from, &to).delete().once().run().await?;
    /// assert_eq!(to.get("precious").await?, None);
    /// # Ok(()) }
    /// ```
    pub fn delete(mut self) -> Self {
        self.delete = true;
        self
    }

    /// Treats keys with a lease or a TTL as if the source did not have them. To delete the copies that an earlier run has
    /// written, also set [`Mirror::compare`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::{prelude::*, recipes::Mirror};
    /// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    /// let result = Mirror::new(&from, &to).skip_leased().once().run().await?;
    /// println!("{} keys left out", result.leased);
    /// # Ok(()) }
    /// ```
    pub fn skip_leased(mut self) -> Self {
        self.leased.skips = true;
        self
    }

    /// Counts the keys of the source before they are copied, for [`MirrorProgress::total`]. It reads all names again.
    pub fn counted(mut self) -> Self {
        self.counted = true;
        self
    }

    /// Sets the id that another waiting mirror sees. Default: a random one.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Sets how long the lock outlives a crash. Default: 5 s, or the nearest TTL that the target grants.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long to wait for another mirror to end. Default: twice the TTL, plus the slack of the target and twice its
    /// recovery delay. That is enough if the other one crashed, but not if it is still running.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Sets a function that is called after every step. It must not block.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::{prelude::*, recipes::Mirror};
    /// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    /// let mirror = Mirror::new(&from, &to).on_progress(|progress| println!("{} keys written", progress.copied));
    /// mirror.once().run().await?;
    /// # Ok(()) }
    /// ```
    pub fn on_progress(mut self, callback: impl FnMut(&MirrorProgress) + Send + 'static) -> Self {
        self.on_progress = Some(Box::new(callback));
        self
    }

    /// Runs the mirror. With [`Mirror::once`] it ends; otherwise it runs until a permanent failure, or until a handle is
    /// closed.
    ///
    /// # Errors
    /// `InvalidArgument` if source and target are the same keys of one store, or if two keys would have the same name in the
    /// target; `LockTimeout` if another mirror writes there and does not end; `NotEmpty` without [`Mirror::delete`];
    /// `TooLarge` with the key that the target does not take; `Closed`; other errors of a store if they last longer than a minute.
    ///
    /// # Cancel safety
    /// If the future is dropped, the mirror ends. Its position is kept, and its lock is released in the background.
    pub async fn run(mut self) -> Result<MirrorProgress> {
        let mut patience = Deadline::new(PATIENCE);
        loop {
            let before = self.progress.clone();
            self.following = None;
            match self.hold().await {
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
    async fn hold(&mut self) -> Result<()> {
        if !self.delete && !self.is_checked {
            Self::refuse_empty_source(&self.route).await?;
            self.is_checked = true;
        }
        let lock = self.take().await?;
        let done = self.under(&lock).await;
        // A lock that cannot be released now ends with its lease.
        let released = lock.release().await;
        done?;
        if let Err(error) = released {
            tracing::debug!(%error, "the lock of the mirror was not released; it ends with its lease");
        }
        Ok(())
    }

    async fn refuse_empty_source(route: &Route) -> Result<()> {
        let Route { from, to, prefix, .. } = route;
        let source = from.list(prefix).limit(1).names().await?;
        if source.is_empty() && !to.list(&route.directory()).limit(1).names().await?.is_empty() {
            return Err(Self::source_is_empty(prefix));
        }
        Ok(())
    }

    fn source_is_empty(prefix: &str) -> Error {
        let message = "the source has no key, and the target would lose all of its keys";
        Error::new(ErrorKind::NotEmpty, message).with_key(prefix)
    }

    async fn take(&mut self) -> Result<LockGuard> {
        let limits = self.route.to.limits();
        let ttl = self.ttl.unwrap_or(limits.nearest_ttl(TTL));
        let delay = self.route.to.engine().recovery().map_or(Duration::ZERO, |recovery| recovery.delay);
        let wait = self.wait.unwrap_or(ttl.saturating_add(delay).saturating_mul(2).saturating_add(limits.ttl_slack));
        let name = Target::lock_name(&self.route.prefix);
        let options = |wait| LockOptions {
            // Every write of a mirror carries the fence.
            skips_delay: true,
            id: self.id.clone(),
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
                let (stage, options) = (MirrorStage::Waiting { holder: holder.clone() }, options(wait));
                self.enter(stage);
                self.route.to.lock_opts(&name, options).await
            }
            taken => taken,
        }
    }

    async fn under(&mut self, lock: &LockGuard) -> Result<()> {
        let mut target = Target::new(&self.route, lock.fence())?;
        if self.route.from.engine().overlaps(self.route.to.engine(), &self.route.directory())?
            && target.is_behind(&self.route.from).await?
        {
            let message = "source and target are the same keys of one store; mirror to another domain or store";
            return Err(Error::invalid(message));
        }
        loop {
            match self.pass(&mut target, lock).await {
                Err(Stop::Again(reason)) => self.again = Some(reason),
                Err(Stop::Failed(error)) => return Err(error),
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Mirrors from the stored position on, or from the first key.
    async fn pass(&mut self, target: &mut Target, lock: &LockGuard) -> Result<(), Stop> {
        let kept = target.kept().await?;
        let mut position = kept.as_ref().and_then(|kept| self.route.position(kept));
        let is_upgraded = position.as_ref().is_some_and(|position| position.selection.is_none());
        if let Some(position) = &mut position {
            position.selection = Some(self.route.selection());
            position.committed = None;
        }
        if !self.delete
            && self.keeps_history()
            && let Some(position) = &position
        {
            // The source was restored, or began again without its data. The target may have the only copy of the rest.
            let copied = position.revision;
            let now = follow::present(&self.route.from, &self.route.prefix).await?;
            if copied > now {
                let message = format!("the source went back from revision {copied} to {now}; the target may be newer");
                return Err(Error::new(ErrorKind::NotEmpty, message).into());
            }
        }
        let (position, snapshot) = match (self.again, position) {
            (Some(reason), _) => self.copy(target, None, reason).await?,
            (None, Some(_)) if !self.keeps_history() => self.copy(target, None, MirrorReason::NoHistory).await?,
            (None, Some(_)) if self.route.to.list(&self.route.directory()).limit(1).names().await?.is_empty() => {
                self.copy(target, None, MirrorReason::Emptied).await?
            }
            (None, Some(begun)) if begun.copied.is_some() => {
                // An earlier release may have deleted copies in the part that it has compared.
                let is_trusted = !(is_upgraded && self.route.target_trims());
                self.copy(target, is_trusted.then_some(begun), MirrorReason::Resumed).await?
            }
            (None, Some(position)) => {
                if is_upgraded {
                    target.amend(&position).await?;
                }
                (position, None)
            }
            (None, None) if kept.is_some() => self.copy(target, None, MirrorReason::OtherSource).await?,
            (None, None) => self.copy(target, None, MirrorReason::First).await?,
        };
        self.follow(target, position, snapshot, lock).await
    }

    /// Returns whether the source can be read and followed from a past revision.
    fn keeps_history(&self) -> bool {
        self.route.from.capabilities().contains(Capabilities::REVISION_READS | Capabilities::WATCH_RESUME)
    }

    fn enter(&mut self, stage: MirrorStage) {
        self.progress.stage = stage;
        self.report();
    }

    fn report(&mut self) {
        self.progress.leased = self.leased.count();
        if let Some(callback) = &mut self.on_progress {
            callback(&self.progress);
        }
    }
}

/// Why a pass over the source ended.
enum Stop {
    /// The source cannot be followed from the position: all keys must be compared.
    Again(MirrorReason),
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Converts an error of the source.
fn gone(error: Error) -> Stop {
    match error.kind() {
        ErrorKind::Compacted { .. } => Stop::Again(MirrorReason::Compacted),
        ErrorKind::FutureRevision { .. } => Stop::Again(MirrorReason::Restored),
        _ => Stop::Failed(error),
    }
}

/// Converts an error in reading the source's names at a past revision. A clash may have been resolved since then.
fn outdated(error: Error) -> Stop {
    if error == ErrorKind::InvalidArgument { Stop::Again(MirrorReason::NameClash) } else { gone(error) }
}

/// Returns whether the mirror can continue from its position. The position shows whether a failed write was applied.
fn can_continue(error: &Error) -> bool {
    let changed = matches!(error.kind(), ErrorKind::LockLost | ErrorKind::Modified | ErrorKind::AlreadyExists);
    let has_waited = matches!(error.kind(), ErrorKind::LockTimeout { .. });
    changed || *error.kind() == ErrorKind::Timeout || (error.retry() != Retry::Never && !has_waited)
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror")
            .field("from", &self.route.from)
            .field("to", &self.route.to)
            .field("prefix", &self.route.prefix)
            .field("progress", &self.progress)
            .finish_non_exhaustive()
    }
}
