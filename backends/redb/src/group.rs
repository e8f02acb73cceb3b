//! Group commit: all waiting requests become one transaction.

use std::collections::HashMap;
use std::ops::Bound;

use kvdb_core::backend::{Bytes, Error, Gate, Revision};
use kvdb_mvcc::{Clock, Found, LeaseNumber, LeaseUpdate, Retention, Stage, Staged, Store};
use redb::{Database, ReadableDatabase, WriteTransaction};

use crate::config;
use crate::disk_space::deletion_bytes;
use crate::error::Failure;
use crate::file::Opened;
use crate::format::{LEASES, LOG, META, META_COMPACTED, META_REVISION, Stored, encode, millis, since_epoch};
use crate::history::HistoryLimits;
use crate::request::{Request, Response};
use crate::store::{FileStore, LogView, Phase, read_value};
use crate::watermark;

/// The writes and responses for a group of requests.
pub(crate) struct Plan {
    staged: Staged,
    prune: Option<Prune>,
    /// New history limits to record.
    pub(crate) limits: Option<HistoryLimits>,
    responses: Vec<Response>,
}

impl Plan {
    pub(crate) fn writes(&self) -> bool {
        !self.staged.is_empty() || self.prune.is_some() || self.limits.is_some()
    }

    /// Returns how many bytes the plan's deletions add to the log, or `None` if the plan writes nothing.
    pub(crate) fn deletion_bytes(&self) -> Option<u64> {
        let keys = self.staged.rows.iter().filter(|row| row.value.is_none()).map(|row| row.key.len());
        self.writes().then(|| deletion_bytes(keys.clone().count(), keys.sum()))
    }

    /// Rejects the plan's requests and discards its writes, but keeps its compaction and its history limits.
    pub(crate) fn refuse(self, store: &FileStore, why: fn() -> Error) -> Self {
        self.responses.into_iter().for_each(|response| response.refuse(why()));
        // Leases must still expire. Expiry loads no values.
        let published = store.shared();
        let mut stage = Stage::new(&published.index, store.clock().now(), &|_| Ok(Bytes::new()));
        stage.expire();
        Self { staged: stage.finish(), prune: self.prune, limits: self.limits, responses: Vec::new() }
    }

    /// Returns the rows to remove from the file, if the plan includes a compaction.
    pub(crate) fn garbage(&mut self) -> Option<&mut Garbage> {
        self.prune.as_mut().map(|prune| &mut prune.rows)
    }
}

/// Rows of the log that nothing can read any more.
pub(crate) type Garbage = Vec<(Revision, u32)>;

/// The old versions to delete.
struct Prune {
    floor: Revision,
    compacted: Revision,
    revision: Revision,
    rows: Garbage,
}

/// Evaluates the requests in order, so that each sees the earlier ones' writes. A failed request does not affect the
/// others. Responses to compaction requests are added to `compactions`.
pub(crate) fn evaluate(
    store: &FileStore,
    retention: Option<&mut Retention>,
    requests: Vec<Request>,
    compactions: &mut Vec<Response>,
) -> Plan {
    let now = store.clock().now();
    let mut responses = Vec::with_capacity(requests.len());
    let due = retention.and_then(|retention| retention.due(&store.shared().index.mvcc, || now));
    let asked = requests.iter().filter_map(|request| match request {
        Request::Compact { before, .. } => Some(*before),
        _ => None,
    });
    let prune = prune(store, due.into_iter().chain(asked).collect());
    let published = store.shared();
    let view = match &published.phase {
        Phase::Open(view) => Some(view),
        Phase::Failed(_) | Phase::Closed => None,
    };
    let load = |found: &Found<Stored>| match view {
        Some(view) => read_value(view, &found.meta).map_err(|failure| failure.error()),
        None => Err(Gate::closed_error()),
    };
    let mut stage = Stage::new(&published.index, now, &load);
    stage.expire();
    for request in requests {
        responses.push(match request {
            Request::Commit { batch, reply, room } => Response::new(reply, stage.commit(&batch)).holding(room),
            Request::Txn { txn, reply, room } => Response::new(reply, stage.txn(&txn)).holding(room),
            Request::Grant { ttl, reply } => Response::new(reply, stage.grant(ttl)),
            Request::KeepAlive { lease, reply } => Response::new(reply, stage.keep_alive(&lease)),
            Request::Revoke { lease, reply } => Response::new(reply, stage.revoke(&lease)),
            Request::Compact { before, reply } => {
                compactions.push(Response::new(reply, published.index.mvcc.check_not_future(before)));
                continue;
            }
            Request::RaiseLimits(_) | Request::DeferLimits(_) | Request::Wake | Request::Close => continue,
        });
    }
    Plan { staged: stage.finish(), prune, limits: None, responses }
}

