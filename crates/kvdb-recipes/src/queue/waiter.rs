//! Waits for a job when the queue has none. Idle workers queue for the *watch lock*, and its holder watches for new jobs.

use std::time::Duration;

use futures_util::future::{OptionFuture, try_join_all};
use futures_util::stream::{SelectAll, select_all};
use futures_util::{FutureExt as _, StreamExt as _};
use kvdb_core::for_recipes::{LockPurpose, sleep, with};
use kvdb_core::{
    Cancellation, Capabilities, Error, ErrorKind, Event, Kvdb as _, KvdbExt as _, LockLayout, LockOptions, Result,
    Revision, Watch,
};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::finder::WaitHints;
use super::restored::check_claims;
use super::{Queue, runtime_ended, watch_ended};

/// If the first waiting worker dies or is no longer polled, the other waiting workers get no job for this long.
const WATCH_LOCK_TTL: Duration = Duration::from_secs(5);

/// Other programs' lock layouts would mistake the queue's own keys for waiters.
pub(super) const WATCH_LOCK_LAYOUT: LockLayout = LockLayout::Kvdb;

/// The minimum interval between an idle worker's checks of the claims. A busy worker checks once per TTL.
const CHECK_WHILE_WAITING: Duration = Duration::from_secs(1);

/// Signals that a worker's future is still being polled. If the heartbeat stops, the worker loses its position so that it
/// cannot delay the others.
#[derive(Clone, Default)]
pub(super) struct Heartbeat(watch::Sender<()>);

impl Heartbeat {
    pub(super) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let beating = async {
            loop {
                self.0.send_replace(());
                sleep(WATCH_LOCK_TTL / 5).await;
            }
        };
        tokio::select! {
            biased;
            never = beating => never,
            result = work => result,
        }
    }
}

/// A position among the waiting workers. Dropping it gives up the position in the background.
pub(super) struct Waiter {
    /// The task that waits for the lock and holds it. Its result is the reason why it ended.
    lock: JoinSet<Error>,
    cancel: watch::Sender<bool>,
    stage: Stage,
}

/// The stages of a waiter, in order. The worker searches for a job after each step.
enum Stage {
    /// Waiting for the lock.
    Queued(watch::Receiver<bool>),
    /// First in line, but not watching yet. During a burst, the worker finds a job at this stage and never needs a watch.
    First,
    Watching(Changes),
}

/// The changes of the keys that can give the worker a job.
struct Changes {
    watches: SelectAll<Watch>,
    skips_records: bool,
    /// The pause that existed before the watches were opened.
    pause: Option<Revision>,
}

impl Changes {
    /// Returns whether to watch only parts of the queue's directory. That takes a second watch, but on Consul and ZooKeeper a
    /// watch reads all its keys, and a queue can have far more records and blocked jobs than waiting ones.
    fn must_skip_records(queue: &Queue) -> bool {
        (queue.shared.sweeper.has_records() || queue.shared.finder.has_seen_lines())
            && !queue.kv.capabilities().contains(Capabilities::NATIVE_TXN)
    }

    /// Returns whether these watches are the right ones. A watch that merges changes could miss both ends of a later pause.
    fn suit(&self, queue: &Queue, hints: WaitHints) -> bool {
        self.skips_records == Self::must_skip_records(queue) && (hints.pause.is_none() || hints.pause == self.pause)
    }

    async fn open(queue: &Queue, hints: WaitHints) -> Result<Self> {
        let skips_records = Self::must_skip_records(queue);
        let watches = if skips_records {
            let prefixes = queue.layout().waking_prefixes();
            try_join_all(prefixes.iter().map(|prefix| queue.kv.watch_text_prefix(prefix).into_future())).await?
        } else {
            vec![queue.kv.watch_tree(&queue.name).await?]
        };
        Ok(Self { watches: select_all(watches), skips_records, pause: hints.pause })
    }
}

/// Tells the sweeper about a job that another process may have ended.
fn note_change(queue: &Queue, change: &Event) {
    if let Some(id) = change.pair().and_then(|pair| queue.layout().id_of(&pair.key)) {
        queue.shared.sweeper.note_job(queue, id);
    }
}

