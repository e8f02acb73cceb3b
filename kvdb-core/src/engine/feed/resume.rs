//! The loop behind every watch: open a feed, follow it, and resume it after a break.

use std::sync::Arc;

use futures_util::StreamExt;

use crate::backend::Backoff;
use crate::engine::core::Core;
use crate::engine::deadline::{Deadline, may_pass};
use crate::{Capabilities, Changes, Error, ErrorKind, Feed, KeyRange, OnGap, Result, Revision, WatchSpec};

/// What a feed returns: everything that happened after `from`.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) from: Revision,
    pub(crate) changes: Changes,
}

/// Everything that happens in a range, however often the connection breaks.
///
/// After a break it resumes behind the last change that it returned. Where that is impossible, because the store keeps no
/// history or has compacted it, it returns the present state as [`Changes::Resync`].
pub(crate) struct ResumingFeed {
    core: Arc<Core>,
    /// Every change at or below `spec.after` was returned. `None`: the next step is the present state.
    spec: WatchSpec,
    /// With `Fail`, lost history is an error. (A store without history always resyncs.)
    on_gap: OnGap,
    /// After a break it reads the present state, also if it could resume.
    rereads: bool,
    feed: Option<Feed>,
    backoff: Backoff,
}

impl ResumingFeed {
    /// A feed of everything after `spec.after`, or of the present state and everything after it. It is opened by the first
    /// [`ResumingFeed::next`].
    pub(crate) fn new(core: &Arc<Core>, spec: WatchSpec, on_gap: OnGap) -> Self {
        Self { core: Arc::clone(core), spec, on_gap, rereads: false, feed: None, backoff: Backoff::new() }
    }

    /// A feed of the present state and everything after it, which does not resume: that could miss a restore of the store.
    pub(crate) fn rereading(core: &Arc<Core>, range: KeyRange) -> Self {
        Self { rereads: true, ..Self::new(core, WatchSpec::new(range, None, false), OnGap::Resync) }
    }

    /// Opens a feed before the deadline, by default of everything from now on. Lost history is an error.
    pub(crate) async fn open(core: &Arc<Core>, spec: WatchSpec, deadline: &mut Deadline) -> Result<Self> {
        let feed = deadline.read(|| core.open_feed(&spec)).await?;
        Ok(Self::from_feed(core, spec, feed))
    }

    /// Follows a feed that was opened with `spec`. Lost history is an error.
    pub(super) fn from_feed(core: &Arc<Core>, mut spec: WatchSpec, feed: Feed) -> Self {
        spec.after.get_or_insert(feed.revision);
        Self { feed: Some(feed), ..Self::new(core, spec, OnGap::Fail) }
    }

    /// Returns the revision reached so far. Every change at or below it was returned, or is older than the feed.
    pub(crate) fn position(&self) -> Revision {
        self.spec.after.unwrap_or_default()
    }

    /// Returns the next step.
    ///
    /// # Errors
    /// An error that does not go away by waiting. Another call tries again; it is safe to do so in a loop.
    pub(crate) async fn next(&mut self) -> Result<Step> {
        loop {
            let mut broken = None;
            if let Some(feed) = &mut self.feed {
                match feed.changes.next().await {
                    // The feed of a store without history is opened before the present state is read, and repeats a part
                    // of it.
                    Some(Ok(Changes::Batch { revision, .. })) if Some(revision) <= self.spec.after => {
                        // The next step begins here.
                        feed.revision = revision;
                        continue;
                    }
                    Some(Ok(changes)) => {
                        let revision = revision_of(&changes);
                        let from = std::mem::replace(&mut feed.revision, revision);
                        // Only a restored store goes back.
                        let is_resync = matches!(changes, Changes::Resync { .. });
                        self.spec.after = Some(if is_resync { revision } else { revision.max(self.position()) });
                        return Ok(Step { from, changes });
                    }
                    Some(Err(error)) => broken = Some(error),
                    None => broken = Some(Error::new(ErrorKind::Unavailable, "the store ended the watch")),
                }
            }
            // Boxed: this happens rarely, and otherwise every watch would reserve memory for this large future.
            if let Some(step) = Box::pin(self.reopen(broken)).await? {
                return Ok(step);
            }
        }
    }

    /// Opens the feed, with as many attempts as that needs. Returns a step if the feed starts with the present state.
    async fn reopen(&mut self, mut broken: Option<Error>) -> Result<Option<Step>> {
        self.feed = None;
        loop {
            if let Some(error) = broken {
                // There is always a pause, because a server may accept every watch and close it at once.
                self.backoff.pause().await;
                if !may_pass(&error) {
                    let is_final = matches!(error.kind(), ErrorKind::Closed | ErrorKind::StoreGone);
                    if is_final || self.on_gap == OnGap::Fail || self.spec.after.is_none() {
                        return Err(error);
                    }
                    self.spec.after = None;
                }
                self.spec.after = self.spec.after.filter(|_| !self.rereads);
            }
            match self.try_open().await {
                Err(error) => broken = Some(error),
                opened => return opened,
            }
        }
    }

    async fn try_open(&mut self) -> Result<Option<Step>> {
        self.core.ensure_open()?;
        let resumes = self.core.has(Capabilities::WATCH_RESUME);
        let mut feed = None;
        if !resumes || self.spec.after.is_some() {
            let spec = WatchSpec { after: self.spec.after.filter(|_| resumes), ..self.spec.clone() };
            feed = Some(Deadline::new(self.core.timeout).one(self.core.open_feed(&spec)).await?);
        }
        let mut step = None;
        if !resumes || self.spec.after.is_none() {
            let (present, revision) = self.core.present(&self.spec.range, self.core.deadline(None)).await?;
            let from = self.spec.after.replace(revision).unwrap_or_default();
            step = Some(Step { from, changes: Changes::Resync { revision, present } });
        }
        self.feed = feed;
        Ok(step)
    }
}

/// The revision that a reader has reached with these changes.
pub(crate) const fn revision_of(changes: &Changes) -> Revision {
    match changes {
        Changes::Batch { revision, .. } | Changes::Progress(revision) | Changes::Resync { revision, .. } => *revision,
    }
}
