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

mod batch;
mod copy;
mod decision;
mod follow;
mod leased;
mod loss;
mod names;
mod position;
mod preview;
mod progress;
mod route;
mod run;
mod tail;
mod target;
mod two_way;

pub use preview::{MirrorAction, MirrorChange, MirrorPreview};
pub use progress::{MirrorProgress, MirrorReason, MirrorStage};
use route::Route;
use run::Run;

use crate::{Handle, Result};

/// Copies a directory of one store (the source) to another one (the target), and keeps both equal.
///
/// A mirror is a replica, not a backup, so stop it before you restore its source. If it can prove that the source has lost data,
/// it deletes and overwrites nothing without [`Mirror::delete`], but many restores leave no proof. Two-way mirroring is
/// unsupported.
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
    settings: Settings,
    on_progress: Option<OnProgress>,
}

/// The options of a mirror. Each has a method of [`Mirror`] with the same name.
#[derive(Debug, Default)]
struct Settings {
    once: bool,
    compare: bool,
    delete: bool,
    skip_leased: bool,
    counted: bool,
    id: Option<String>,
    ttl: Option<Duration>,
    wait: Option<Duration>,
}

type OnProgress = Box<dyn FnMut(&MirrorProgress) + Send>;

impl Mirror {
    /// Mirrors the whole domain of `from` to `to`.
    pub fn new(from: &Handle, to: &Handle) -> Self {
        Self { route: Route::new(from, to), settings: Settings::default(), on_progress: None }
    }

    /// Mirrors only the keys below this directory.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.route.prefix = prefix.into();
        self
    }

    /// Ends when the target has the state that the source had when the last pass began. Without it, the mirror follows the
    /// source forever.
    pub fn once(mut self) -> Self {
        self.settings.once = true;
        self
    }

    /// Compares all keys, independent of the position. Needed after others wrote to the target, or after the source was
    /// restored from a backup. A comparison can delete keys even without [`Mirror::delete`], so check [`Mirror::preview`] first.
    pub fn compare(mut self) -> Self {
        self.settings.compare = true;
        self
    }

    /// Also deletes and overwrites keys that others wrote to the target, or that the source has provably lost.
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
        self.settings.delete = true;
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
        self.settings.skip_leased = true;
        self
    }

    /// Counts the keys of the source before they are copied, for [`MirrorProgress::total`]. It reads all names again.
    pub fn counted(mut self) -> Self {
        self.settings.counted = true;
        self
    }

    /// Sets the id that another waiting mirror sees. Default: a random one.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.settings.id = Some(id.into());
        self
    }

    /// Sets how long the lock outlives a crash. Default: 5 s, or the nearest TTL that the target grants.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.ttl = Some(ttl);
        self
    }

    /// Sets how long to wait for another mirror to end. Default: twice the TTL, plus the slack of the target and twice its
    /// recovery delay. That is enough if the other one crashed, but not if it is still running.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.settings.wait = Some(wait);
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
    pub async fn run(self) -> Result<MirrorProgress> {
        Run::new(self).retry_until_done().await
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror")
            .field("from", &self.route.from)
            .field("to", &self.route.to)
            .field("prefix", &self.route.prefix)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}
