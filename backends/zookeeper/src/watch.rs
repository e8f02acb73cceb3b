//! Watches. A persistent recursive ZooKeeper watch reports which keys changed, but not their values. A background task, the
//! *follower*, reads the keys that changed since the last batch and delivers them as the next batch (contract 7.6).

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kvdb_core::backend::{Backoff, Gate};
use kvdb_core::{Change, Changes, Entry, Error, ErrorKind, Feed, Key, KeyRange, Result, Retry, Revision, WatchSpec};
use kvdb_net::{backoff, future_revision};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::connection::status;
use crate::error::is_lost;
use crate::keys::snapshot::pending::Node;
use crate::keys::snapshot::{Snapshot, Tracker};
use crate::state::Ensemble;

/// How many batches are buffered for a slow reader. While the buffer is full, only the names of changed keys are kept.
const ROOM: usize = 4;

/// Registers a watch and reads the present state. The servers report all changes after that.
///
/// # Errors
/// `Compacted` if the range may have changed after `spec.after`, because ZooKeeper keeps no history. Directories that
/// were created or deleted count as changes too. `FutureRevision` if the store has not reached `spec.after`.
pub(crate) async fn open(ensemble: &Arc<Ensemble>, spec: &WatchSpec) -> Result<Feed> {
    let mut follower = Follower::new(ensemble, &spec.range, spec.previous)?;
    let changed = follower.begin().await?;
    let mut position = follower.position();
    if let Some(after) = spec.after {
        let oldest = Revision::new(changed.cast_unsigned());
        if oldest > after {
            return Err(Error::new(
                ErrorKind::Compacted { oldest },
                "ZooKeeper keeps no history, and the range may have changed since; watch from the present state",
            ));
        }
        if after > position {
            check_past(ensemble, spec, after).await?;
            follower.position = follower.position.max(after.get().cast_signed());
            position = after;
        }
    }
    let (sender, receiver) = mpsc::channel(ROOM);
    let caught_up = spec.after.map(|_| Ok(Changes::Progress(position)));
    // Ends the follower's task when the feed is dropped.
    let mut owner = JoinSet::new();
    owner.spawn(follower.run(sender));
    let later = stream::unfold((receiver, owner), |(mut receiver, owner)| async move {
        Some((receiver.recv().await?, (receiver, owner)))
    });
    let changes = stream::iter(caught_up).chain(later);
    Ok(Feed { revision: position, changes: Box::pin(changes) })
}

/// Rejects a revision that the store has not reached yet. Finding the store's current revision requires a write.
async fn check_past(ensemble: &Ensemble, spec: &WatchSpec, after: Revision) -> Result<()> {
    let client = ensemble.sessions.client().await?;
    let below = ensemble.layout().prefix(&ensemble.layout().root(&spec.range)?).unwrap_or_default();
    let current = match ensemble.pass_barrier(&client, &below).await? {
        Some(zxid) => Some(Revision::new(zxid.cast_unsigned())),
        None => status::newest_zxid(&ensemble.sessions, after).await,
    };
    match current {
        Some(current) if after > current => Err(future_revision(current)),
        _ => Ok(()),
    }
}

struct Follower {
    ensemble: Arc<Ensemble>,
    range: KeyRange,
    tracker: Tracker,
    values: bool,
    /// The delivered entries and their fingerprints. Values are kept only if the watch returns previous entries.
    known: BTreeMap<Key, (Entry, u64)>,
    /// How many restores the handle had noticed when the range was last read.
    restores: usize,
    /// All changes up to this zxid are delivered.
    position: i64,
    closed: watch::Receiver<bool>,
    backoff: Backoff,
}

/// Distinguishes two writes to a key. The zxid is not enough, because a restored server reuses zxids.
fn fingerprint(entry: &Entry) -> u64 {
    let mut hasher = DefaultHasher::new();
    (entry.modified, &entry.value).hash(&mut hasher);
    hasher.finish()
}

