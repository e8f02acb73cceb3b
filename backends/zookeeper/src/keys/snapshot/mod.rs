//! Reads a range at one zxid, although that takes several requests. A persistent recursive watch reports which keys change in the
//! meantime, and those are read again. Watches and large lists both rely on this.

pub(crate) mod pending;
mod silence;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use kvdb_core::{Entry, Error, ErrorKind, Key, KeyRange, Result, Retry};
use tokio::time::sleep_until;

use crate::connection::wire::{Event, EventKind, NodeRead, Watcher};
use crate::connection::{Client, read_reply};
use crate::error::{contention, unwatched};
use crate::keys::multi_read::{read_node, read_nodes};
use crate::keys::snapshot::pending::{Node, Pending};
use crate::keys::snapshot::silence::Silence;
use crate::keys::tree::{self, Known};
use crate::state::Ensemble;
use crate::znode::path;

/// How many changed keys are tracked between reads. Beyond this limit, the whole range is reread.
const PENDING: usize = 10_000;

/// How many times to read a range that keeps changing, on servers whose events have no zxid.
const STILL_ROUNDS: usize = 64;

/// A registered watch. It is dropped as soon as its connection breaks, because ZooKeeper does not send the events that
/// were missed.
struct Registration {
    client: Arc<Client>,
    watcher: Watcher,
    silence: Silence,
}

/// How to read a range with many nodes.
#[derive(Clone, Copy)]
enum LargeRange {
    InParts,
    /// In one request if it fits, which is slower.
    Atomically,
}

/// A range, or what changed in it, at one zxid.
pub(crate) struct Snapshot {
    pub(crate) nodes: HashMap<String, Node>,
    /// The snapshot contains every change of the range up to this zxid.
    pub(crate) last: i64,
}

/// Returns a snapshot of a range and its zxid, even under continuous writes.
pub(crate) async fn whole(ensemble: &Arc<Ensemble>, range: &KeyRange) -> Result<(HashMap<String, Node>, i64)> {
    let (snapshot, _) = Tracker::new(ensemble, range)?.read_whole().await?;
    Ok((snapshot.nodes, snapshot.last))
}

fn broken() -> Error {
    Error::new(ErrorKind::Unavailable, "the connection broke").with_retry(Retry::Safe)
}

/// Tracks which keys of a range have changed since they were read.
pub(crate) struct Tracker {
    ensemble: Arc<Ensemble>,
    range: KeyRange,
    /// The watched path.
    root: String,
    registration: Option<Registration>,
    pending: Pending,
}

impl Tracker {
    /// # Errors
    /// `InvalidArgument` for a range that the layout cannot store.
    pub(crate) fn new(ensemble: &Arc<Ensemble>, range: &KeyRange) -> Result<Self> {
        let root = match range.as_single() {
            Some(key) => ensemble.layout().value(key.as_bytes())?,
            None => ensemble.layout().root(range)?,
        };
        Ok(Self {
            ensemble: Arc::clone(ensemble),
            range: range.clone(),
            root,
            registration: None,
            pending: Pending::default(),
        })
    }

    pub(crate) const fn is_registered(&self) -> bool {
        self.registration.is_some()
    }

    /// Removes the watch, so that the whole range must be read again.
    pub(crate) fn unregister(&mut self) {
        self.registration = None;
    }

    /// Returns whether the events so far name every key that has changed.
    pub(crate) fn knows_changes(&self) -> bool {
        self.is_registered() && self.pending.value_nodes.len() <= PENDING
    }

    /// Waits until a key has changed or the registration has ended. `known` has the entries that the watch has delivered.
    pub(crate) async fn until_changed(&mut self, known: &BTreeMap<Key, (Entry, u64)>) -> Result<()> {
        while self.pending.value_nodes.is_empty()
            && let Some(registration) = &self.registration
        {
            let due = registration.silence.due();
            tokio::select! {
                biased;
                () = sleep_until(due) => self.check_silence(known).await?,
                () = self.receive() => {}
            }
        }
        Ok(())
    }