/// Selects the old versions to delete. New reads of them are rejected immediately, so that none can start before the
/// deletion.
fn prune(store: &FileStore, requested: Vec<Revision>) -> Option<Prune> {
    let now = store.clock().now();
    let mut published = store.exclusive();
    let mvcc = &mut published.index.mvcc;
    let before = requested.into_iter().filter(|before| *before <= mvcc.revision()).max()?;
    let floor = mvcc.refuse_below(before, now);
    let (compacted, revision, rows) = (mvcc.compacted(), mvcc.revision(), mvcc.prunable(floor));
    Some(Prune { floor, compacted, revision, rows })
}

/// Writes a plan to disk, then publishes it, then sends the replies. The order matters: a write is neither visible nor
/// acknowledged before it is durable.
pub(crate) fn carry_out(
    store: &FileStore,
    opened: &Opened,
    durability: config::Durability,
    plan: Plan,
) -> Result<(), Failure> {
    let Plan { mut staged, prune, limits, responses } = plan;
    let work = if staged.is_empty() && prune.is_none() && limits.is_none() {
        Ok(None)
    } else {
        commit(&opened.database, durability, &staged, prune.as_ref(), limits, store.clock())
            .and_then(|view| seal(opened, durability, &staged).map(|()| Some(view)))
    };
    match work {
        Ok(view) => {
            if let Some(view) = view {
                restart_ttls(&mut staged, store.clock());
                publish(store, view, Some(staged), prune);
            }
            responses.into_iter().for_each(|response| response.send(None));
            Ok(())
        }
        Err(failure) => {
            // The store is marked as failed before the replies are sent, so every later call fails, too.
            store.end(Phase::Failed(failure.clone()));
            responses.into_iter().for_each(|response| response.send(Some(&failure)));
            Err(failure)
        }
    }
}

fn commit(
    database: &Database,
    durability: config::Durability,
    staged: &Staged,
    prune: Option<&Prune>,
    limits: Option<HistoryLimits>,
    clock: &dyn Clock,
) -> Result<LogView, Failure> {
    let mut transaction = database.begin_write().map_err(Failure::of)?;
    set_durability(&mut transaction, durability)?;
    write(&transaction, staged, prune.map_or(&[], |prune| &prune.rows), clock)?;
    if let Some(prune) = prune {
        let mut meta = transaction.open_table(META).map_err(Failure::of)?;
        meta.insert(META_COMPACTED, u128::from(prune.compacted.get())).map_err(Failure::of)?;
        meta.insert(META_REVISION, u128::from(prune.revision.get())).map_err(Failure::of)?;
    }
    if let Some(limits) = limits {
        limits.write(&mut transaction.open_table(META).map_err(Failure::of)?)?;
    }
    transaction.commit().map_err(Failure::of)?;
    view(database)
}

/// Makes a commit ready to be acknowledged.
fn seal(opened: &Opened, durability: config::Durability, staged: &Staged) -> Result<(), Failure> {
    opened.seal()?;
    match staged.rows.last() {
        Some(row) if durability == config::Durability::Full => watermark::set(opened, row.meta.modified.get()),
        _ => Ok(()),
    }
}

/// Syncs everything that was committed so far.
pub(crate) fn sync(database: &Database) -> Result<(), Failure> {
    let mut transaction = database.begin_write().map_err(Failure::of)?;
    set_durability(&mut transaction, config::Durability::Full)?;
    transaction.commit().map_err(Failure::of)
}

/// Removes rows, and lets the file reuse their pages.
pub(crate) fn remove(store: &FileStore, database: &Database, rows: &[(Revision, u32)]) -> Result<(), Failure> {
    let transaction = database.begin_write().map_err(Failure::of)?;
    write(&transaction, &Staged::default(), rows, store.clock())?;
    transaction.commit().map_err(Failure::of)?;
    // redb frees a page one commit after its last view is dropped.
    for _ in 0..2 {
        sync(database)?;
        publish(store, view(database)?, None, None);
    }
    Ok(())
}