impl Follower {
    /// # Errors
    /// `InvalidArgument` for a range that the layout cannot store.
    fn new(ensemble: &Arc<Ensemble>, range: &KeyRange, values: bool) -> Result<Self> {
        Ok(Self {
            ensemble: Arc::clone(ensemble),
            range: range.clone(),
            tracker: Tracker::new(ensemble, range)?,
            values,
            known: BTreeMap::new(),
            restores: 0,
            position: 0,
            closed: ensemble.gate.subscribe(),
            backoff: backoff(),
        })
    }

    fn position(&self) -> Revision {
        Revision::new(self.position.cast_unsigned())
    }

    /// Registers the watch and reads the range. Returns the newest zxid that can have changed it.
    async fn begin(&mut self) -> Result<i64> {
        // A new session can find that the server was restored, which lowers `seen`.
        self.ensemble.sessions.client().await?;
        self.restores = self.ensemble.sessions.restores();
        let seen = self.ensemble.sessions.seen();
        let (snapshot, changed) = self.tracker.read_whole().await?;
        self.position = seen.max(snapshot.last);
        for entry in self.entries(snapshot.nodes) {
            self.remember(entry);
        }
        Ok(changed)
    }

    /// Filters out a node that the watch should hide. A single-key watch shows whatever a read of that key would return.
    fn shown(&self, node: Node) -> Node {
        let all = self.range.as_single().is_some();
        node.filter(|(_, value, stat)| all || self.ensemble.layout().lists(value, stat))
    }

    /// Returns the entries that the watch shows, in key order.
    fn entries(&self, nodes: HashMap<String, Node>) -> Vec<Entry> {
        let shown = nodes.into_iter().filter_map(|(value_node, node)| Some((value_node, self.shown(node)?)));
        self.ensemble.entries(shown)
    }

    fn remember(&mut self, mut entry: Entry) {
        let fingerprint = fingerprint(&entry);
        if !self.values {
            entry.value = Bytes::new();
        }
        self.known.insert(entry.key.clone(), (entry, fingerprint));
    }

    /// Delivers batches until the handle is closed, the reader is gone or the user may no longer read the range.
    async fn run(mut self, sender: mpsc::Sender<Result<Changes>>) {
        let sessions = Arc::clone(&self.ensemble.sessions);
        let settings = &sessions.settings;
        loop {
            let identities = settings.identities();
            let mut closed = self.closed.clone();
            let step = tokio::select! {
                biased;
                _ = closed.wait_for(|closed| *closed) => Err(Gate::closed_error()),
                step = self.next(&sender) => step,
            };
            match step {
                Ok(()) => self.backoff.reset(),
                Err(error) if error.retry() == Retry::Safe || settings.had_old_password(identities, &error) => {
                    self.tracker.unregister();
                    self.backoff.pause_until_closed(&mut self.closed).await;
                }
                Err(error) => {
                    let _ = sender.send(Err(error)).await;
                    return;
                }
            }
        }
    }

    /// Waits for a change and for buffer space, then delivers the next batch.
    async fn next(&mut self, sender: &mpsc::Sender<Result<Changes>>) -> Result<()> {
        self.tracker.until_changed(&self.known).await?;
        let room = loop {
            tokio::select! {
                biased;
                room = sender.reserve() => break room,
                () = self.tracker.receive(), if self.tracker.is_registered() => {}
            }
        };
        let Ok(room) = room else { return Err(Gate::closed_error()) };
        let dated = !self.ensemble.sessions.events_are_undated();
        let changes = match self.tracker.knows_changes() {
            true if dated => match self.tracker.read_pending().await {
                Ok(snapshot) => self.changes_to(snapshot),
                // The known entries are kept, so that the next comparison finds every change.
                Err(error) if is_lost(&error) => {
                    self.tracker.unregister();
                    return Ok(());
                }
                Err(error) => return Err(error),
            },
            true => {
                let (snapshot, _) = self.tracker.read_still().await?;
                self.changes_to_whole(snapshot)
            }
            false => {
                let began = Instant::now();
                let whole = self.tracker.read_whole().await;
                self.ensemble.gate.note(began, &whole);
                self.changes_to_whole(whole?.0)
            }
        };
        if let Some(changes) = changes {
            room.send(Ok(changes));
        }
        Ok(())
    }

