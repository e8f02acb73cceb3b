//! Delivers the events of watches. A session has either persistent recursive watches or one-time watches.
//!
//! A watch lasts only as long as its connection. ZooKeeper doesn't send the events that were missed in between, so registering it
//! again would hide a gap. Its owner must register a new one and read again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use super::codec::{Frame, Writer};
use super::requests::{data, nothing, op};
use super::session::{Pipeline, Queue, Reply, Session};
use crate::error::Cause;
use crate::znode::{Stat, path};

/// The mode of `addWatch` for a znode and all its descendants.
const PERSISTENT_RECURSIVE: i32 = 1;
/// The type of `removeWatches` that servers before 3.9 accept for such a watch.
const ANY_TYPE: i32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    Created,
    Deleted,
    Changed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) kind: EventKind,
    pub(crate) path: String,
    /// The transaction that caused the event. Servers before 3.9 don't send it.
    pub(crate) zxid: Option<i64>,
}

impl Event {
    /// Returns `None` for a kind of event that a recursive watch doesn't get.
    pub(super) fn parse(frame: &Frame) -> Result<Option<Self>, Cause> {
        let mut body = frame.body()?;
        let kind = match body.int()? {
            1 => EventKind::Created,
            2 => EventKind::Deleted,
            3 => EventKind::Changed,
            _ => return Ok(None),
        };
        // The state of the session.
        body.int()?;
        Ok(Some(Self { kind, path: body.string()?, zxid: (frame.zxid > 0).then_some(frame.zxid) }))
    }
}

/// The watchers of one connection, by the path that they watch.
#[derive(Default)]
pub(super) struct Watches(HashMap<String, Vec<mpsc::UnboundedSender<Event>>>);

impl Watches {
    pub(super) fn deliver(&self, event: &Event) {
        for watcher in path::upwards(&event.path).filter_map(|path| self.0.get(path)).flatten() {
            // A watcher that is gone is about to remove itself.
            let _ = watcher.send(event.clone());
        }
    }
}

/// The events of a znode and its descendants. An event arrives before any reply that shows its change.
pub(crate) struct Watcher {
    session: Weak<Pipeline>,
    path: String,
    /// Whether the server keeps the watch until it is removed.
    is_persistent: bool,
    events: mpsc::UnboundedReceiver<Event>,
}

impl Session {
    /// Begins to watch. The watcher is complete once the reply has arrived.
    pub(crate) fn watch(&self, path: &str) -> (Watcher, Reply<()>) {
        let mut queue = self.pipeline.queue.lock();
        let encode = |out: &mut Writer<'_>| _ = out.string(path).int(PERSISTENT_RECURSIVE);
        (self.watcher(&mut queue, path, true), self.pipeline.push(&mut queue, op::ADD_WATCH, encode, nothing))
    }

    /// Reads a znode, and watches for its next change. Unlike `exists`, this leaves no watch on the server if the znode is missing.
    pub(crate) fn watch_once(&self, path: &str) -> (Watcher, Reply<Stat>) {
        let mut queue = self.pipeline.queue.lock();
        let encode = |out: &mut Writer<'_>| _ = out.string(path).flag(true);
        let decode = |frame: &Frame| data(&mut frame.body()?).map(|(_, stat)| stat);
        (self.watcher(&mut queue, path, false), self.pipeline.push(&mut queue, op::GET_DATA, encode, decode))
    }

    fn watcher(&self, queue: &mut Queue, path: &str, is_persistent: bool) -> Watcher {
        let (sender, events) = mpsc::unbounded_channel();
        if queue.is_connected() {
            queue.watches.0.entry(path.to_owned()).or_default().push(sender);
        }
        Watcher { session: Arc::downgrade(&self.pipeline), path: path.to_owned(), is_persistent, events }
    }

    /// Returns how many paths the session watches.
    pub(crate) fn watched_paths(&self) -> usize {
        self.pipeline.queue.lock().watches.0.len()
    }
}

impl Watcher {
    /// Waits for the next event. Returns `None` once the connection has ended. This is cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Event> {
        self.events.recv().await
    }

    /// Returns the next event, if one has arrived.
    ///
    /// # Errors
    /// Fails once the connection has ended.
    pub(crate) fn try_next(&mut self) -> Result<Option<Event>, Cause> {
        match self.events.try_recv() {
            Ok(event) => Ok(Some(event)),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(Cause::ConnectionLoss),
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.events.close();
        let Some(session) = self.session.upgrade() else { return };
        let mut queue = session.queue.lock();
        let Some(watchers) = queue.watches.0.get_mut(&self.path) else { return };
        watchers.retain(|watcher| !watcher.is_closed());
        if watchers.is_empty() {
            queue.watches.0.remove(&self.path);
            if !self.is_persistent {
                return;
            }
            drop(session.push(&mut queue, op::REMOVE_WATCHES, |out| _ = out.string(&self.path).int(ANY_TYPE), nothing));
        }
    }
}
