//! Turns feeds into the events of a [`Watch`](crate::Watch). [`start`] positions a new watch, and [`recover`] continues
//! after a gap or an error.
//!
//! A watch normally reads the shared feed. It opens its *own feed* to catch up from the history, or to watch a single
//! key in an in-process store.

mod hidden;
mod recover;
mod start;

use std::collections::VecDeque;
use std::sync::Arc;

use futures_core::stream::BoxStream;
use futures_util::StreamExt;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::task::coop::consume_budget;

use self::recover::{Recovery, compacted};
use super::resume::{ResumingFeed, Step};
use super::shared::{Message, Subscription, Watches};
use crate::backend::Known;
use crate::engine::snapshot::LaterRead;
use crate::{Change, Changes, Entry, ErrorKind, Event, Key, KeyRange, KvAction, OnGap, Page, Result, Revision};

/// The maximum number of batches between progress events (contract 7.14). If we reported after every batch, an
/// application that saves its position in the watched range would write forever.
const BATCHES_PER_PROGRESS: usize = 100;

/// The state of a watch. It delivers from these sources, in order of priority: queued events, a listing in progress,
/// its own feed, and the shared feed.
struct Reader {
    watches: Arc<Watches>,
    /// The target, for errors.
    name: Box<str>,
    range: KeyRange,
    previous: bool,
    progress: bool,
    expiries: bool,
    /// After how many batches the watch sends a `Progress` of its own.
    batches_per_progress: usize,
    /// How many batches were delivered since the last `Progress`.
    unreported_batches: usize,
    on_gap: OnGap,
    /// Whether the store has ORDERED_UPDATES. If not, each step is a diff between two states.
    ordered: bool,
    /// The store has WATCH_RESUME.
    has_history: bool,
    /// Every change at or below this revision was delivered, or is older than the watch.
    delivered: Revision,
    /// Events at or below this revision are dropped: the watch starts at a revision that the store has not reached yet.
    begins: Revision,
    /// Ranges that the starting snapshot read at a later revision. Their changes up to that revision are dropped.
    in_snapshot: Vec<LaterRead>,
    /// `None` if the watch uses only its own feed.
    subscription: Option<Subscription>,
    /// The watch's own feed. If there is a subscription, this feed is dropped on reaching the subscription's position.
    own: Option<ResumingFeed>,
    /// The present state while it is being listed.
    listing: Option<Listing>,
    /// The state at `delivered`, kept if a diff may be needed: after a gap, or when a shared step begins before
    /// `delivered`.
    known: Option<Known>,
    queue: VecDeque<Event>,
}

/// The rest of the present state, and the event that follows it.
struct Listing {
    pages: BoxStream<'static, Result<Page>>,
    closing: Closing,
    /// The last key so far, and the revision that all pages show.
    last: Option<(Key, Revision)>,
}

/// What a watch receives from the shared feed.
enum Received {
    Message(Arc<Message>),
    /// The backlog has overflowed, or the feed has ended.
    Behind,
}

/// The event after the present state.
#[derive(Clone, Copy)]
enum Closing {
    Synced,
    Resynced,
}

impl Closing {
    const fn event(self, revision: Revision) -> Event {
        match self {
            Self::Synced => Event::Synced(revision),
            Self::Resynced => Event::Resynced { revision, complete: true },
        }
    }
}

impl Reader {
    async fn next(&mut self) -> Result<Event> {
        loop {
            let event = self.next_event().await?;
            let has_begun = match &event {
                Event::Put(pair) | Event::Delete(pair) => pair.modified_index > self.begins,
                Event::Progress(revision) => *revision > self.begins,
                _ => true,
            };
            match event {
                _ if !has_begun => {}
                Event::Delete(pair) if self.expiries && pair.action == KvAction::Expire => {
                    return Ok(Event::Expire(pair));
                }
                event => return Ok(event),
            }
        }
    }

