//! Group commit: all waiting requests become one transaction.

use std::collections::HashSet;
use std::ops::Bound;

use kvdb_core::backend::{Bytes, Error, Revision};
use kvdb_mvcc::{Clock, Found, LeaseUpdate, Retention, Stage, Staged, Store};
use redb::{Database, ReadableDatabase, WriteTransaction};

use crate::config::Durability;
use crate::disk_space::deletion_bytes;
use crate::error::Failure;
use crate::file::Opened;
use crate::format::{LEASES, LOG, META, META_COMPACTED, META_REVISION, Stored, encode, millis, since_epoch};
use crate::history::HistoryLimits;
use crate::request::{Response, WriterRequest};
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
        self.responses.into_iter().for_each(|response| response.send(Some(why())));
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
    requests: Vec<WriterRequest>,
    compactions: &mut Vec<Response>,
) -> Plan {
    let now = store.clock().now();
    let mut responses = Vec::with_capacity(requests.len());
    let due = retention.and_then(|retention| retention.due(&store.shared().index.mvcc, || now));
    let asked = requests.iter().filter_map(|request| match request {
        WriterRequest::Compact(before, _) => Some(*before),
        _ => None,
    });
    let prune = prune(store, due.into_iter().chain(asked).collect());
    let published = store.shared();
    let load = |found: &Found<Stored>| read_value(published.view()?, &found.meta).map_err(|failure| failure.error());
    let mut stage = Stage::new(&published.index, now, &load);
    stage.expire();
    for request in requests {
        match request {
            WriterRequest::Stage(_, evaluate) => responses.push(evaluate(Ok(&mut stage))),
            WriterRequest::Compact(before, reply) => {
                compactions.push(Response::new(reply, published.index.mvcc.check_not_future(before), None));
            }
            WriterRequest::RaiseLimits(_)
            | WriterRequest::DeferLimits(_)
            | WriterRequest::Wake
            | WriterRequest::Close => {}
        }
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
    Some(Prune { floor, compacted: mvcc.compacted(), revision: mvcc.revision(), rows: mvcc.prunable(floor) })
}

/// Writes a plan to disk, then publishes it, then sends the replies. The order matters: a write is neither visible nor
/// acknowledged before it is durable.
pub(crate) fn carry_out(
    store: &FileStore,
    opened: &Opened,
    durability: Durability,
    mut plan: Plan,
) -> Result<(), Failure> {
    if plan.writes() {
        let view = match commit(opened, durability, &plan, store.clock()) {
            Ok(view) => view,
            Err(failure) => {
                // The store is marked as failed before the replies are sent, so every later call fails, too.
                store.end(Phase::Failed(failure.clone()));
                plan.responses.into_iter().for_each(|response| response.send(Some(failure.ambiguous())));
                return Err(failure);
            }
        };
        restart_ttls(&mut plan.staged, store.clock());
        publish(store, view, plan.staged, plan.prune);
    }
    plan.responses.into_iter().for_each(|response| response.send(None));
    Ok(())
}

/// Commits a plan, and makes the commit ready to be acknowledged. Returns the view that includes it.
fn commit(opened: &Opened, durability: Durability, plan: &Plan, clock: &dyn Clock) -> Result<LogView, Failure> {
    let transaction = begin(&opened.database, durability)?;
    write(&transaction, &plan.staged, plan.prune.as_ref().map_or(&[], |prune| &prune.rows), clock)?;
    if let Some(prune) = &plan.prune {
        let mut meta = transaction.open_table(META)?;
        meta.insert(META_COMPACTED, u128::from(prune.compacted.get()))?;
        meta.insert(META_REVISION, u128::from(prune.revision.get()))?;
    }
    if let Some(limits) = plan.limits {
        limits.write(&mut transaction.open_table(META)?)?;
    }
    transaction.commit()?;
    let view = view(&opened.database)?;
    opened.seal()?;
    if let Some(row) = plan.staged.rows.last().filter(|_| durability == Durability::Full) {
        watermark::set(opened, row.meta.modified.get())?;
    }
    Ok(view)
}

/// Syncs everything that was committed so far.
pub(crate) fn sync(database: &Database) -> Result<(), Failure> {
    Ok(begin(database, Durability::Full)?.commit()?)
}

/// Removes rows, and lets the file reuse their pages.
pub(crate) fn remove(store: &FileStore, database: &Database, rows: &[(Revision, u32)]) -> Result<(), Failure> {
    let transaction = database.begin_write()?;
    write(&transaction, &Staged::default(), rows, store.clock())?;
    transaction.commit()?;
    // redb frees a page one commit after its last view is dropped.
    for _ in 0..2 {
        sync(database)?;
        publish(store, view(database)?, Staged::default(), None);
    }
    Ok(())
}

/// Returns a view of the log as of the last commit.
pub(crate) fn view(database: &Database) -> Result<LogView, Failure> {
    let transaction = database.begin_read()?;
    Ok(LogView::new(transaction.open_table(LOG)?))
}

pub(crate) fn begin(database: &Database, durability: Durability) -> Result<WriteTransaction, Failure> {
    let mut transaction = database.begin_write()?;
    // Leave redb's two-phase commit and quick repair off. Together they double the cost of a write, and opening checks the
    // whole file anyway.
    transaction.set_durability(match durability {
        Durability::Full => redb::Durability::Immediate,
        Durability::None => redb::Durability::None,
    })?;
    Ok(transaction)
}

/// Writes rows and leases into the tables and deletes the rows in `garbage`.
pub(crate) fn write(
    transaction: &WriteTransaction,
    staged: &Staged,
    garbage: &[(Revision, u32)],
    clock: &dyn Clock,
) -> Result<(), Failure> {
    if !staged.rows.is_empty() || !garbage.is_empty() {
        let mut log = transaction.open_table(LOG)?;
        if !staged.rows.is_empty() {
            // Appending through a cursor is up to three times as fast as individual inserts.
            let mut cursor = log.upper_bound_mut(Bound::<(u64, u32)>::Unbounded)?;
            let mut buffer = Vec::new();
            for row in &staged.rows {
                encode(row, &mut buffer);
                cursor.insert_before((row.meta.modified.get(), row.meta.sub), buffer.as_slice())?;
            }
            cursor.close()?;
        }
        let mut garbage = garbage.to_vec();
        garbage.sort_unstable();
        for (revision, sub) in garbage {
            log.remove((revision.get(), sub))?;
        }
    }
    if !staged.leases.is_empty() {
        write_leases(transaction, &staged.leases, clock)?;
    }
    Ok(())
}

pub(crate) fn write_leases(
    transaction: &WriteTransaction,
    updates: &[LeaseUpdate],
    clock: &dyn Clock,
) -> Result<(), Failure> {
    let mut table = transaction.open_table(LEASES)?;
    let (now, wall) = (clock.now(), since_epoch(clock.wall()));
    // Write only each lease's last update, so that many keep-alives write one row.
    let mut written = HashSet::new();
    for update in updates.iter().rev() {
        let (LeaseUpdate::Set { id, .. } | LeaseUpdate::Remove(id)) = *update;
        if !written.insert(id) {
            continue;
        }
        match *update {
            LeaseUpdate::Set { ttl, deadline, .. } => {
                let at = wall.saturating_add(deadline.saturating_sub(now));
                table.insert(id.get(), (millis(ttl), millis(at)))?;
            }
            LeaseUpdate::Remove(_) => drop(table.remove(id.get())?),
        }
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
fn publish(store: &FileStore, view: LogView, staged: Staged, prune: Option<Prune>) {
    let mut published = store.exclusive();
    published.index.apply(staged);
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
    store.watchers.wake();
}
