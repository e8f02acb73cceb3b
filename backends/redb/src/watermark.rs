//! Detects that a crashed file lacks a write that was acknowledged.
//!
//! If the last commit is damaged, redb takes it for one that a crash interrupted, and falls back to the previous one. The
//! *watermark* tells the two cases apart: it is the newest revision that was synced. It is written after the sync, so it is
//! never ahead of an intact file. It is not synced itself, so it survives a kill, but can be behind after a power cut.

use redb::{ReadableDatabase as _, ReadableTable as _};

use crate::error::Failure;
use crate::file::Opened;
use crate::format::{LOG, META, META_REVISION};

/// The watermark's offset in the first page, between redb's header and the journal's.
const OFFSET: u64 = 1024;

/// Returns the revision and its complement, so that zeros or a damaged watermark are ignored.
fn encode(revision: u64) -> [[u8; 8]; 2] {
    [revision, !revision].map(u64::to_le_bytes)
}

/// Notes that `revision` is on disk.
pub(crate) fn raise(opened: &Opened, revision: u64) -> Result<(), Failure> {
    opened.storage.write(OFFSET, encode(revision).as_flattened()).map_err(Failure::of)
}

/// Fails if the database is behind its watermark.
pub(crate) fn check(opened: &Opened) -> Result<(), Failure> {
    let mut found = [[0; 8]; 2];
    opened.storage.read(OFFSET, found.as_flattened_mut()).map_err(Failure::of)?;
    let [watermark, _] = found.map(u64::from_le_bytes);
    if found == encode(watermark) && revision(opened)? < u128::from(watermark) {
        return Err(Failure::corrupt(format!(
            "the write at revision {watermark} is corrupt: keep the file, and restore a backup"
        )));
    }
    Ok(())
}

fn revision(opened: &Opened) -> Result<u128, Failure> {
    let transaction = opened.database.begin_read().map_err(Failure::of)?;
    let meta = transaction.open_table(META).map_err(Failure::of)?;
    let at_compaction = meta.get(META_REVISION).map_err(Failure::of)?.map_or(0, |number| number.value());
    let log = transaction.open_table(LOG).map_err(Failure::of)?;
    let (in_log, _) = log.last().map_err(Failure::of)?.map_or((0, 0), |(at, _)| at.value());
    Ok(at_compaction.max(in_log.into()))
}