    /// Drops the registration if the server may have withheld an event, so that the whole range is read again.
    async fn check_silence(&mut self, known: &BTreeMap<Key, (Entry, u64)>) -> Result<()> {
        let Some(Registration { client, silence, .. }) = &mut self.registration else { return Ok(()) };
        let layout = self.ensemble.layout();
        let surprises = match self.range.as_single() {
            Some(key) => {
                let modified = known.get(key).map(|(entry, _)| entry.modified);
                silence.check_key(client, &self.root, modified).await?
            }
            None => {
                let keys = silence
                    .next_keys(known)
                    .map(|(key, (entry, _))| Ok((layout.value(key.as_bytes())?, entry.modified)));
                let keys = keys.collect::<Result<_>>()?;
                silence.check_tree(client, &self.root, keys).await?
            }
        };
        self.drain()?;
        let identities = self.ensemble.sessions.settings.identities();
        // An event arrives before the reply that shows its change.
        self.registration.take_if(|registration| registration.silence.may_have_missed(&surprises, identities));
        Ok(())
    }

    pub(crate) async fn receive(&mut self) {
        if let Some(registration) = &mut self.registration {
            match registration.watcher.next().await {
                Some(event) => self.note(event, PENDING),
                None => self.registration = None,
            }
        }
    }

    /// Records all events that have arrived. No limit applies, because validating the current read requires every event.
    fn drain(&mut self) -> Result<()> {
        while let Some(registration) = &mut self.registration {
            match registration.watcher.try_next() {
                Ok(Some(event)) => self.note(event, usize::MAX),
                Ok(None) => return Ok(()),
                Err(_) => self.registration = None,
            }
        }
        Err(broken())
    }

    /// Records an event, unless more than `most` keys are already pending.
    fn note(&mut self, event: Event, most: usize) {
        if event.zxid.is_none() {
            self.ensemble.sessions.note_undated_events();
        }
        let layout = self.ensemble.layout();
        if let Some(registration) = &mut self.registration {
            let is_directory = |path: &str| layout.is_plain(path) || !path::is_value_node(path);
            registration.silence.note(&event, |path| is_directory(path) && layout.may_hold(&self.range, path));
        }
        if self.root == "/" && path::is_system(&event.path) {
            return;
        }
        let zxid = event.zxid.unwrap_or_default();
        let parent = path::parent(&event.path);
        // In the plain layout, a parent without data is listed or hidden depending on its children.
        if layout.is_plain(parent) && self.range.as_single().is_none() && event.kind != EventKind::Changed {
            self.note_change(parent.to_owned(), zxid, EventKind::Changed, most);
        }
        self.note_change(event.path, zxid, event.kind, most);
    }

    fn note_change(&mut self, path: String, transaction: i64, event: EventKind, most: usize) {
        // Keep one key more than `most` to signal overflow.
        if self.pending.value_nodes.len() <= most
            && self.ensemble.layout().key(&path).is_some_and(|key| self.range.contains(key.as_bytes()))
        {
            self.pending.note(path, transaction, event);
        }
    }

    /// Registers the watch again and reads the whole range. Also returns the newest zxid that can have changed it.
    pub(crate) async fn read_whole(&mut self) -> Result<(Snapshot, i64)> {
        // Removes the old watch before the new one is registered.
        self.registration = None;
        self.pending = Pending::default();
        let client = self.ensemble.sessions.client().await?;
        // Both requests are sent before either is awaited. Later reads return no state older than this call.
        let silence = Silence::new(&client, self.ensemble.sessions.settings.identities());
        let (watcher, watching) = client.watch(&self.root);
        let caught_up = self.ensemble.sessions.catch_up(&client);
        watching.await.map_err(unwatched)?;
        read_reply(caught_up).await?;
        self.registration = Some(Registration { client: Arc::clone(&client), watcher, silence });
        if self.ensemble.sessions.events_are_undated() {
            return self.read_still().await;
        }
        let (mut snapshot, _) = self.read_range(&client, LargeRange::InParts).await?;
        let changed = snapshot.last;
        self.drain()?;
        snapshot.last = changed.max(self.pending.last);
        // Nodes that changed during the read are read again.
        let snapshot = self.settle(snapshot).await?;
        let changed = changed.max(snapshot.last);
        Ok((snapshot, changed))
    }

    /// Reads the whole range. The snapshot has the last zxid that can have changed it. Also returns whether all of it was read in
    /// one step.
    async fn read_range(&mut self, client: &Client, large: LargeRange) -> Result<(Snapshot, bool)> {
        if let Some(key) = self.range.as_single() {
            let node = read_node(client, &self.root).await?.map(|(value, stat)| (key.clone(), value, stat));
            let snapshot = match &node {
                Some((.., stat)) => Snapshot { last: stat.mzxid, nodes: HashMap::from([(self.root.clone(), node)]) },
                None => Snapshot { last: tree::last_change_above(client, &self.root).await?, nodes: HashMap::new() },
            };
            return Ok((snapshot, true));
        }
        let mut known = Known::below(self.ensemble.layout(), &self.root);
        tree::explore(client, &self.range, &mut known).await?;
        let mut reading = match large {
            LargeRange::InParts if known.is_large() => tree::read_known(client, &self.range, known).await?,
            _ => tree::read(client, &self.range, &mut known, true).await?,
        };
        if reading.directories.is_empty() {
            reading.newest = reading.newest.max(tree::last_change_above(client, &self.root).await?);
        }
        if let Some(registration) = &mut self.registration {
            registration.silence.expect(reading.directories);
        }
        let nodes = reading.nodes.into_iter().map(|(value_node, node)| (value_node, Some(node))).collect();
        Ok((Snapshot { nodes, last: reading.newest }, reading.at_once && !reading.unknown))
    }

