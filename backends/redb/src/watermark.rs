//! Detects that a crashed file lacks a write that was acknowledged.
//!
//! If the last commit is damaged, redb takes it for one that a crash interrupted, and falls back to the previous one. The
//! *watermark* tells the two cases apart: it is the newest revision that was synced. It is written after the sync, so it is
//! never ahead of an intact file. It is not synced itself, so it survives a kill, but can be behind after a power cut.

use std::io;

use redb::{Database, ReadableDatabase as _, ReadableTable as _, StorageBackend};

use crate::error::Failure;
use crate::file::Opened;
use crate::format::{LOG, META, META_REVISION};
use crate::rollback::{Header, Refusal};
use crate::trial::Trial;

/// The watermark's offset in the first page, between redb's header and the journal's.
const OFFSET: u64 = 1024;

/// Returns the revision and its complement, so that zeros or a damaged watermark are ignored.
fn encode(revision: u64) -> [[u8; 8]; 2] {
    [revision, !revision].map(u64::to_le_bytes)
}

fn read(storage: &dyn StorageBackend) -> io::Result<Option<u64>> {
    let mut found = [[0; 8]; 2];
    storage.read(OFFSET, found.as_flattened_mut())?;
    let [watermark, _] = found.map(u64::from_le_bytes);
    Ok((found == encode(watermark)).then_some(watermark))
}

/// Notes that `revision` is on disk.
pub(crate) fn set(opened: &Opened, revision: u64) -> Result<(), Failure> {
    opened.storage.write(OFFSET, encode(revision).as_flattened()).map_err(Failure::from)
}

/// Fails if recovering a crashed file would leave it behind its watermark. Call this before anything is written, because
/// recovery discards the damaged commit. A closed file passes without a scan, because redb never falls back in it.
pub(crate) fn check(trial: Trial<impl StorageBackend>) -> io::Result<()> {
    let mut start = [0; OFFSET as usize];
    if trial.len()? < OFFSET + size_of_val(&encode(0)) as u64 {
        return Ok(());
    }
    trial.read(0, &mut start)?;
    if Header(&start).is_closed() {
        return Ok(());
    }
    let Some(watermark) = read(&trial)? else { return Ok(()) };
    match trial.open().map_err(redb::Error::from).and_then(|database| revision(&database)) {
        Ok(revision) if revision < watermark => Err(Refusal::LostWrite { revision: watermark }.into()),
        Err(redb::Error::Io(error)) => Err(error),
        Err(redb::Error::Corrupted(_)) => Err(Refusal::DamagedPages.into()),
        // Opening the file reports any other error, such as an unknown format, with its own advice.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Lowers a watermark that is ahead of an accepted file, so that the file is not refused after its next crash. A release
/// without watermarks leaves such a file if it drops a damaged commit and then closes the file.
pub(crate) fn lower_if_ahead(opened: &Opened) -> Result<(), Failure> {
    let Some(watermark) = read(&*opened.storage)? else { return Ok(()) };
    let revision = revision(&opened.database)?;
    if revision < watermark { set(opened, revision) } else { Ok(()) }
}

fn revision(database: &Database) -> Result<u64, redb::Error> {
    let transaction = database.begin_read()?;
    let at_compaction = transaction.open_table(META)?.get(META_REVISION)?.map_or(0, |number| number.value());
    let (in_log, _) = transaction.open_table(LOG)?.last()?.map_or((0, 0), |(at, _)| at.value());
    Ok(u64::try_from(at_compaction).unwrap_or(u64::MAX).max(in_log))
}
