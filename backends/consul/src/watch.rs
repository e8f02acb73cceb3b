//! Watches. A range has a blocking query of its own while a connection is free, and otherwise waits for a shared one.
//! Each read is a snapshot. Its differences from the previous one are delivered as one batch (contract 7.6).

use std::sync::Arc;

use kvdb_core::backend::{Backoff, Gate, Known};
use kvdb_core::{Change, Changes, Error, ErrorKind, Feed, Key, KeyRange, Result, Retry, Revision, WatchSpec};
use kvdb_net::{Source, backoff, feed, future_revision};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backend::Shared;
use crate::key_path::{common_prefix, plain_part};
use crate::read::{Hold, RangeSnapshot};

/// Registers a watch. Reads the present state, and compares every later reply with the previous one.
///
/// # Errors
/// `Compacted` if the range has changed after `spec.after`, because Consul keeps no history; `FutureRevision` if the
/// store has not reached `spec.after`. A deletion is not noticed any more after 15 minutes, when Consul has removed its
/// tombstone.
pub(crate) async fn open(shared: &Arc<Shared>, spec: &WatchSpec) -> Result<Feed> {
    let closed = shared.gate.subscribe();
    let present = shared.snapshot(&spec.range, "consistent", None).await?;
    if present.entries.is_empty() {
        shared.check_readable(&spec.range).await?;
    }
    let mut position = present.revision;
    if let Some(after) = spec.after {
        let changed = Revision::new(present.index);
        if changed > after {
            return Err(Error::new(
                ErrorKind::Compacted { oldest: changed },
                "Consul keeps no history, and the range has changed since; watch from the present state",
            ));
        }
        if after > position {
            check_past(shared, &spec.range, after).await?;
        }
        position = after;
    }
    let mut known = Known::new(spec.previous);
    present.entries.iter().for_each(|entry| known.put(entry));
    let follower = Follower {
        shared: Arc::clone(shared),
        range: spec.range.clone(),
        index: present.index.max(1),
        last: present.index.max(1),
        position,
        seen: Some(present.revision),
        empty: present.entries.is_empty(),
        known,
        closed,
        ready: Instant::now(),
        caught_up: spec.after.map(|_| position),
        backoff: backoff(),
    };
    Ok(Feed { revision: position, changes: feed(follower) })
}

/// Refuses a revision that the store has not reached. The reply for a range has the index of its own last change. The
/// reply for a key that does not exist has the index of the whole store.
async fn check_past(shared: &Shared, range: &KeyRange, after: Revision) -> Result<()> {
    let prefix = common_prefix(range);
    let absent = format!("{}_kvdb/none/{:016x}", plain_part(prefix), rand::random::<u64>());
    let (_, present) = shared.item(&Key::from(absent), "consistent").await?;
    if after > present {
        return Err(future_revision(present));
    }
    Ok(())
}

/// Returns about how many bytes the reply with a snapshot has.
fn bytes_of(snapshot: &RangeSnapshot) -> usize {
    /// The bytes of an entry besides its key and value: its other fields and their names.
    const ENTRY: usize = 150;
    // A value is sent as base64.
    snapshot.entries.iter().map(|entry| entry.key.len() + entry.value.len() / 3 * 4 + ENTRY).sum()
}

struct Follower {
    shared: Arc<Shared>,
    range: KeyRange,
    /// The next query waits until the range's index is above this one. 0 returns the present state at once.
    index: u64,
    /// The index of the last reply.
    last: u64,
    /// All changes up to this revision are delivered.
    position: Revision,
    /// The revision of the last read. `None` if that failed.
    seen: Option<Revision>,
    known: Known,
    empty: bool,
    closed: watch::Receiver<bool>,
    /// The earliest time of the next read.
    ready: Instant,
    /// The progress to deliver first.
    caught_up: Option<Revision>,
    backoff: Backoff,
}

impl Source for Follower {
    async fn next(&mut self) -> Result<Changes> {
        if let Some(revision) = self.caught_up.take() {
            return Ok(Changes::Progress(revision));
        }
        loop {
            let mut closed = self.closed.clone();
            let asked = Instant::now();
            let reply = tokio::select! {
                biased;
                _ = closed.wait_for(|closed| *closed) => return Err(Gate::closed_error()),
                reply = self.ask() => reply,
            };
            self.shared.gate.note(Instant::now(), &reply);
            self.seen = reply.as_ref().ok().map(|(snapshot, _)| snapshot.revision);
            match reply {
                Ok((snapshot, held)) => {
                    self.backoff.reset();
                    self.ready = Instant::now() + self.shared.time_for(bytes_of(&snapshot));
                    // When an operator restores the store, Consul ends the query with the state from before the restore
                    // (seen with 1.8.7). The next query would then wait for an index that is far away.
                    let woken = held && snapshot.index == self.index && asked.elapsed() < self.shared.wait;
                    let changes = self.changes_to(snapshot);
                    if woken {
                        self.index = 0;
                    }
                    if let Some(changes) = changes {
                        return Ok(changes);
                    }
                }
                // The known entries are kept, so that the next comparison finds every change.
                Err(error) if error.retry() == Retry::Safe => self.backoff.pause_until_closed(&mut self.closed).await,
                Err(error) => return Err(error),
            }
        }
    }
}

impl Follower {
    /// Reads the range when it may have changed. Also returns whether that read was a blocking query.
    async fn ask(&self) -> Result<(RangeSnapshot, bool)> {
        tokio::time::sleep_until(self.ready).await;
        let permit = Arc::clone(&self.shared.own_queries).try_acquire_owned().ok().filter(|_| self.index > 0);
        let held = permit.is_some();
        let snapshot = if let Some(permit) = permit {
            let (range, hold) = (self.range.clone(), Hold { index: self.index, wait: self.shared.wait });
            let query = |shared: Arc<Shared>| async move { shared.snapshot(&range, "consistent", Some(&hold)).await };
            self.shared.to_its_end(permit, query).await?
        } else {
            if let Some(seen) = self.seen.filter(|_| self.index > 0) {
                self.shared.until_changed(plain_part(common_prefix(&self.range)), seen.get(), self.empty).await;
            }
            self.shared.snapshot(&self.range, "consistent", None).await?
        };
        if snapshot.entries.is_empty() && !self.empty {
            self.shared.check_readable(&self.range).await?;
        }
        Ok((snapshot, held))
    }

    /// Returns the differences from the previous snapshot.
    fn changes_to(&mut self, snapshot: RangeSnapshot) -> Option<Changes> {
        // The index goes back when Consul removes a tombstone or an operator restores the store. Then the present state
        // is read again.
        if snapshot.index < self.last {
            (self.index, self.last) = (0, 0);
            self.shared.last_index.forget();
            return None;
        }
        self.index = snapshot.index.max(1);
        self.last = self.index;
        self.empty = snapshot.entries.is_empty();
        let revision = snapshot.revision;
        let changes = self.known.differences(&snapshot.entries, revision);
        if changes.is_empty() {
            return None;
        }
        let newer = |change: &Change| match change {
            Change::Put { entry, .. } => entry.modified > self.position,
            Change::Delete { .. } => true,
        };
        let ordered = revision > self.position && changes.iter().all(newer);
        self.position = revision;
        Some(match ordered {
            true => Changes::Batch { revision, changes },
            false => Changes::Resync { revision, present: snapshot.entries },
        })
    }
}