    async fn next_event(&mut self) -> Result<Event> {
        loop {
            self.watches.core.ensure_open()?;
            if let Some(event) = self.queue.pop_front() {
                return Ok(event);
            }
            // Read ready messages without `until_closed`, which takes a lock that all watches share. With a thousand
            // watches, that lock took most of their time.
            let event = match self.try_receive() {
                Some(received) => {
                    consume_budget().await;
                    self.follow(received).await?
                }
                None => {
                    let core = Arc::clone(&self.watches.core);
                    tokio::select! {
                        biased;
                        () = core.until_closed() => None,
                        event = self.read() => event?,
                        idle = core.until_idle(None) => return Err(idle),
                    }
                }
            };
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    /// Returns the shared feed's next message if it is ready and the watch is currently reading that feed.
    fn try_receive(&mut self) -> Option<Received> {
        if self.listing.is_some() || self.own.is_some() {
            return None;
        }
        match self.subscription.as_mut()?.messages.try_recv() {
            Ok(message) => Some(Received::Message(message)),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Lagged(_) | TryRecvError::Closed) => Some(Received::Behind),
        }
    }

    /// Reads a listing page, a step from the watch's own feed, or a message from the shared feed. Returns the first
    /// resulting event, if any, and queues the rest.
    async fn read(&mut self) -> Result<Option<Event>> {
        if let Some(listing) = &mut self.listing {
            let closing = listing.closing;
            match listing.pages.next().await.transpose() {
                Ok(Some(page)) => self.deliver_page(page),
                Ok(None) => {
                    self.listing = None;
                    self.queue.push_back(closing.event(self.delivered));
                }
                Err(error) => self.recover(Recovery::ListAgain(error, closing)).await?,
            }
            return Ok(None);
        }
        if let Some(feed) = &mut self.own {
            let step = match self.watches.core.within(feed.next()).await {
                Ok(step) => step,
                Err(error) => return self.recover(Recovery::Gap(error)).await.map(|()| None),
            };
            let event = self.deliver(&step.changes, self.delivered)?;
            if self.subscription.as_ref().is_some_and(|shared| self.delivered >= shared.position) {
                self.own = None;
            }
            return Ok(event);
        }
        let received = match &mut self.subscription {
            Some(shared) => match shared.messages.recv().await {
                Ok(message) => Received::Message(message),
                Err(RecvError::Lagged(_) | RecvError::Closed) => Received::Behind,
            },
            None => Received::Behind,
        };
        self.follow(received).await
    }

    async fn follow(&mut self, received: Received) -> Result<Option<Event>> {
        let message = match received {
            Received::Message(message) => message,
            Received::Behind => return self.recover(Recovery::CatchUp).await.map(|()| None),
        };
        match message.as_ref() {
            // Either this watch has listed a newer state, or the store was restored to an older one. Only reading the
            // current state can tell which.
            Message::Step(Step { changes: Changes::Resync { revision, .. }, .. }) if *revision < self.delivered => {
                self.recover(Recovery::Resync(*revision)).await?;
            }
            Message::Step(Step { from, changes }) => return self.deliver(changes, *from),
            Message::Large { after, revision } if *revision > self.delivered => {
                // Older history is not needed, and may be compacted: nothing has changed before this step.
                if self.delivered >= *after {
                    self.delivered = Revision::new(revision.get() - 1);
                }
                self.recover(Recovery::CatchUp).await?;
            }
            Message::Large { .. } => {}
            // The shared feed has lost its history, or the store was restored. The history of this watch may still exist.
            Message::End(error)
                if matches!(error.kind(), ErrorKind::Compacted { .. } | ErrorKind::FutureRevision { .. }) =>
            {
                self.recover(Recovery::CatchUp).await?;
            }
            Message::End(error) => return Err(error.duplicate()),
        }
        Ok(None)
    }

    fn note(&mut self, entries: &[Entry]) {
        if let Some(known) = &mut self.known {
            entries.iter().for_each(|entry| known.put(entry));
        }
    }

    fn deliver_page(&mut self, page: Page) {
        if let (Some(listing), Some(last)) = (&mut self.listing, page.entries.last()) {
            listing.last = Some((last.key.clone(), page.revision));
        }
        self.note(&page.entries);
        self.delivered = self.delivered.max(page.revision);
        let core = &self.watches.core;
        let pairs = page.entries.into_iter().filter_map(|entry| core.pair(entry, KvAction::Get, page.revision));
        self.queue.extend(pairs.map(Event::Put));
    }

    /// Queues the differences between the known state and `present`.
    fn deliver_differences(&mut self, present: &[Entry], revision: Revision) {
        let Some(known) = &mut self.known else { return };
        let differences = known.differences(present, revision);
        self.delivered = revision;
        let core = &self.watches.core;
        self.queue.extend(differences.iter().filter_map(|change| core.event(change, revision, self.previous)));
    }

    /// Delivers the changes after `from`. Returns the first event and queues the rest, so that a single change never
    /// allocates the queue.
    fn deliver(&mut self, changes: &Changes, from: Revision) -> Result<Option<Event>> {
        match changes {
            Changes::Batch { revision, changes: list } if *revision > self.delivered => {
                let rest = match &mut self.known {
                    // The step begins before `delivered`, so part of it has already been delivered.
                    Some(known) if !self.ordered && from < self.delivered => {
                        Some(known.rest(list, from, self.delivered, *revision))
                    }
                    Some(known) => {
                        known.follow(changes);
                        None
                    }
                    None => None,
                };
                self.delivered = *revision;
                let core = &self.watches.core;
                let list = rest.as_ref().unwrap_or(list);
                let is_in_snapshot = |change: &Change| {
                    let key = change.key().as_bytes();
                    self.in_snapshot.iter().any(|read| *revision <= read.revision && read.range.contains(key))
                };
                let list = list.iter().filter(|change| !is_in_snapshot(change));
                let mut events = list.filter_map(|change| core.event(change, *revision, self.previous));
                let first = events.next();
                self.queue.extend(events);
                self.unreported_batches += 1;
                if self.unreported_batches == self.batches_per_progress {
                    self.unreported_batches = 0;
                    self.queue.extend(self.progress.then_some(Event::Progress(*revision)));
                }
                Ok(first)
            }
            Changes::Progress(revision) if *revision > self.delivered => {
                self.delivered = *revision;
                self.unreported_batches = 0;
                Ok(self.progress.then_some(Event::Progress(*revision)))
            }
            // Delivered before.
            Changes::Batch { .. } | Changes::Progress(_) => Ok(None),
            Changes::Resync { revision, present } => {
                if self.on_gap == OnGap::Fail {
                    return Err(compacted(*revision));
                }
                self.deliver_differences(present, *revision);
                self.queue.push_back(Event::Resynced { revision: *revision, complete: false });
                Ok(None)
            }
        }
    }
}
