//! The writer thread, which owns the database: it opens the file, serves the queue and closes the file.

use std::cmp::Reverse;
use std::mem::DropGuard;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use kvdb_core::backend::{Error, ErrorKind, Gate, Result};
use kvdb_mvcc::{Clock, Store};
use tokio::sync::oneshot;

use crate::config::{Durability, RedbConfig};
use crate::disk_space::{DiskSpace, deletion_bytes};
use crate::error::Failure;
use crate::file::{self, Opened};
use crate::group::{self, Garbage};
use crate::history::History;
use crate::request::{Queue, Response, WriterRequest};
use crate::restore::{Restored, restore};
use crate::shrink::{Shrinker, shrink};
use crate::store::{FileStore, Phase, Published};

/// The file is synced after this many transactions without a sync, so that it can reuse freed pages.
const UNSYNCED: u32 = 1024;

/// The longest that a transaction stays unsynced. Until it is synced, a crash loses it and a copy of the file lacks it.
const SYNC_DELAY: Duration = Duration::from_secs(1);

/// Starts the thread, which opens the database and then serves the queue.
pub(crate) async fn start(
    open: impl FnOnce(&RedbConfig) -> Result<Opened, Failure> + Send + 'static,
    path: Option<PathBuf>,
    config: RedbConfig,
    clock: Arc<dyn Clock>,
) -> Result<(Arc<FileStore>, JoinHandle<()>)> {
    let (ready, opened) = oneshot::channel();
    let name = path.as_ref().map(|path| path.display().to_string());
    let work = move || {
        // Held until the file is closed.
        let _in_use = path.as_deref().map(file::mark_in_use);
        let writer = catch_unwind(AssertUnwindSafe(|| Writer::open(open, name.as_deref(), &config, clock)));
        let writer = writer.unwrap_or_else(|_| {
            let place = name.as_deref().unwrap_or("the storage");
            Err(Failure::corrupt(format!(
                "{place}: it is corrupt and cannot be read: restore it from a copy, or move it away"
            )))
        });
        match writer {
            Ok(writer) => {
                // If the caller has cancelled the open, the file is closed again. The guard covers a cancellation after the
                // store was sent to the caller, but before it was received.
                let store =
                    DropGuard::new(Arc::clone(&writer.store), |store| _ = store.queue.send(WriterRequest::Close));
                if ready.send(Ok(store)).is_ok() {
                    writer.serve();
                }
            }
            Err(failure) => drop(ready.send(Err(failure.error()))),
        }
    };
    let handle = Builder::new()
        .name("kvdb-redb-writer".to_owned())
        .spawn(work)
        .map_err(|source| Error::new(ErrorKind::Unavailable, "no thread for the store").with_source(source))?;
    let store =
        opened.await.map_err(|_| Error::new(ErrorKind::Internal, "the writer thread ended while opening"))??;
    Ok((DropGuard::dismiss(store), handle))
}

struct Writer {
    opened: Opened,
    store: Arc<FileStore>,
    queue: Receiver<WriterRequest>,
    history: History,
    durability: Durability,
    /// Transactions since the last sync, with [`Durability::None`].
    unsynced: u32,
    /// When those transactions must be synced, by the real clock.
    sync_deadline: Option<Instant>,
    /// The size of redb's cache, which holds the unsynced transactions.
    cache_bytes: u64,
    /// `None` for a storage that is not a file.
    space: Option<DiskSpace>,
    /// Compacted rows awaiting removal. On a full disk they are removed in steps between groups, so that each step can
    /// reuse the pages freed by the previous one.
    garbage: Garbage,
    /// Responses to compaction requests. They are held until all garbage is removed, so that the caller's next write has
    /// room.
    compactions: Vec<Response>,
    shrinker: Shrinker,
}

