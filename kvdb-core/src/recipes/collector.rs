//! Collects updates in memory, to replay them later (contract 9.6).

use std::fmt;
use std::sync::Arc;

use tokio::runtime;

use crate::engine::for_recipes::directory;
use crate::types::{AbortOnDrop, Mutex, Slashes};
use crate::{Error, ErrorKind, Event, KvPair, Kvdb, Result, Revision, Target, Watch, WatchOptions, WatchStart};

/// The most updates, and the most bytes of keys and values, that a collector keeps.
const MOST_UPDATES: usize = 100_000;
const MOST_BYTES: usize = 64 << 20;

/// Collects all updates below a prefix in memory, until it is stopped or dropped.
///
/// Typical use: start a collector, take a snapshot and process it, then replay what changed meanwhile. It keeps at most
/// 100,000 updates and 64 MiB. After that it stops, and `replay` returns an error.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Replay, UpdatesCollector};
///
/// let collector = UpdatesCollector::new(&kv, "config", None).await?;
/// let done = kv.put("config/a", "1").await?.modified_index;
/// # let mut watch = kv.watch_key("config/a").after(done.get() - 1).await?; watch.next().await;
/// collector.stop();
/// let print = |pair: &KvPair| { println!("{}", pair.key); Ok(()) };
/// let replay = Replay { prefix: "config".into(), after: Revision::ZERO, callback: Box::new(print) };
/// collector.replay(&mut [replay])?;
/// # Ok(()) }
/// ```
pub struct UpdatesCollector {
    task: AbortOnDrop,
    state: Arc<Mutex<State>>,
    slashes: Slashes,
}

#[derive(Debug)]
struct State {
    /// The revision up to which all updates were collected.
    reached: Revision,
    updates: Vec<KvPair>,
    bytes: usize,
    error: Option<Error>,
}

/// A callback for each update of a replay.
pub type ReplayCallback<'a> = Box<dyn FnMut(&KvPair) -> Result<()> + Send + 'a>;

/// One receiver of a replay.
pub struct Replay<'a> {
    /// The directory whose updates it receives. `""` means all collected ones.
    pub prefix: String,
    /// Receives only updates after this revision.
    pub after: Revision,
    /// Called for each update. An error ends the replay.
    pub callback: ReplayCallback<'a>,
}

impl fmt::Debug for Replay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replay").field("prefix", &self.prefix).field("after", &self.after).finish_non_exhaustive()
    }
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
    /// Starts to collect updates below `prefix`: after a revision, or from now on with `None`. Every update after this
    /// call has returned is collected, by a task of the current tokio runtime.
    ///
    /// # Errors
    /// The errors of a watch, such as `Compacted` and `FutureRevision`; `InvalidArgument` outside of a runtime.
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
        let state = Arc::new(Mutex::new(State { reached, updates: Vec::new(), bytes: 0, error: None }));
        let task = runtime.spawn(collect(watch, Arc::clone(&state))).abort_handle();
        Ok(Self { state, task: AbortOnDrop(task), slashes: kv.info().slashes })
    }

    /// Stops collecting. The collected updates can still be replayed.
    pub fn stop(&self) {
        self.task.0.abort();
    }

    /// Calls every callback with the collected updates of its prefix, in order. Returns the revision of the last collected
    /// update, or that of the start. It may be called again, also while updates are collected.
    ///
    /// # Errors
    /// The error of a callback. If updates are missing, no callback is called: the error that ended the watch, or
    /// `TooLarge` if there were too many updates.
    pub fn replay(&self, replays: &mut [Replay<'_>]) -> Result<Revision> {
        let (updates, reached) = {
            let state = self.state.lock();
            if let Some(error) = &state.error {
                return Err(error.duplicate());
            }
            (state.updates.clone(), state.reached)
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

async fn collect(mut watch: Watch, state: Arc<Mutex<State>>) {
    while let Some(event) = watch.next().await {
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
                state.reached = state.reached.max(pair.modified_index);
                state.updates.push(pair);
            }
            // The current state instead of its history. Deletions are missing.
            Ok(Event::Resynced { revision, complete: true }) => {
                let message = "the store does not keep the updates since the start; start from now on";
                state.error = Some(Error::new(ErrorKind::Compacted { oldest: revision }, message));
                state.updates = Vec::new();
                return;
            }
            Ok(Event::Progress(revision) | Event::Synced(revision) | Event::Resynced { revision, .. }) => {
                state.reached = state.reached.max(revision);
            }
            Err(error) => {
                state.error = Some(error);
                return;
            }
        }
    }
}