    /// Compares a snapshot of the changed keys with what was delivered. Returns the differences as a batch.
    fn changes_to(&mut self, snapshot: Snapshot) -> Option<Changes> {
        let nodes = snapshot.nodes.into_iter().filter_map(|(value_node, node)| match self.shown(node) {
            Some((key, value, stat)) => {
                let entry = self.ensemble.entry(key.clone(), &value_node, value, &stat);
                Some((key, Some(entry)))
            }
            None => self.ensemble.layout().key(&value_node).map(|key| (key, None)),
        });
        let changed = self.changed(nodes.collect());
        if changed.iter().any(|(_, entry)| entry.as_ref().is_some_and(|entry| entry.modified <= self.position())) {
            // The store was restored to an older state: the whole range must be read.
            self.tracker.unregister();
            return None;
        }
        self.batch(changed, snapshot.last)
    }

    /// Like `changes_to`, but for a snapshot of the whole range. Returns a `Resync` if the store was restored to an older
    /// state.
    fn changes_to_whole(&mut self, snapshot: Snapshot) -> Option<Changes> {
        let present = self.entries(snapshot.nodes);
        let mut now: BTreeMap<Key, Option<Entry>> = self.known.keys().map(|key| (key.clone(), None)).collect();
        now.extend(present.iter().map(|entry| (entry.key.clone(), Some(entry.clone()))));
        let changed = self.changed(now);
        let before = std::mem::replace(&mut self.restores, self.ensemble.sessions.restores());
        if before == self.restores
            && changed.iter().all(|(_, entry)| entry.as_ref().is_none_or(|entry| entry.modified > self.position()))
        {
            return self.batch(changed, snapshot.last);
        }
        self.known.clear();
        present.iter().for_each(|entry| self.remember(entry.clone()));
        self.position = snapshot.last.max(1);
        Some(Changes::Resync { revision: self.position(), present })
    }

    /// Returns the keys whose present state was not delivered yet.
    fn changed(&self, now: BTreeMap<Key, Option<Entry>>) -> Vec<(Key, Option<Entry>)> {
        let differs = |key: &Key, entry: &Option<Entry>| {
            self.known.get(key).map(|(_, known)| *known) != entry.as_ref().map(fingerprint)
        };
        now.into_iter().filter(|(key, entry)| differs(key, entry)).collect()
    }

    /// Builds a batch: writes ordered by revision, then deletions ordered by key. Deletions get the batch's revision.
    fn batch(&mut self, mut changed: Vec<(Key, Option<Entry>)>, last: i64) -> Option<Changes> {
        if changed.is_empty() {
            return None;
        }
        changed.sort_by_key(|(_, entry)| entry.as_ref().map_or(Revision::MAX, |entry| entry.modified));
        let newest = changed.iter().filter_map(|(_, entry)| entry.as_ref()).map(|entry| entry.modified.get());
        // The position must rise with every batch, even if no zxid shows when the change happened.
        let least = self.position.saturating_add(1);
        self.position = newest.max().map_or(0, u64::cast_signed).max(last).max(least);
        let revision = self.position();
        let changes = changed.into_iter().map(|(key, entry)| {
            // A deletion always has the entry that was deleted.
            let previous = self.known.remove(&key).map(|(entry, _)| entry);
            match entry {
                Some(entry) => {
                    self.remember(entry.clone());
                    Change::Put { entry, previous: previous.filter(|_| self.values) }
                }
                None => Change::Delete { key, revision, expired: false, previous },
            }
        });
        let changes = changes.collect();
        Some(Changes::Batch { revision, changes })
    }
}
