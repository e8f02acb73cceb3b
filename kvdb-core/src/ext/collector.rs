//! Collects updates in memory, to replay them later (contract 9.6).

use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::runtime;
use tokio_util::task::AbortOnDropHandle;

use crate::engine::for_recipes::directory;
use crate::types::Slashes;
use crate::{
    Capabilities, Error, ErrorKind, Event, KvPair, Kvdb, Result, Revision, Target, Watch, WatchOptions, WatchStart,
};

/// The limits on how many updates, and how many bytes of keys and values, a collector keeps.
const MOST_UPDATES: usize = 100_000;
const MOST_BYTES: usize = 64 << 20;

/// Collects all updates below a prefix in memory, until it is stopped or dropped.
///
/// Typically, you start a collector, take and process a snapshot, and then replay what changed in the meantime. A
/// collector holds at most 100,000 updates and 64 MiB. If it exceeds either limit, it stops and `replay` fails.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Replay, UpdatesCollector};
///
/// let collector = UpdatesCollector::new(&kv, "config", None).await?;
/// let done = kv.put("config/a", "1").await?.modified_index;
/// // Updates arrive in the background, and `stop` does not wait for them.
/// while collector.replay(&mut [])? < done {
///     tokio::time::sleep(std::time::Duration::from_millis(10)).await;
/// }
/// collector.stop();
/// let print = |pair: &KvPair| { println!("{}", pair.key); Ok(()) };
/// let replay = Replay { prefix: "config".into(), after: Revision::ZERO, callback: Box::new(print) };
/// collector.replay(&mut [replay])?;
/// # Ok(()) }
/// ```
pub struct UpdatesCollector {
    task: AbortOnDropHandle<()>,
    state: Arc<Mutex<Collected>>,
    slashes: Slashes,
}

#[derive(Debug)]
struct Collected {
    /// The revision up to which all updates were collected.
    reached: Revision,
    updates: Vec<KvPair>,
    /// How many of the updates belong to transactions that have arrived completely. Only these are replayed.
    complete: usize,
    bytes: usize,
    error: Option<Error>,
}

impl Collected {
    /// Makes all collected updates available for replay.
    fn complete(&mut self) {
        let revisions = self.updates.iter().skip(self.complete).map(|pair| pair.modified_index);
        self.reached = revisions.fold(self.reached, Revision::max);
        self.complete = self.updates.len();
    }
}

/// A callback that receives each replayed update.
pub type ReplayCallback<'a> = Box<dyn FnMut(&KvPair) -> Result<()> + Send + 'a>;

/// A callback for [`UpdatesCollector::replay`], along with the filters that select its updates.
#[derive(derive_more::Debug)]
pub struct Replay<'a> {
    /// The directory whose updates are replayed. `""` selects all collected updates.
    pub prefix: String,
    /// Only updates after this revision are replayed.
    pub after: Revision,
    /// The function to call for each update. Return an error from it to stop the replay.
    #[debug(skip)]
    pub callback: ReplayCallback<'a>,
}

impl fmt::Debug for UpdatesCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        f.debug_struct("UpdatesCollector")
            .field("reached", &state.reached)
            .field("updates", &state.updates.len())
            .field("error", &state.error)
            .finish_non_exhaustive()
    }
}

impl UpdatesCollector {
    /// Starts collecting the updates below `prefix` after the given revision, or from now on if `after` is `None`.
    ///
    /// The collector runs as a task on the current tokio runtime, and covers all writes made after this function
    /// returns.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if called outside a tokio runtime. It also fails if the watch cannot be started, for
    /// example with `Compacted` or `FutureRevision`; see [`Kvdb::watch_opts`].
    pub async fn new<K: Kvdb + ?Sized>(kv: &K, prefix: &str, after: Option<Revision>) -> Result<Self> {
        let start = after.map_or(WatchStart::Now, WatchStart::After);
        let options = WatchOptions { start, ..WatchOptions::default() };
        Self::of(kv, kv.watch_opts(Target::Tree(prefix), options), after).await
    }

