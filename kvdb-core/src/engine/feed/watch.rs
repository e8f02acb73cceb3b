//! The stream of events that users read, and its options.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::stream::{BoxStream, Stream};
use futures_util::StreamExt;

use crate::types::Attachment;
use crate::{Event, OnGap, Result, Revision, Snapshot};

/// Options of a watch.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct WatchOptions {
    /// Where the watch starts.
    pub start: WatchStart,
    /// Every event has the pair before the change, too.
    pub previous: bool,
    /// What to do if the history that the watch needs is gone. `None`: `Fail` on stores with WATCH_RESUME, else `Resync`.
    pub on_gap: Option<OnGap>,
    /// Delivers [`Event::Progress`] also on stores with ORDERED_UPDATES.
    pub progress: bool,
    /// How long the start of the watch may take. `None`: the handle's timeout.
    pub timeout: Option<Duration>,
}

/// Where a watch starts.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum WatchStart {
    /// With the first write after the call has returned.
    #[default]
    Now,
    /// With the first change after this revision.
    After(Revision),
    /// With the current state, then [`Event::Synced`], then every change.
    Current,
    /// With the first change after this snapshot of the same store and domain. No change is missed or repeated.
    Snapshot(Snapshot),
}

/// A stream of the events of a key, a directory or a range. It ends by drop, by `close` of the handle, or with one typed
/// error that is its last item (contract 7.10).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let mut watch = kv.watch_tree("config").await?;
/// let written = kv.put("config/a", "1").await?;
/// assert!(written.modified_index > watch.revision());
/// assert_eq!(watch.next().await.transpose()?, Some(Event::Put(written)));
/// # Ok(()) }
/// ```
pub struct Watch {
    events: BoxStream<'static, Result<Event>>,
    revision: Revision,
    attached: Vec<Attachment>,
}

impl Watch {
    /// Makes a watch of a stream, for wrappers.
    #[must_use]
    pub fn new(events: BoxStream<'static, Result<Event>>, revision: Revision) -> Self {
        Self { events, revision, attached: Vec::new() }
    }

    /// Keeps what a wrapper attaches until this is dropped.
    pub(crate) fn keep(&mut self, attachment: Option<Attachment>) {
        self.attached.extend(attachment);
    }

    /// Returns the next event; `None` after the error that ended the watch.
    ///
    /// # Cancel safety
    /// Dropping the future loses no event.
    pub async fn next(&mut self) -> Option<Result<Event>> {
        self.events.next().await
    }

    /// The revision after which the watch starts.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }
}

impl Stream for Watch {
    type Item = Result<Event>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.events.poll_next_unpin(context)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("revision", &self.revision).finish_non_exhaustive()
    }
}