impl Writer {
    fn open(
        open: impl FnOnce(&RedbConfig) -> Result<Opened, Failure>,
        path: Option<&str>,
        config: &RedbConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Failure> {
        let place = |failure: Failure| failure.at(path.unwrap_or("the storage"));
        let mut opened = open(config)?;
        opened.verify().map_err(place)?;
        let Restored { index, mut facts, history_limits, garbage } =
            restore(&opened.database, config.history_limits(), &*clock).map_err(place)?;
        facts.path = path.map(str::to_owned);
        let view = group::view(&opened.database).map_err(place)?;
        if let Some(place) = &opened.place {
            place.remember();
        }
        let (sender, queue) = Queue::new(config.queue_bytes);
        let published = Published { index, phase: Phase::Open(view), history_limits };
        let store = Arc::new(FileStore::new(config, clock, sender, facts, published));
        store.clock().on_change(Box::new(store.waker()));
        let space = opened.place.clone().map(DiskSpace::new);
        let mut writer = Self {
            opened,
            store,
            queue,
            history: History::new(history_limits, config.history_limits()),
            durability: config.durability,
            unsynced: 0,
            sync_deadline: None,
            cache_bytes: config.cache_bytes as u64,
            space,
            garbage,
            compactions: Vec::new(),
            shrinker: Shrinker::default(),
        };
        writer.remove_garbage().map_err(place)?;
        Ok(writer)
    }

    fn serve(mut self) {
        let failure = match catch_unwind(AssertUnwindSafe(|| self.run())) {
            Ok(ended) => ended.err(),
            Err(_) => Some(Failure::new(
                ErrorKind::Internal,
                "the writer thread broke off: report this, and open the file again",
            )),
        };
        self.store.end(failure.clone().map_or(Phase::Closed, Phase::Failed));
        let why = || failure.as_ref().map_or_else(Gate::closed_error, Failure::error);
        self.compactions.drain(..).for_each(|response| response.send(Some(why())));
        // These requests never reached the disk.
        self.queue.try_iter().for_each(|request| request.refuse(why()));
    }

    fn run(&mut self) -> Result<(), Failure> {
        #[cfg(target_os = "linux")]
        let _watch = self.opened.place.as_ref().and_then(|place| crate::place::watch_path(place, self.store.waker()));
        loop {
            let mut requests = vec![self.next()];
            // Take everything that is queued. No batching timer is needed, because requests accumulate during the previous
            // sync.
            requests.extend(self.queue.try_iter());
            if let Err(failure) = self.opened.check() {
                // The store ends before the results are sent, so that every later call fails too.
                self.store.end(Phase::Failed(failure.clone()));
                requests.into_iter().for_each(|request| request.refuse(failure.error()));
                return Err(failure);
            }
            let last = requests.iter().position(|request| matches!(request, WriterRequest::Close));
            let later = last.map(|close| requests.split_off(close));
            // A deletion that does not fit fails its whole group, so commit requests individually when the disk is nearly
            // full.
            let deletion = self.bytes_to_delete_all();
            if self.space.as_mut().is_some_and(|space| space.is_short_of(deletion)) {
                requests.into_iter().try_for_each(|request| self.write(vec![request]))?;
            } else {
                self.write(requests)?;
            }
            if let Some(later) = later {
                let shrinks = self.shrinker.is_due_at_close(&self.store, &self.opened, self.space.as_mut());
                self.store.end(Phase::Closed);
                later.into_iter().for_each(|request| request.refuse(Gate::closed_error()));
                // Closing writes a few pages, so the reserve is freed first.
                self.space = None;
                if self.durability == Durability::None {
                    group::sync(&self.opened.database)?;
                }
                return if shrinks { shrink(&mut self.opened).map(drop) } else { Ok(()) };
            }
            if self.unsynced >= UNSYNCED || self.sync_deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                group::sync(&self.opened.database)?;
                self.opened.seal()?;
                self.count_commit(Durability::Full);
            }
        }
    }