    /// Collects the events of a watch that starts at `after`.
    pub(crate) async fn of<K: Kvdb + ?Sized>(
        kv: &K,
        watch: impl Future<Output = Result<Watch>>,
        after: Option<Revision>,
    ) -> Result<Self> {
        let runtime = runtime::Handle::try_current();
        let runtime = runtime.map_err(|_| Error::invalid("a collector needs a tokio runtime: create it in one"))?;
        let watch = watch.await?;
        let reached = after.unwrap_or_else(|| watch.revision());
        let state =
            Arc::new(Mutex::new(Collected { reached, updates: Vec::new(), complete: 0, bytes: 0, error: None }));
        let is_ordered = kv.capabilities().contains(Capabilities::ORDERED_UPDATES);
        let task = runtime.spawn(collect(watch, is_ordered, Arc::clone(&state)));
        Ok(Self { state, task: AbortOnDropHandle::new(task), slashes: kv.info().slashes })
    }

    /// Stops collecting, without waiting for updates that are in flight. The collected updates can still be replayed.
    pub fn stop(&self) {
        self.task.abort();
    }

    /// Replays the collected updates in order, passing each one to the callbacks whose `prefix` and `after` match.
    ///
    /// Returns the revision up to which updates have been collected, which is initially the start revision. Only
    /// complete transactions are replayed, so you can call this method again while the collector is running and
    /// continue after the returned revision.
    ///
    /// # Errors
    /// If a callback fails, the replay stops and returns its error. If updates are missing, this method fails without
    /// calling any callback. It returns `TooLarge` if the collector exceeded its limits, `Compacted` if the store lacks
    /// the required history, and otherwise the error that ended the watch.
    pub fn replay(&self, replays: &mut [Replay<'_>]) -> Result<Revision> {
        let (updates, reached) = {
            let state = self.state.lock();
            if let Some(error) = &state.error {
                return Err(error.duplicate());
            }
            (Vec::from_iter(state.updates.iter().take(state.complete).cloned()), state.reached)
        };
        for pair in &updates {
            for replay in replays.iter_mut() {
                let prefix = self.slashes.name(&replay.prefix);
                if pair.modified_index > replay.after && pair.key.starts_with(&*directory(&prefix)) {
                    (replay.callback)(pair)?;
                }
            }
        }
        Ok(reached)
    }
}

async fn collect(mut watch: Watch, is_ordered: bool, state: Arc<Mutex<Collected>>) {
    loop {
        // With ORDERED_UPDATES, the events of a transaction arrive without a wait between them. On other stores, `Progress`
        // ends each group of events (contract 7.6).
        let ready = watch.next().now_or_never();
        if is_ordered && !matches!(ready, Some(Some(_))) {
            state.lock().complete();
        }
        let event = match ready {
            Some(event) => event,
            None => watch.next().await,
        };
        let Some(event) = event else { return };
        let mut state = state.lock();
        match event {
            Ok(Event::Put(pair) | Event::Delete(pair) | Event::Expire(pair)) => {
                state.bytes += pair.key.len() + pair.value.len();
                if state.updates.len() == MOST_UPDATES || state.bytes > MOST_BYTES {
                    let message =
                        format!("more than {MOST_UPDATES} updates or {MOST_BYTES} bytes; collect for a shorter time");
                    state.error = Some(Error::new(ErrorKind::TooLarge { limit: MOST_UPDATES }, message));
                    state.updates = Vec::new();
                    return;
                }
                if is_ordered && state.updates.last().is_some_and(|last| last.modified_index != pair.modified_index) {
                    state.complete();
                }
                state.updates.push(pair);
            }
            // The watch delivered the current state instead of the history, so deletions are missing.
            Ok(Event::Resynced { revision, complete: true }) => {
                let message = "the store does not keep the updates since the start; start from now on";
                state.error = Some(Error::new(ErrorKind::Compacted { oldest: revision }, message));
                state.updates = Vec::new();
                return;
            }
            Ok(Event::Progress(revision) | Event::Synced(revision) | Event::Resynced { revision, .. }) => {
                state.complete();
                state.reached = state.reached.max(revision);
            }
            Err(error) => {
                state.error = Some(error);
                return;
            }
        }
    }
}