    /// Reads the whole range at one zxid from servers before 3.9, whose events have no zxid. The range must fit in one
    /// request, or no event may arrive while it is read.
    pub(crate) async fn read_still(&mut self) -> Result<(Snapshot, i64)> {
        for round in 0..STILL_ROUNDS {
            // The read contains the changes whose events have arrived.
            self.drain()?;
            self.pending = Pending::default();
            let Some(registration) = &self.registration else { return Err(broken()) };
            let client = Arc::clone(&registration.client);
            let large = if round == 0 { LargeRange::InParts } else { LargeRange::Atomically };
            let (snapshot, at_once) = self.read_range(&client, large).await?;
            self.drain()?;
            if at_once || self.pending.value_nodes.is_empty() {
                let last = snapshot.last;
                self.ensemble.sessions.note(last);
                return Ok((snapshot, last));
            }
        }
        Err(contention())
    }

    /// Reads what has changed since the last batch.
    pub(crate) async fn read_pending(&mut self) -> Result<Snapshot> {
        self.drain()?;
        self.settle(Snapshot { nodes: HashMap::new(), last: self.pending.last }).await
    }

    /// Completes a snapshot by reading the pending nodes until it includes every change up to its zxid.
    ///
    /// Events and replies arrive in zxid order, so the events for everything that a read shows arrive before its reply. If
    /// a node's `mzxid` is not above the snapshot's zxid, the node is unchanged since then. If a node was written later,
    /// the snapshot advances to the last write that the read shows. The snapshot therefore completes even if keys are
    /// created or written continuously.
    async fn settle(&mut self, mut snapshot: Snapshot) -> Result<Snapshot> {
        let mut missing: HashSet<String> = std::mem::take(&mut self.pending.value_nodes).into_keys().collect();
        loop {
            missing.iter().for_each(|value_node| drop(snapshot.nodes.remove(value_node)));
            let (replies, at_once) = self.read_nodes(missing).await?;
            self.drain()?;
            if self.ensemble.sessions.events_are_undated() {
                // An event without a zxid has just arrived, so the range must be read with `read_still` instead.
                return Err(broken());
            }
            let moved = self.pending.moved(snapshot.last, &replies);
            snapshot.last = moved.as_ref().map_or(snapshot.last, |moved| moved.to);
            // If the read took several requests, the first reply can miss a write that the last reply shows.
            let shown = at_once && moved.as_ref().is_none_or(|moved| moved.shown);
            missing = self.pending.take_up_to(snapshot.last, shown, &replies);
            snapshot.nodes.extend(replies.into_iter().filter(|(value_node, _)| !missing.contains(value_node)));
            if moved.is_none() && missing.is_empty() {
                self.ensemble.sessions.note(snapshot.last);
                return Ok(snapshot);
            }
        }
    }

    /// Reads value nodes, and also returns whether the read was atomic. If the set is empty, this still makes a round trip
    /// so that all earlier events have arrived.
    async fn read_nodes(&mut self, value_nodes: HashSet<String>) -> Result<(HashMap<String, Node>, bool)> {
        let Some(registration) = &self.registration else { return Err(broken()) };
        let client = Arc::clone(&registration.client);
        if value_nodes.is_empty() {
            read_reply(client.exists(&self.root)).await?;
            return Ok((HashMap::new(), true));
        }
        let value_nodes = Vec::from_iter(value_nodes);
        let reads = NodeRead::values(&value_nodes);
        let results = read_nodes(&client, &reads).await?;
        let layout = self.ensemble.layout();
        let nodes = value_nodes.into_iter().zip(results.found).map(|(value_node, found)| {
            let node = found.data().and_then(|(value, stat)| Some((layout.key(&value_node)?, value, stat)));
            (value_node, node)
        });
        Ok((nodes.collect(), results.at_once))
    }
}
