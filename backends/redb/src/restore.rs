//! Rebuilds the in-memory index when a store is opened.

use std::time::Duration;

use kvdb_core::backend::{Bytes, Key, Revision};
use kvdb_mvcc::{Clock, Index, LeaseNumber, Stage};
use redb::{Database, ReadableTable, WriteTransaction};

use crate::config;
use crate::error::Failure;
use crate::file;
use crate::format::{
    FORMAT, LEASES, LOG, META, META_COMPACTED, META_EPOCH, META_FORMAT, META_REVISION, META_STORE, Stored, decode,
    since_epoch,
};
use crate::group::{self, Garbage};
use crate::history::HistoryLimits;
use crate::store::Facts;

pub(crate) struct Restored {
    pub(crate) index: Index<Stored>,
    pub(crate) facts: Facts,
    pub(crate) history_limits: HistoryLimits,
    /// The compacted rows that have not been deleted yet.
    pub(crate) garbage: Garbage,
}

/// Reads the whole log. In the same transaction, expires overdue leases, increments the epoch, and raises the recorded
/// history limits to `own_limits`.
pub(crate) fn restore(database: &Database, own_limits: HistoryLimits, clock: &dyn Clock) -> Result<Restored, Failure> {
    let fresh = file::is_empty(database)?;
    // Always sync, regardless of the configured durability, because an epoch must never be reused.
    let transaction = group::begin(database, config::Durability::Full)?;
    let (facts, revision, compacted) = meta(&transaction, fresh)?;
    let history_limits = raise_history_limits(&transaction, own_limits)?;
    let mut index = Index::restore(revision, compacted);
    let garbage = read_log(&transaction, &mut index)?;
    read_leases(&transaction, &mut index, clock)?;
    index.restored();
    // Expiry loads no values.
    let mut stage = Stage::new(&index, clock.now(), &|_| Ok(Bytes::new()));
    stage.expire();
    let staged = stage.finish();
    group::write(&transaction, &staged, &[], clock)?;
    transaction.commit()?;
    index.apply(staged);
    Ok(Restored { index, facts, history_limits, garbage })
}

fn raise_history_limits(transaction: &WriteTransaction, own: HistoryLimits) -> Result<HistoryLimits, Failure> {
    let mut meta = transaction.open_table(META)?;
    let limits = HistoryLimits::read(&meta)?.raised_to(own);
    limits.write(&mut meta)?;
    Ok(limits)
}

fn meta(transaction: &WriteTransaction, fresh: bool) -> Result<(Facts, Revision, Revision), Failure> {
    let mut meta = transaction.open_table(META)?;
    if fresh {
        let store = rand::random::<u128>();
        let first =
            [(META_FORMAT, FORMAT), (META_STORE, store), (META_EPOCH, 0), (META_COMPACTED, 0), (META_REVISION, 1)];
        for (name, number) in first {
            meta.insert(name, number)?;
        }
    }
    let number = |name: &str| -> Result<u128, Failure> {
        match meta.get(name)? {
            Some(number) => Ok(number.value()),
            None => Err(Failure::corrupt(format!(
                "`{name}` is missing: it is not a kvdb store, or is corrupt; restore it from a copy, or move it away"
            ))),
        }
    };
    let format = number(META_FORMAT)?;
    if format != FORMAT {
        return Err(Failure::corrupt(format!(
            "the store has format {format}, this release reads format {FORMAT}: open it with the release that wrote it"
        )));
    }
    let revision = |name: &str| -> Result<Revision, Failure> {
        u64::try_from(number(name)?)
            .map(Revision::new)
            .map_err(|_| Failure::corrupt(format!("`{name}` is not a revision: restore the file from a copy")))
    };
    let (last, compacted) = (revision(META_REVISION)?, revision(META_COMPACTED)?);
    let facts = Facts { path: None, store: number(META_STORE)?, epoch: number(META_EPOCH)?.saturating_add(1) };
    meta.insert(META_EPOCH, facts.epoch)?;
    Ok((facts, last, compacted))
}

/// Fills the index. Returns the rows that compaction had to leave because they were being read.
fn read_log(transaction: &WriteTransaction, index: &mut Index<Stored>) -> Result<Garbage, Failure> {
    let log = transaction.open_table(LOG)?;
    let mut garbage = Vec::new();
    for row in log.iter()? {
        let (at, bytes) = row?;
        let row = decode(at.value(), bytes.value())?;
        let state = row.value.map(|value| Stored::of_len(value.len()));
        garbage.extend(index.restore_row(Key::copy_from(row.key), row.meta, state));
    }
    Ok(garbage)
}

/// Loads the leases, converting their deadlines from the wall clock to the monotonic clock.
fn read_leases(transaction: &WriteTransaction, index: &mut Index<Stored>, clock: &dyn Clock) -> Result<(), Failure> {
    let table = transaction.open_table(LEASES)?;
    let (now, wall) = (clock.now(), since_epoch(clock.wall()));
    for row in table.iter()? {
        let (id, times) = row?;
        let (ttl, deadline) = times.value();
        let (ttl, deadline) = (Duration::from_millis(ttl), Duration::from_millis(deadline));
        let Some(id) = LeaseNumber::new(id.value()) else { continue };
        // If the wall clock was set back, a lease still gets no more than its TTL.
        let left = deadline.saturating_sub(wall).min(ttl);
        index.leases.set(id, ttl, now.saturating_add(left));
    }
    Ok(())
}