impl Waiter {
    pub(super) fn enter(queue: &Queue, heartbeat: &Heartbeat) -> Self {
        let (first, is_first) = watch::channel(false);
        let (cancel, is_cancelled) = watch::channel(false);
        let holding = hold_watch_lock(queue.clone(), first, heartbeat.0.subscribe(), Cancellation::by(is_cancelled));
        let mut lock = JoinSet::new();
        lock.spawn_on(holding, queue.kv.engine().runtime());
        Self { lock, cancel, stage: Stage::Queued(is_first) }
    }

    /// Resolves when this worker is the first, and a job may have become free since the search that gave `hints`.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing. After an error, drop the waiter.
    pub(super) async fn wait(&mut self, queue: &Queue, hints: WaitHints) -> Result<()> {
        match &mut self.stage {
            Stage::Queued(is_first) => {
                tokio::select! {
                    biased;
                    Ok(()) = is_first.wait_for(|is_first| *is_first).map(|first| first.map(drop)) => {}
                    error = end_of(&mut self.lock) => return Err(error),
                }
                self.stage = Stage::First;
            }
            Stage::Watching(changes) if changes.suit(queue, hints) => {
                let changes = &mut changes.watches;
                // If this check deletes a claim, the watch delivers that deletion and wakes the worker.
                let search = OptionFuture::from(hints.has_claims.then(|| check_claims(queue, CHECK_WHILE_WAITING)));
                let next_search = search.await.transpose()?.flatten();
                let next_search = next_search.map(|at| sleep(at.saturating_duration_since(Instant::now())));
                tokio::select! {
                    biased;
                    error = end_of(&mut self.lock) => return Err(error),
                    Some(()) = OptionFuture::from(next_search) => {}
                    Some(()) = OptionFuture::from(hints.next_due.map(|due| due.wait(queue))) => {}
                    change = changes.next() => note_change(queue, &change.ok_or_else(watch_ended)??),
                }
                // One search covers all changes so far.
                while let Some(Some(change)) = changes.next().now_or_never() {
                    note_change(queue, &change?);
                }
            }
            Stage::First | Stage::Watching(_) => {
                // The old watches end first, or the new ones would share their feeds.
                self.stage = Stage::First;
                self.stage = Stage::Watching(Changes::open(queue, hints).await?);
            }
        }
        Ok(())
    }

    /// Gives up the position, and waits for the store's reply.
    pub(super) async fn leave(mut self) {
        self.cancel.send_replace(true);
        end_of(&mut self.lock).await;
    }
}

/// Returns the options of a lock with which one worker acts for the others.
pub(super) fn worker_lock(queue: &Queue) -> LockOptions {
    // Ignore the `lock_hold` option, because the lock may be held for as long as there are no jobs.
    with!(
        LockOptions::default(),
        id = queue.worker_id.clone(),
        layout = Some(WATCH_LOCK_LAYOUT),
        ttl = Some(queue.kv.limits().nearest_ttl(WATCH_LOCK_TTL)),
        hold = Some(Duration::ZERO),
        wait = Some(Duration::MAX),
        skips_delay = true,
        purpose = LockPurpose::Worker
    )
}

/// Acquires the watch lock, and holds it while the worker is being polled. Returns the reason why it stopped.
async fn hold_watch_lock(
    queue: Queue,
    first: watch::Sender<bool>,
    mut heartbeat: watch::Receiver<()>,
    cancellation: Cancellation,
) -> Error {
    let options = with!(worker_lock(&queue), cancellation = cancellation.clone());
    let unpolled = async { while let Ok(Ok(())) = tokio::time::timeout(WATCH_LOCK_TTL, heartbeat.changed()).await {} };
    tokio::pin!(unpolled);
    let idle = || Error::new(ErrorKind::LockLost, "the worker does not poll its call");
    let name = queue.watch_lock();
    let lock = tokio::select! {
        biased;
        lock = queue.kv.lock_opts(&name, options) => match lock {
            Ok(lock) => lock,
            Err(error) => return error,
        },
        () = &mut unpolled => return idle(),
    };
    first.send_replace(true);
    // The watch lock is released in the background.
    tokio::select! {
        biased;
        lost = lock.lost() => lost,
        () = cancellation.cancelled() => lock.release().await.err().unwrap_or_else(idle),
        () = &mut unpolled => idle(),
    }
}

/// Waits for the task that holds the watch lock to end, and returns the reason.
async fn end_of(lock: &mut JoinSet<Error>) -> Error {
    lock.join_next().await.and_then(Result::ok).unwrap_or_else(runtime_ended)
}
