//! Where a watch starts: now, after a revision, with the present state, or at a snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::{StreamExt, stream};

use tokio::time::Instant;

use super::hidden::check_absent;
use super::{BATCHES_PER_PROGRESS, Closing, Listing, Reader};
use crate::backend::Known;
use crate::engine::core::key_inside;
use crate::engine::deadline::Deadline;
use crate::engine::feed::{ResumingFeed, Watch, WatchOptions, WatchStart, Watches};
use crate::{
    Capabilities, ErrorKind, Event, KvAction, KvPair, OnGap, Operation, Page, Read, Result, Revision, Scan, Snapshot,
    Target, WatchSpec,
};

impl Watches {
    pub(crate) async fn watch(self: &Arc<Self>, target: Target<'_>, options: WatchOptions) -> Result<Watch> {
        let core = &self.core;
        let range = core.target_range(target)?;
        let has_history = core.has(Capabilities::WATCH_RESUME);
        let on_gap = options.on_gap.unwrap_or(if has_history { OnGap::Fail } else { OnGap::Resync });
        let mut deadline = core.deadline(options.timeout);
        let before = core.last_seen();
        let supplied_at = Instant::now();
        // For an in-process store, feeds are cheap and few watches share a key, so skip the shared feed. With 100,000
        // watches of different keys, each took 4.7 KB with a shared feed and 1.6 KB without.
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
            expiries: options.expiries,
            progress: options.progress || !ordered,
            batches_per_progress: if options.reports_every_batch || !ordered { 1 } else { BATCHES_PER_PROGRESS },
            unreported_batches: 0,
            on_gap,
            ordered,
            has_history,
            delivered: position,
            begins: Revision::ZERO,
            in_snapshot: Vec::new(),
            subscription,
            own,
            listing: None,
            known: (on_gap == OnGap::Resync || !ordered).then(|| Known::new(options.previous)),
            queue: VecDeque::new(),
        };
        let mut missed_deletions = None;
        match options.start {
            WatchStart::Now => {
                // A new feed starts after all earlier writes, unless a lagging cluster member opened it.
                let is_current = is_new && reader.delivered >= before;
                reader.start_now(is_current, &mut deadline).await?;
            }
            WatchStart::After(revision) => {
                missed_deletions = reader.start_after(revision, supplied_at, &mut deadline).await?
            }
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
        let mut watch = Watch::new(Box::pin(events.fuse()), revision);
        watch.missed_deletions = missed_deletions;
        Ok(watch)
    }
}

impl Reader {
    /// Starts with the next write. `is_current` means that `delivered` is already the store's current revision.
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

    /// Starts after a revision. If its history is gone, returns the deletions since then, provided that they are known.
    async fn start_after(
        &mut self,
        revision: Revision,
        supplied_at: Instant,
        deadline: &mut Deadline,
    ) -> Result<Option<Vec<KvPair>>> {
        // A store without history opens the feed only if nothing has changed since `revision`. If opening succeeds, the
        // state that we read here is therefore still current.
        if self.known.is_some() && !self.has_history {
            self.note_present(deadline).await?;
        }
        let position = std::mem::replace(&mut self.delivered, revision);
        // Use a separate feed to replay the history up to the subscription's position. Opening it also validates
        // `revision`.
        let mut spec = WatchSpec::new(self.range.clone(), Some(revision), self.previous);
        spec.supplied_at = (!self.has_history).then_some(supplied_at);
        let opened = match ResumingFeed::open(&self.watches.core, spec, deadline).await {
            Ok(feed) if self.known.is_some() && self.has_history => {
                self.note_state_at(revision, deadline).await.map(|()| feed)
            }
            opened => opened,
        };
        match opened {
            Ok(feed) => {
                self.own = Some(feed);
                Ok(None)
            }
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) && self.on_gap == OnGap::Resync => {
                self.delivered = position;
                self.known = Some(Known::new(self.previous));
                self.start_after_gap(revision, deadline).await
            }
            // As with etcd, the watch waits until the store has reached the revision.
            Err(error) if matches!(error.kind(), ErrorKind::FutureRevision { .. }) => {
                (self.begins, self.delivered) = (revision, position);
                self.start_now(false, deadline).await.map(|()| None)
            }
            Err(error) => Err(error),
        }
    }

    /// Delivers the current state, and returns the deletions since `index` if it can tell which they are.
    async fn start_after_gap(&mut self, index: Revision, deadline: &Deadline) -> Result<Option<Vec<KvPair>>> {
        let core = Arc::clone(&self.watches.core);
        let listed = core.listings.as_ref().and_then(|listings| listings.names_at(&self.range, index));
        if listed.is_none() && self.range.as_single().is_none() {
            return self.list(Closing::Resynced, deadline).await.map(|()| None);
        }
        let (entries, revision) = core.present(&self.range, deadline.renewed()).await?;
        check_absent(&core, listed.iter().flatten(), &entries).await?;
        // If a single key exists, its last change was not a deletion.
        let listed = listed.or_else(|| (!entries.is_empty()).then(Vec::new));
        let deletions = listed.map(|names| {
            let gone = names.iter().filter(|name| entries.binary_search_by(|entry| entry.key.cmp(name)).is_err());
            gone.filter_map(|name| core.deleted_pair(name, None, revision, KvAction::Delete)).collect()
        });
        self.deliver_page(Page { entries, revision, ..Page::default() });
        self.queue.push_back(Closing::Resynced.event(self.delivered));
        Ok(deletions)
    }

    /// Starts at a snapshot. Replays the history if the store has one, and diffs against the snapshot otherwise.
    async fn start_from(&mut self, snapshot: &Snapshot, deadline: &mut Deadline) -> Result<()> {
        if self.has_history {
            self.in_snapshot = snapshot.later_reads().to_vec();
            return self.start_after(snapshot.revision(), Instant::now(), deadline).await.map(drop);
        }
        let known = self.known.get_or_insert_with(|| Known::new(self.previous));
        snapshot.entries(&self.range).await?.iter().for_each(|entry| known.put(entry));
        let (present, revision) = self.present_for_diff(deadline.renewed()).await?;
        self.deliver_differences(&present, revision);
        if revision > snapshot.revision() {
            self.queue.push_back(Event::Progress(revision));
        }
        Ok(())
    }

    /// Starts by delivering the current state. The first page is read immediately, so that writes made after the call
    /// returns arrive as changes rather than as part of the state.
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
}