/// Returns a view of the log as of the last commit.
pub(crate) fn view(database: &Database) -> Result<LogView, Failure> {
    let transaction = database.begin_read().map_err(Failure::of)?;
    Ok(LogView::new(transaction.open_table(LOG).map_err(Failure::of)?))
}

pub(crate) fn set_durability(
    transaction: &mut WriteTransaction,
    durability: config::Durability,
) -> Result<(), Failure> {
    // Leave redb's two-phase commit and quick repair off. Together they double the cost of a write, and opening checks the
    // whole file anyway.
    let durability = match durability {
        config::Durability::Full => redb::Durability::Immediate,
        config::Durability::None => redb::Durability::None,
    };
    transaction.set_durability(durability).map_err(Failure::of)
}

/// Writes rows and leases into the tables and deletes the rows in `garbage`.
pub(crate) fn write(
    transaction: &WriteTransaction,
    staged: &Staged,
    garbage: &[(Revision, u32)],
    clock: &dyn Clock,
) -> Result<(), Failure> {
    if !staged.rows.is_empty() || !garbage.is_empty() {
        let mut log = transaction.open_table(LOG).map_err(Failure::of)?;
        if !staged.rows.is_empty() {
            // Appending through a cursor is up to three times as fast as individual inserts.
            let mut cursor = log.upper_bound_mut(Bound::<(u64, u32)>::Unbounded).map_err(Failure::of)?;
            let mut buffer = Vec::new();
            for row in &staged.rows {
                encode(row, &mut buffer);
                cursor
                    .insert_before((row.meta.modified.get(), row.meta.sub), buffer.as_slice())
                    .map_err(Failure::of)?;
            }
            cursor.close().map_err(Failure::of)?;
        }
        let mut garbage = garbage.to_vec();
        garbage.sort_unstable();
        for (revision, sub) in garbage {
            log.remove((revision.get(), sub)).map_err(Failure::of)?;
        }
    }
    if !staged.leases.is_empty() {
        write_leases(transaction, &staged.leases, clock)?;
    }
    Ok(())
}

fn write_leases(transaction: &WriteTransaction, updates: &[LeaseUpdate], clock: &dyn Clock) -> Result<(), Failure> {
    let mut table = transaction.open_table(LEASES).map_err(Failure::of)?;
    let (now, wall) = (clock.now(), since_epoch(clock.wall()));
    // Coalesce each lease's updates, so that many keep-alives write one row.
    let mut last: HashMap<LeaseNumber, Option<(u64, u64)>> = HashMap::new();
    for update in updates {
        match *update {
            LeaseUpdate::Set { id, ttl, deadline } => {
                let at = wall.saturating_add(deadline.saturating_sub(now));
                last.insert(id, Some((millis(ttl), millis(at))));
            }
            LeaseUpdate::Remove(id) => {
                last.insert(id, None);
            }
        }
    }
    for (id, times) in last {
        match times {
            Some(times) => table.insert(id.get(), times).map(drop),
            None => table.remove(id.get()).map(drop),
        }
        .map_err(Failure::of)?;
    }
    Ok(())
}

/// Restarts the staged leases' TTLs, so that time spent on the commit does not shorten them.
fn restart_ttls(staged: &mut Staged, clock: &dyn Clock) {
    if staged.leases.is_empty() {
        return;
    }
    let now = clock.now();
    for update in &mut staged.leases {
        if let LeaseUpdate::Set { ttl, deadline, .. } = update {
            *deadline = now.saturating_add(*ttl);
        }
    }
}

/// Makes what is on disk visible to readers and watches.
fn publish(store: &FileStore, view: LogView, staged: Option<Staged>, prune: Option<Prune>) {
    let mut published = store.exclusive();
    if let Some(staged) = staged {
        published.index.apply(staged);
    }
    if let Some(prune) = prune {
        published.index.mvcc.prune(prune.floor);
    }
    let old = match &mut published.phase {
        Phase::Open(present) => Some(std::mem::replace(present, view)),
        Phase::Failed(_) | Phase::Closed => None,
    };
    drop(published);
    // Dropping a view returns pages to the file, so do it outside the lock.
    drop(old);
    store.watchers().wake();
}
