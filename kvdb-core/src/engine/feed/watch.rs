//! What users watch: where a watch starts, which events it delivers, and how it catches up after falling behind.

use std::collections::{HashSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use futures_core::stream::BoxStream;
use futures_util::{StreamExt, stream};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::task::coop::consume_budget;

use super::resume::{ResumingFeed, Step};
use super::shared::{Message, Subscription, Watches};
use crate::backend::Backoff;
use crate::backend::Known;
use crate::engine::core::key_inside;
use crate::engine::deadline::{Deadline, may_pass};
use crate::types::Attachment;
use crate::{
    Capabilities, Change, Changes, Entry, Error, ErrorKind, Event, Key, KeyRange, KvAction, OnGap, Operation, Page,
    Read, Result, Revision, Scan, Snapshot, Target, WatchSpec,
};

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
    /// Delivers [`Event::Progress`](crate::Event::Progress) also on stores with ORDERED_UPDATES.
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
    /// With the current state, then [`Event::Synced`](crate::Event::Synced), then every change.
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

/// The state of a watch. It delivers, in this order: queued events, the present state if one is being listed, its own feed,
/// and the shared feed.
struct Reader {
    watches: Arc<Watches>,
    /// The target, for errors.
    name: Box<str>,
    range: KeyRange,
    previous: bool,
    progress: bool,
    on_gap: OnGap,
    /// The store has ORDERED_UPDATES. Without it, a step is the difference between two states.
    ordered: bool,
    /// The store has WATCH_RESUME.
    has_history: bool,
    /// Every change at or below this revision was delivered, or is older than the watch.
    delivered: Revision,
    /// Events at or below this revision are dropped: the watch starts at a revision that the store has not reached yet.
    begins: Revision,
    /// `None` for a watch that has its own feed for good.
    subscription: Option<Subscription>,
    /// The watch's own feed: until it has reached the subscription's position, or for good.
    own: Option<ResumingFeed>,
    /// The present state while it is being listed.
    listing: Option<Listing>,
    /// The state at `delivered`, if differences to it may be needed: after a gap, and where a step of the shared feed
    /// begins before `delivered`.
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
    /// The backlog did not hold everything, or the feed has ended.
    Behind,
}

/// How a watch continues when it cannot read the next step.
enum Recovery {
    CatchUp,
    /// After an error of its own feed.
    Gap(Error),
    /// The history before this revision is gone.
    Resync(Revision),
    /// After an error while the present state was listed.
    ListAgain(Error, Closing),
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

impl Watches {
    pub(crate) async fn watch(self: &Arc<Self>, target: Target<'_>, options: WatchOptions) -> Result<Watch> {
        let core = &self.core;
        core.ensure_open()?;
        let range = core.target_range(target)?;
        let has_history = core.has(Capabilities::WATCH_RESUME);
        let on_gap = options.on_gap.unwrap_or(if has_history { OnGap::Fail } else { OnGap::Resync });
        let mut deadline = core.deadline(options.timeout);
        let before = core.last_seen();
        // A store in this process has cheap feeds, and few watches read the same key. Measured with 100,000 watches of
        // different keys: 4.7 KB each with a shared feed, 1.6 KB without.
        let has_own = range.as_single().is_some()
            && core.backend.at_once().is_some()
            && matches!(options.start, WatchStart::Now | WatchStart::Current);
        let (position, subscription, own, is_new) = if has_own {
            let spec = WatchSpec::new(range.clone(), None, options.previous);
            let feed = ResumingFeed::open(core, spec, &mut deadline).await?;
            (feed.position(), None, Some(feed), true)
        } else {
            let (subscription, is_new) = self.subscribe(&range, options.previous, &mut deadline).await?;
            (subscription.position, Some(subscription), None, is_new)
        };
        let ordered = core.has(Capabilities::ORDERED_UPDATES);
        let mut reader = Reader {
            watches: Arc::clone(self),
            name: target.name().into(),
            range,
            previous: options.previous,
            progress: options.progress || !ordered,
            on_gap,
            ordered,
            has_history,
            delivered: position,
            begins: Revision::ZERO,
            subscription,
            own,
            listing: None,
            known: (on_gap == OnGap::Resync || !ordered).then(|| Known::new(options.previous)),
            queue: VecDeque::new(),
        };
        match options.start {
            WatchStart::Now => {
                // A new feed begins behind everything that was written before the call, unless a lagging member opened it.
                let is_current = is_new && reader.delivered >= before;
                reader.start_now(is_current, &mut deadline).await?;
            }
            WatchStart::After(revision) => reader.start_after(revision, &mut deadline).await?,
            WatchStart::Current => reader.list(Closing::Synced, &deadline).await?,
            WatchStart::Snapshot(snapshot) => reader.start_from(&snapshot, &mut deadline).await?,
        }
        let revision = reader.delivered.max(reader.begins);
        // Boxed, because the compiler reserves memory for several copies of the reader in the stream.
        let events = stream::unfold(Some(Box::new(reader)), |reader| async {
            let mut reader = reader?;
            match reader.next().await {
                Ok(event) => Some((Ok(event), Some(reader))),
                Err(error) => Some((Err(reader.watches.core.explain(Operation::Watch, &reader.name, error)), None)),
            }
        });
        // Fused, because users may poll it again after its end.
        Ok(Watch::new(Box::pin(events.fuse()), revision))
    }
}

/// Where a watch starts.
impl Reader {
    /// Starts with the next write. `is_current`: `delivered` is the store's present revision.
    async fn start_now(&mut self, is_current: bool, deadline: &mut Deadline) -> Result<()> {
        if self.known.is_some() {
            return self.note_present(deadline).await;
        }
        if !is_current {
            let key = key_inside(&self.range);
            self.delivered = self.delivered.max(self.watches.core.fetch(&key, deadline).await?.revision);
        }
        Ok(())
    }

    async fn start_after(&mut self, revision: Revision, deadline: &mut Deadline) -> Result<()> {
        // A store without history opens the feed only if nothing has changed since `revision`. Then nothing has changed
        // since this state was read, either.
        if self.known.is_some() && !self.has_history {
            self.note_present(deadline).await?;
        }
        let position = std::mem::replace(&mut self.delivered, revision);
        // An own feed leads from the history to the subscription's position; the store also refuses invalid revisions.
        let spec = WatchSpec::new(self.range.clone(), Some(revision), self.previous);
        let opened = match ResumingFeed::open(&self.watches.core, spec, deadline).await {
            Ok(feed) if self.known.is_some() && self.has_history => {
                self.note_state_at(revision, deadline).await.map(|()| feed)
            }
            opened => opened,
        };
        match opened {
            Ok(feed) => {
                self.own = Some(feed);
                Ok(())
            }
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) && self.on_gap == OnGap::Resync => {
                self.delivered = position;
                self.known = Some(Known::new(self.previous));
                self.list(Closing::Resynced, deadline).await
            }
            // As with etcd, the watch waits until the store has reached the revision.
            Err(error) if matches!(error.kind(), ErrorKind::FutureRevision { .. }) => {
                (self.begins, self.delivered) = (revision, position);
                self.start_now(false, deadline).await
            }
            Err(error) => Err(error),
        }
    }

    /// Starts at a snapshot: by the history if the store has one, otherwise by the differences to the snapshot.
    async fn start_from(&mut self, snapshot: &Snapshot, deadline: &mut Deadline) -> Result<()> {
        if self.has_history {
            return self.start_after(snapshot.revision(), deadline).await;
        }
        let known = self.known.get_or_insert_with(|| Known::new(self.previous));
        snapshot.entries(&self.range).await?.iter().for_each(|entry| known.put(entry));
        let (present, revision) = self.watches.core.present(&self.range, deadline.renewed()).await?;
        self.deliver_differences(&present, revision);
        if revision > snapshot.revision() {
            self.queue.push_back(Event::Progress(revision));
        }
        Ok(())
    }

    /// Delivers the present state first. Its first page is read now: what is written after the call has returned is a change
    /// and not a part of the state.
    async fn list(&mut self, closing: Closing, deadline: &Deadline) -> Result<()> {
        let mut pages = self.watches.core.raw_pages(&self.range, &Scan::default(), deadline.renewed());
        let first = pages.next().await.transpose()?;
        self.listing = Some(Listing { pages, closing, last: None });
        if let Some(page) = first {
            self.deliver_page(page);
        }
        Ok(())
    }

    /// Reads the present state without delivering it.
    async fn note_present(&mut self, deadline: &Deadline) -> Result<()> {
        let (present, revision) = self.watches.core.present(&self.range, deadline.renewed()).await?;
        self.note(&present);
        self.delivered = self.delivered.max(revision);
        Ok(())
    }

    async fn note_state_at(&mut self, revision: Revision, deadline: &Deadline) -> Result<()> {
        let core = Arc::clone(&self.watches.core);
        let at = core.has(Capabilities::REVISION_READS).then_some(revision);
        let scan = Scan { read: Read { at, ..Read::default() }, ..Scan::default() };
        let mut pages = core.raw_pages(&self.range, &scan, deadline.renewed());
        while let Some(page) = pages.next().await.transpose()? {
            self.note(&page.entries);
        }
        Ok(())
    }

    fn note(&mut self, entries: &[Entry]) {
        if let Some(known) = &mut self.known {
            entries.iter().for_each(|entry| known.put(entry));
        }
    }
}

/// What a watch delivers.
impl Reader {
    async fn next(&mut self) -> Result<Event> {
        loop {
            let event = self.next_event().await?;
            let has_begun = match &event {
                Event::Put(pair) | Event::Delete(pair) | Event::Expire(pair) => pair.modified_index > self.begins,
                Event::Progress(revision) => *revision > self.begins,
                _ => true,
            };
            if has_begun {
                return Ok(event);
            }
        }
    }

    async fn next_event(&mut self) -> Result<Event> {
        loop {
            self.watches.core.ensure_open()?;
            if let Some(event) = self.queue.pop_front() {
                return Ok(event);
            }
            // Messages that are ready are read without `until_closed`, whose lock all watches share: with a thousand of
            // them it took most of their time.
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

    /// The next message of the shared feed, if this watch reads that now and the message is ready.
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

    /// Reads a page of the present state, a step of the own feed, or a message of the shared one. Returns its first event,
    /// if there is one, and queues the others.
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
            // This watch has listed a newer state itself, or the store was restored to an older one. Only the present state
            // shows which.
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

    /// Returns the first event of what has happened after `from`, if there is one, and queues the others. So a single change
    /// never allocates a queue.
    fn deliver(&mut self, changes: &Changes, from: Revision) -> Result<Option<Event>> {
        match changes {
            Changes::Batch { revision, changes: list } if *revision > self.delivered => {
                let rest = match &mut self.known {
                    // The step begins before `delivered`: a part of it was delivered.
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
                let mut events = list.iter().filter_map(|change| core.event(change, *revision, self.previous));
                let first = events.next();
                self.queue.extend(events);
                if !self.ordered {
                    self.queue.push_back(Event::Progress(*revision));
                }
                Ok(first)
            }
            Changes::Progress(revision) if *revision > self.delivered => {
                self.delivered = *revision;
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

/// How a watch continues after it fell behind, or after an error.
impl Reader {
    /// Continues in another way, however long the store is out of reach.
    async fn recover(&mut self, recovery: Recovery) -> Result<()> {
        let core = Arc::clone(&self.watches.core);
        let recovered = async {
            let mut backoff = Backoff::new();
            loop {
                let recovered = match &recovery {
                    Recovery::CatchUp => self.catch_up().await,
                    Recovery::Resync(oldest) => self.resync(*oldest).await,
                    Recovery::ListAgain(error, closing) => match self.continue_list(error) {
                        true => Ok(()),
                        false if self.known.is_none() || !may_list_again(error) => return Err(error.duplicate()),
                        false => self.list_again(*closing).await,
                    },
                    Recovery::Gap(error) => match *error.kind() {
                        ErrorKind::Compacted { oldest } => self.resync(oldest).await,
                        // The store was restored to a state before `delivered`.
                        ErrorKind::FutureRevision { .. } => self.resync_restored(error.duplicate()).await,
                        _ => return Err(error.duplicate()),
                    },
                };
                match recovered {
                    Err(error) if may_pass(&error) => backoff.pause().await,
                    recovered => return recovered,
                }
            }
        };
        // Boxed, because it happens rarely and every watch has room for its largest future.
        Box::pin(core.within(recovered)).await
    }

    /// Subscribes again, and reads what lies between from the history or from the present state.
    async fn catch_up(&mut self) -> Result<()> {
        if let Some(error) = self.subscription.as_ref().and_then(Subscription::restored).filter(|_| self.has_history) {
            return self.resync_restored(error).await;
        }
        if let Some(shared) = &self.subscription {
            self.delivered = shared.unchanged_since(self.delivered);
        }
        let core = Arc::clone(&self.watches.core);
        let (subscription, _) = self.watches.subscribe(&self.range, self.previous, &mut core.deadline(None)).await?;
        let position = subscription.position;
        self.subscription = Some(subscription);
        if self.has_history {
            let spec = WatchSpec::new(self.range.clone(), Some(self.delivered), self.previous);
            self.own = Some(ResumingFeed::new(&core, spec, OnGap::Fail));
            return Ok(());
        }
        if self.ordered {
            return self.resync(position).await;
        }
        // The differences to the present state are what such a store delivers anyway (contract 7.6).
        let (present, revision) = core.present(&self.range, core.deadline(None)).await?;
        if revision < self.delivered {
            return self.resync(revision).await;
        }
        self.deliver_differences(&present, revision);
        self.queue.push_back(Event::Progress(revision));
        Ok(())
    }

    /// Continues from the present state, and delivers the differences; or fails, if the user asked for that.
    async fn resync(&mut self, oldest: Revision) -> Result<()> {
        if self.on_gap == OnGap::Fail {
            return Err(compacted(oldest));
        }
        let (present, revision) = self.subscribe_at_present().await?;
        let first = self.deliver(&Changes::Resync { revision, present }, self.delivered)?;
        self.queue.extend(first);
        Ok(())
    }

    /// Does the same after a restore. It delivers every key, because a known revision may have another value now.
    async fn resync_restored(&mut self, error: Error) -> Result<()> {
        if self.on_gap == OnGap::Fail {
            return Err(error);
        }
        let (present, revision) = self.subscribe_at_present().await?;
        let mut changes = self.known.as_mut().map(|known| known.differences(&present, revision)).unwrap_or_default();
        let written = |change: &Change| match change {
            Change::Put { entry, .. } => Some(entry.key.clone()),
            Change::Delete { .. } => None,
        };
        let written: HashSet<Key> = changes.iter().filter_map(written).collect();
        let others = present.into_iter().filter(|entry| !written.contains(&entry.key));
        changes.extend(others.map(|entry| Change::Put { entry, previous: None }));
        changes.sort_by_key(|change| match change {
            Change::Put { entry, .. } => entry.modified,
            Change::Delete { .. } => Revision::MAX,
        });
        (self.delivered, self.begins) = (revision, Revision::ZERO);
        let core = &self.watches.core;
        self.queue.extend(changes.iter().filter_map(|change| core.event(change, revision, self.previous)));
        self.queue.push_back(Event::Resynced { revision, complete: false });
        Ok(())
    }

    /// Subscribes again, and returns the present state.
    async fn subscribe_at_present(&mut self) -> Result<(Vec<Entry>, Revision)> {
        let core = Arc::clone(&self.watches.core);
        let (subscription, _) = self.watches.subscribe(&self.range, self.previous, &mut core.deadline(None)).await?;
        let (present, revision) = core.present(&self.range, core.deadline(None)).await?;
        self.subscription = Some(subscription);
        self.own = None;
        Ok((present, revision))
    }

    /// Continues a broken list behind its last page, if the store still has that revision.
    fn continue_list(&mut self, error: &Error) -> bool {
        let core = &self.watches.core;
        if !may_pass(error) || !core.has(Capabilities::REVISION_READS) {
            return false;
        }
        let Some(listing) = &mut self.listing else { return false };
        let Some((last, revision)) = &listing.last else { return false };
        let scan = Scan { read: Read { at: Some(*revision), ..Read::default() }, ..Scan::default() };
        listing.pages = core.raw_pages(&self.range.beyond(last.clone(), false), &scan, core.deadline(None));
        true
    }

    /// Delivers the rest of the present state as differences to what was delivered of it.
    async fn list_again(&mut self, closing: Closing) -> Result<()> {
        let core = &self.watches.core;
        let (present, revision) = core.present(&self.range, core.deadline(None)).await?;
        self.listing = None;
        self.deliver_differences(&present, revision);
        self.queue.push_back(closing.event(revision));
        Ok(())
    }
}

fn may_list_again(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Compacted { .. }) || may_pass(error)
}

fn compacted(oldest: Revision) -> Error {
    Error::new(
        ErrorKind::Compacted { oldest },
        format!(
            "the history before revision {oldest} is gone; start from the present state, or watch with on_gap(Resync)"
        ),
    )
}
