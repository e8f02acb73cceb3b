//! Watches. Each watch is just a position in the log, so a stalled reader uses no resources.

pub(crate) mod poll;

use std::sync::Arc;

use kvdb_core::backend::Gate;
use kvdb_core::{Change, Changes, Error, ErrorKind, Feed, Result, WatchSpec};
use kvdb_net::{Batches, Source, compacted, feed};
use tokio::sync::watch;

use crate::call::{Bounds, Call, Position, ReplyRow, bounds, number, revision};
use crate::connection::client::Client;
use crate::connection::signal::Waker;
use crate::error::unexpected;
use crate::keys::read::horizon;

/// The maximum number of changes per read, and their approximate size limit.
const ROWS: i64 = 1_000;
const BYTES: i64 = 1 << 20;

pub(crate) async fn open(client: &Arc<Client>, spec: &WatchSpec) -> Result<Feed> {
    // From now on every change wakes the watch.
    let waker = client.signal.register(&spec.range);
    let now = horizon(client).await?;
    let start = now.readable(spec.after)?;
    let mut batches = Batches::new(start);
    if spec.after.is_some() {
        batches.promise(now.newest);
    }
    let follower = Follower {
        client: Arc::clone(client),
        closed: client.gate.subscribe(),
        waker,
        range: bounds(&spec.range),
        previous: spec.previous,
        position: Position::end_of(number(start)),
        batches,
        may_have_changes: start < now.newest || spec.after.is_some(),
        progress_requests: client.signal.progress_requests(),
    };
    Ok(Feed { revision: now.newest, changes: feed(follower) })
}

struct Follower {
    client: Arc<Client>,
    closed: watch::Receiver<bool>,
    waker: Waker,
    range: Bounds,
    /// Whether puts have the previous entry.
    previous: bool,
    /// The last change that was read.
    position: Position,
    batches: Batches,
    /// Whether there may be more in the log.
    may_have_changes: bool,
    progress_requests: watch::Receiver<()>,
}

impl Source for Follower {
    /// # Cancel safety
    /// Dropping the future loses nothing: the position moves together with the changes.
    async fn next(&mut self) -> Result<Changes> {
        loop {
            if *self.closed.borrow() {
                return Err(Gate::closed_error());
            }
            if let Some(changes) = self.batches.pop() {
                return Ok(changes);
            }
            if self.may_have_changes {
                self.read().await?;
                continue;
            }
            self.catch_up();
            tokio::select! {
                biased;
                _ = self.closed.changed() => {}
                _ = self.progress_requests.changed() => self.report_progress(),
                () = self.waker.woken() => self.may_have_changes = true,
            }
        }
    }
}

impl Follower {
    /// Records how far this watch has read, and skips the revisions in which polls found nothing for it.
    fn catch_up(&mut self) {
        self.position.revision = self.waker.note_read(self.position.revision);
    }

    fn report_progress(&mut self) {
        self.catch_up();
        self.batches.advance(revision(Some(self.position.revision)));
    }

    /// Reads the next part of the log.
    async fn read(&mut self) -> Result<()> {
        let call = Call::changes(self.position, &self.range).number(ROWS).number(BYTES).flag(self.previous);
        let mut rows = self.client.ask(call).await?.into_iter().peekable();
        let now = rows.next().ok_or_else(unexpected)?.horizon()?;
        if self.position.revision < number(now.pruned) {
            return Err(compacted(now.oldest));
        }
        if self.position.revision > number(now.newest) {
            let message =
                "the store was emptied or replaced; start from the present state, or watch with on_gap(Resync)";
            return Err(Error::new(ErrorKind::FutureRevision { current: now.newest }, message));
        }
        let mut more = false;
        while let Some(row) = rows.next() {
            if row.op < 0 {
                more = row.part != 0;
                break;
            }
            let revision = row.modified();
            self.position = Position { revision: number(revision), index: row.op - 1 };
            let before = rows.next_if(|next| next.part == 1 && next.op == row.op);
            self.batches.push(revision, change(row, before, self.previous)?)?;
        }
        self.may_have_changes = more;
        if !more {
            self.batches.complete()?;
            self.position = Position::end_of(self.position.revision.max(number(now.newest)));
            if self.batches.owes_progress() {
                self.batches.advance(now.newest);
            }
        }
        Ok(())
    }
}

/// The change that a row of the log describes. A deletion always has the previous entry.
fn change(row: ReplyRow, before: Option<ReplyRow>, wanted: bool) -> Result<Change> {
    let key = row.key.clone().ok_or_else(unexpected)?;
    let previous = before.map(|before| before.entry(key.clone(), None));
    let revision = row.modified();
    Ok(match row.number {
        Some(0) => Change::Put { entry: row.entry(key, None), previous: previous.filter(|_| wanted) },
        state => Change::Delete { key, revision, expired: state == Some(2), previous },
    })
}