    /// Executes a group of requests. If the disk is full, rejects those that add data.
    fn write(&mut self, mut requests: Vec<WriterRequest>) -> Result<(), Failure> {
        for request in &requests {
            match request {
                WriterRequest::RaiseLimits(limits) => self.history.raise(*limits),
                WriterRequest::DeferLimits(limits) => self.history.defer(*limits),
                _ => {}
            }
        }
        let is_write = |request: &WriterRequest| request.effect().is_write;
        let mut starts_pruning = self.history.has_deferred() && requests.iter().any(is_write);
        let deletion = self.bytes_to_delete_all();
        let mut durability = self.durability;
        if let Some(space) = &mut self.space {
            let adds = requests.iter().map(|request| request.effect().adds).sum();
            // Unsynced transactions do not count against the disk's free space yet, so sync them while they still fit.
            if durability == Durability::None && space.is_short_of(self.cache_bytes.saturating_add(adds)) {
                durability = Durability::Full;
            }
            if !space.fits(adds, deletion, &self.opened.database)? {
                let adding = requests.extract_if(.., |request| request.effect().adds > 0);
                adding.for_each(|request| request.refuse(disk_is_full()));
                // Even a rejected write activates the history limits, because lowering them is a way to free space. Check
                // that the pruning commit fits, though, because its failure would end the store.
                if starts_pruning && !requests.iter().any(is_write) {
                    starts_pruning = space.has_room_to_prune(&self.opened.database)?;
                }
            }
        }
        if starts_pruning {
            self.history.apply_deferred();
        }
        let mut plan = group::evaluate(&self.store, self.history.retention(), requests, &mut self.compactions);
        // On a full disk, the limits wait for another commit, because a failure to record them would end the store.
        if !self.history.is_recorded() && (plan.writes() || self.has_room_to_commit()?) {
            let limits = self.history.record();
            self.store.exclusive().history_limits = limits;
            plan.limits = Some(limits);
        }
        if let (Some(space), Some(deletion)) = (&mut self.space, plan.deletion_bytes()) {
            if let Some(rows) = plan.garbage() {
                if !self.garbage.is_empty() || !space.can_remove_at_once(rows.len()) {
                    self.garbage.append(rows);
                }
                space.measure_again();
            }
            if !space.make_room(deletion, &self.opened.database)? {
                plan = plan.refuse(&self.store, disk_is_full);
                space.make_room(plan.deletion_bytes().unwrap_or_default(), &self.opened.database)?;
            }
        }
        if plan.writes() {
            self.count_commit(durability);
        }
        group::carry_out(&self.store, &self.opened, durability, plan)?;
        self.remove_garbage()?;
        self.space.iter_mut().for_each(DiskSpace::reclaim);
        Ok(())
    }

    fn has_room_to_commit(&mut self) -> Result<bool, Failure> {
        self.space.as_mut().map_or(Ok(true), |space| space.has_room_to_prune(&self.opened.database))
    }

    /// Keeps track of the transactions that await a sync. A durable commit syncs the earlier ones, too.
    fn count_commit(&mut self, durability: Durability) {
        if durability == Durability::None {
            self.unsynced += 1;
            self.sync_deadline.get_or_insert_with(|| Instant::now() + SYNC_DELAY);
        } else {
            self.unsynced = 0;
            self.sync_deadline = None;
        }
    }

    fn bytes_to_delete_all(&self) -> u64 {
        let mvcc = &self.store.shared().index.mvcc;
        deletion_bytes(mvcc.known_keys(), mvcc.known_key_bytes())
    }

    /// Removes as many rows as the disk has room for.
    fn remove_garbage(&mut self) -> Result<(), Failure> {
        if !self.garbage.is_empty() {
            let most = self.space.as_mut().map_or(usize::MAX, DiskSpace::next_step);
            // Remove the oldest rows first. If a tombstone were removed before its value, a crash would resurrect the key.
            self.garbage.sort_unstable_by_key(|row| Reverse(*row));
            let oldest = self.garbage.split_off(self.garbage.len().saturating_sub(most));
            group::remove(&self.store, &self.opened.database, &oldest)?;
            self.opened.seal()?;
            if !self.garbage.is_empty() {
                return Ok(());
            }
            self.garbage.shrink_to_fit();
            self.space.iter_mut().for_each(DiskSpace::measure_again);
        }
        // Shrink only after an explicit compaction. Automatic compactions free pages that the next writes will reuse.
        if !self.compactions.is_empty() {
            self.shrinker.after_compaction(&self.store, &mut self.opened, self.space.as_mut())?;
        }
        self.compactions.drain(..).for_each(|response| response.send(None));
        Ok(())
    }

    /// Waits for the next request, or until a lease expires or a sync is due. Does not wait while there is garbage.
    fn next(&self) -> WriterRequest {
        if !self.garbage.is_empty() {
            return WriterRequest::Wake;
        }
        let deadline = self.store.shared().index.leases.next_deadline();
        let until_expiry = deadline.map(|deadline| deadline.saturating_sub(self.store.clock().now()));
        let until_sync = self.sync_deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let wait = until_expiry.into_iter().chain(until_sync).min().unwrap_or(Duration::MAX);
        match self.queue.recv_timeout(wait.max(Duration::from_micros(100))) {
            Ok(request) => request,
            Err(RecvTimeoutError::Timeout) => WriterRequest::Wake,
            Err(RecvTimeoutError::Disconnected) => WriterRequest::Close,
        }
    }
}

fn disk_is_full() -> Error {
    let message = "the disk is full: make room on it, or delete keys, a thousand at a time, and compact the store";
    Error::new(ErrorKind::StorageFull, message)
}
